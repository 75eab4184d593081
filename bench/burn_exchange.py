"""L3: what two workers of a burn project spend on 100 MB of gradients in each step, beside Gloo's all-reduce."""

import argparse
import json
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

from support.rust_programs import RustFleet, printed
from workers import report


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("python", help="a Python with PyTorch")
    parser.add_argument("--pairs", type=int, default=5)
    args = parser.parse_args()
    gloo = [
        args.python,
        Path(__file__).parent / "peers/gloo_all_reduce.py",
        "2",
        "1",
        "100000000",
    ]
    own, peer = [], []
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(RustFleet(Path(folder, "fleet"))) as fleet,
    ):
        fleet.start_coordinator()
        for name in ["first", "second"]:
            fleet.worker(name)
        spec = {"kind": "sweep", "version": 1, "name": "exchange", "command": [args.program], "files": []}
        (fleet.folder / "tune.yaml").write_text(json.dumps(spec | {"resources": {"workers": 2}}))
        for _ in range(args.pairs):
            sweep = fleet.run("sweep", "submit", fleet.folder / "tune.yaml").strip()
            fleet.run("sweep", "watch", sweep)
            own.append(1e3 * printed(fleet.run("trial", "logs", f"{sweep}/0"), "seconds"))
            peer += json.loads(subprocess.check_output(gloo).splitlines()[-1])
    report("L3 gradients of a burn project", "ms", own, "Gloo", peer)


if __name__ == "__main__":
    main()
