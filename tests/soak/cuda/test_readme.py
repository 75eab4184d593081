"""Types the README's section "A GPU" after the sections before it, on a machine with one GPU and only its driver."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.cuda_machine import Machine, has_toolkit
from support.pages import Command, reading
from support.paths import BONFIRE, ROOT

# The soak has built both binaries. So this `cargo` only has the real one check the arguments, and links the binary.
CARGO = """#!/bin/sh -e
[ "$1 $2" = "build --release" ]
shift 2
(cd {root} && {cargo} tree --offline "$@") | grep -q cubecl-cuda
mkdir -p target/release
ln -s {binary} target/release/bonfire
"""


@pytest.mark.skipif(has_toolkit(), reason="this machine has a CUDA toolkit")
def test_the_first_day_ends_with_trials_on_the_gpu(tmp_path):
    machine = Machine(tmp_path, "80")
    with reading(tmp_path, Path(sys.base_prefix) / "bin", os.environ["BONFIRE_WITHOUT_CUDA"]) as reader:
        cargo = tmp_path / "bin/cargo"
        cargo.write_text(CARGO.format(root=ROOT, cargo=shutil.which("cargo"), binary=BONFIRE))
        cargo.chmod(0o755)
        reader.environment |= {key: value for key, value in machine.variables.items() if "PATH" not in key}
        reader.environment["LD_LIBRARY_PATH"] = machine.variables["LD_LIBRARY_PATH"]

        # The reader's network reaches no index, so pip gets the real wheels from a folder.
        wheels = [line for line in (ROOT / "tests/soak/gpu/requirements.txt").read_text().split() if "nvidia-" in line]
        download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", tmp_path / "wheels"]
        subprocess.run([*download, *wheels], check=True)
        reader.environment |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "wheels")}

        changes = {"/tmp/": "", "configs/data/": f"{ROOT}/configs/data/", "epochs: 300": "epochs: 2"}
        changes |= {"--epochs 400": "--epochs 3", "bonfire-data/worker-token": "../laptop/bonfire-data/worker-token"}
        reader.open("README.md", changes)
        reader.follow(until="search.py")
        fleet = json.loads(reader.run("bonfire fleet list -o json"))
        assert sorted("cuda:0" in worker["devices"] for worker in fleet) == [False, True]

        section = re.search(r"(?s)## A GPU\n.*?```sh\n(.*?)```", (ROOT / "README.md").read_text())[1]
        reader.steps = [Command("", line) for line in section.splitlines()]
        reader.seconds_max = 3600
        printed = reader.follow()

    assert re.search(r"/0 is training on cuda:0 of \S+: Stand-in 80 \(sm_80, CUDA with NVRTC 12.8\)", printed), printed
    assert re.search(r"completed .*: 3 trials", printed) and not machine.faults(), printed
    logs = "".join(log.read_text() for log in tmp_path.glob("*.log"))
    assert "downloading NVRTC 12.8" in logs and "all checks passed" in logs
    assert "training on the CPU" in logs
