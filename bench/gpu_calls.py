"""`scripts/bench.sh gpu`: counts what a training step asks of a GPU, with the stand-in for NVIDIA's driver."""

import json
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import mean

from machine import MODELS, Calls, Machine, build_stand_ins

COUNTS: list[tuple[str, str, Callable[[Calls], int]]] = [
    ("U1 kernel launches", "launches", lambda step: len(step.values("launch"))),
    ("U2 waits until the GPU is idle", "waits", lambda step: step.values("wait").count("0")),
    ("U2 waits for earlier steps", "waits", lambda step: sum(later != "0" for later in step.values("wait"))),
    ("U3 bytes to the GPU", "bytes", lambda step: sum(map(int, step.values("upload")))),
    ("U3 bytes from the GPU", "bytes", lambda step: sum(map(int, step.values("download")))),
]


def main(settings: list[str]) -> None:
    """`settings` change the specs, such as `train.precision=f16`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        machine = Machine(build_stand_ins(folder), folder, "80")
        for kind in MODELS:
            print(f"gpu {kind}", file=sys.stderr)
            (process,) = machine.train(kind, "train.log_every=1000", *settings)
            # The first step also sets up the model, and the last one is logged and followed by an evaluation.
            steps = process.passes()[1:-1]
            for what, unit, count in COUNTS:
                row = {"name": f"{what} per step, {kind}", "value": mean(map(count, steps)), "unit": unit}
                print(json.dumps(row | {"runs": len(steps)}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
