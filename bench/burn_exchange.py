"""L3: what two workers of a burn project spend on 100 MB of gradients in each step, beside Gloo's all-reduce."""

import argparse
import json
import os
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from support.rust_programs import RustFleet, printed
from workers import PEERS, fleet_in, network, report

GLOO_MEMBER = "import gloo_all_reduce; gloo_all_reduce.member({rank}, 2, {folder!r}, 1, [100_000_000])"


def gloo_ms(python: str, prefixes: list[list[str]]) -> float:
    with tempfile.TemporaryDirectory() as folder:
        members = [
            subprocess.Popen(
                [*prefix, python, "-c", GLOO_MEMBER.format(rank=rank, folder=folder)], cwd=PEERS, stdout=subprocess.PIPE
            )
            for rank, prefix in enumerate(prefixes)
        ]
        outputs = [member.communicate()[0] for member in members]
    return float(json.loads(outputs[0].splitlines()[-1])[0])


def compare(
    place: str, run: Callable[..., str], prefixes: list[list[str]], folder: Path, args: argparse.Namespace
) -> None:
    spec = {"kind": "sweep", "version": 1, "name": "exchange", "command": [args.program], "files": []}
    (folder / "tune.yaml").write_text(json.dumps(spec | {"resources": {"workers": 2}}))
    own, peer = [], []
    for _ in range(args.pairs):
        run("run", folder / "tune.yaml", "--quiet")
        own.append(1e3 * printed(run("trial", "logs", "last/0"), "seconds"))
        peer.append(gloo_ms(args.python, prefixes))
    report(f"L3 gradients of a burn project, {place}", "ms", own, "Gloo", peer)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("python", help="a Python with PyTorch")
    parser.add_argument("--pairs", type=int, default=5)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with closing(RustFleet(folder / "local")) as fleet:
            fleet.start_coordinator()
            for worker in ["first", "second"]:
                fleet.worker(worker)
            compare("one machine", fleet.run, [["env", "GLOO_SOCKET_IFNAME=lo"]] * 2, folder, args)
        # Network namespaces need root.
        if os.geteuid() == 0:
            with network(None) as prefixes, fleet_in(prefixes, folder / "apart") as run:
                compare("two network namespaces", run, prefixes, folder, args)


if __name__ == "__main__":
    main()
