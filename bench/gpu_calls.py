"""`scripts/bench.sh gpu`: counts what a training step asks of a GPU, with the stand-in for NVIDIA's driver."""

import json
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import mean

from support.cuda_machine import MODELS, NETWORKS, Calls, CountingMachine, Machine, write_networks
from support.ptx import follow

COUNTS: list[tuple[str, str, Callable[[Calls], int]]] = [
    ("U1 kernel launches", "launches", lambda step: len(step.values("launch"))),
    ("U2 waits until the GPU is idle", "waits", lambda step: step.values("wait").count("0")),
    ("U2 waits for earlier steps", "waits", lambda step: sum(later != "0" for later in step.values("wait"))),
    ("U3 bytes to the GPU", "bytes", lambda step: sum(map(int, step.values("upload")))),
    ("U3 bytes from the GPU", "bytes", lambda step: sum(map(int, step.values("download")))),
]


def count(machine: Machine, name: str, kind: str, settings: list[str]) -> None:
    def report(what: str, value: float, unit: str, runs: int = 1) -> None:
        print(json.dumps({"name": f"{what}, {name}", "value": value, "unit": unit, "runs": runs}), flush=True)

    print(f"gpu {name}", file=sys.stderr)
    (process,) = machine.train(kind, "train.log_every=1000", *settings)
    # The first step also sets up the model, and the last one is logged and followed by an evaluation.
    steps = process.passes()[1:-1]
    for what, unit, of_step in COUNTS:
        report(f"{what} per step", mean(map(of_step, steps)), unit, len(steps))
    works = list(map(follow, machine.launches(process, 1)))
    total = sum(work.on_tensor_cores + work.elsewhere for work in works)
    report("U4 multiply-adds per step", total, "multiply-adds")
    report("U4 share on tensor cores", 100 * sum(work.on_tensor_cores for work in works) / total, "%")
    report("U5 longest chain of additions", max(work.chain for work in works if not work.is_product), "additions")


def main(settings: list[str]) -> None:
    """`settings` change the specs, such as `train.precision=f16`."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        machine = CountingMachine(folder, "80", STAND_IN_MIB="40960")
        for kind in MODELS:
            count(machine, kind, kind, settings)
        write_networks(folder)
        for name, family, own in NETWORKS:
            count(machine, name, family, own + settings)


if __name__ == "__main__":
    main(sys.argv[1:])
