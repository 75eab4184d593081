"""The build for 64-bit ARM under qemu-user, which `scripts/soak.sh arm` makes. It shows results, but no speed.

qemu emulates the instructions and the size of pages. It has the stronger memory order of this machine, and its kernel.
"""

import json
import os
import re
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from support.hold import Hold
from support.paths import ROOT
from support.tiny_networks import read_weights
from support.waiting import wait_until

HERE = Path(__file__).parent
LIBRARIES = Path("/usr/aarch64-linux-gnu/lib")
# qemu's names for the cores of Graviton 1, which has no f16, and of Graviton 2, with the numbers of these parts.
PARTS = {"cortex-a72": "0xd08", "neoverse-n1": "0xd0c"}
SPEC = {
    "kind": "sweep",
    "version": 1,
    "name": "digits",
    "task": "classification",
    "data": {"dataset": str(ROOT / "configs/data/digits.parquet"), "label": "label"},
    "model": {"kind": "mlp", "hidden": [32], "dropout": 0.1},
    "train": {"epochs": 3},
    "checkpoint": {"every": "10 steps"},
    "search": {"sampler": {"kind": "grid"}, "parameters": {"optimizer.lr": {"values": [0.01, 0.02]}}},
}


def built(name, is_test):
    messages = map(json.loads, Path(os.environ["BONFIRE_ARM_BUILT"]).read_text().splitlines())
    programs = (message for message in messages if message.get("executable"))
    (path,) = (p["executable"] for p in programs if (p["target"]["name"], p["profile"]["test"]) == (name, is_test))
    return path


class Machine:
    """Runs programs in `folder`. qemu looks for each file that they open in the folder `root` there first."""

    def __init__(self, folder, core="neoverse-n1", page_bytes=4096):
        self.folder, root = folder, folder / "root"
        (root / "proc").mkdir(parents=True)
        (root / "lib").symlink_to(LIBRARIES)
        flags = ["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
        subprocess.run(["aarch64-linux-gnu-gcc", *flags, HERE / "start_in_qemu.c", "-o", root / "start.so"], check=True)
        # qemu 7 would show the file of this machine.
        (root / "proc/cpuinfo").write_text(f"processor\t: 0\nCPU implementer\t: 0x41\nCPU part\t: {PARTS[core]}\n")
        self.hold = Hold(folder)
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), **self.hold.variables}
        self.variables |= {"QEMU_LD_PREFIX": str(root), "QEMU_CPU": core, "QEMU_PAGESIZE": str(page_bytes)}
        self.variables["QEMU_SET_ENV"] = f"LD_PRELOAD={root}/start.so"
        (folder / "spec.yaml").write_text(json.dumps(SPEC))

    def output(self, program, *arguments):
        command = ["qemu-aarch64", program, *arguments]
        done = subprocess.run(command, cwd=self.folder, env=self.variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, *arguments):
        return json.loads(self.output(built("bonfire", False), *arguments, "-o", "json"))

    @contextmanager
    def held_at(self, step):
        """Runs the sweep up to a step of its first trial, and kills it after the block."""
        self.hold.at(step)
        command = ["qemu-aarch64", built("bonfire", False), "run", "spec.yaml", "--slots=1"]
        with subprocess.Popen(command, cwd=self.folder, env=self.variables, stdout=subprocess.DEVNULL) as process:
            try:
                wait_until(self.hold.is_reached, process=process)
                yield process
            finally:
                process.kill()
        self.hold.release()

    def trials(self):
        return [self.json("trial", "show", name) for name in ["last/0", "last/1"]]

    def weights(self, trial):
        self.output(built("bonfire", False), "checkpoint", "export", trial, f"{trial[-1]}.safetensors")
        return read_weights(self.folder / f"{trial[-1]}.safetensors")


@pytest.mark.parametrize("core", PARTS)
def test_the_kernels(tmp_path, core):
    # burn has one random generator for the whole process.
    names = ["kernels::", "numerics::"]
    printed = Machine(tmp_path, core).output(built("bonfire_engine", True), "--test-threads=1", *names)
    assert re.search(r"test result: ok\. [1-9]", printed), printed


def test_a_killed_sweep_ends_with_the_same_bits_also_with_large_pages(tmp_path):
    calm, killed = Machine(tmp_path / "calm"), Machine(tmp_path / "killed", page_bytes=65536)
    calm.json("run", "spec.yaml")
    with killed.held_at(35):
        wait_until(lambda: killed.json("checkpoint", "list", "last/0"))
    killed.json("run", "spec.yaml", "--resume")
    first, second = killed.trials()
    assert first["attempt_history"][-1]["from_step"] > 0 and first["exact"] and second["exact"]
    assert " ARM 0x41:0xd0c neon_fp16 l1d " in first["attempt_history"][0]["numerics"]
    for trial in ["last/0", "last/1"]:
        assert killed.weights(trial) == calm.weights(trial)
    assert calm.json("evaluate", "best", SPEC["data"]["dataset"])["metrics"]["accuracy"] > 0.9


def test_a_trial_that_moves_to_another_processor_is_not_exact(tmp_path):
    old, new = Machine(tmp_path / "old", "cortex-a72"), Machine(tmp_path / "new")
    with old.held_at(35):
        wait_until(lambda: old.json("checkpoint", "list", "last/0"))
    old.variables = new.variables
    old.json("run", "spec.yaml", "--resume")
    moved, _ = old.trials()
    classes = [re.search("ARM .* l1d", attempt["numerics"])[0] for attempt in moved["attempt_history"]]
    assert classes == ["ARM 0x41:0xd08 neon l1d", "ARM 0x41:0xd0c neon_fp16 l1d"] and not moved["exact"]


@pytest.mark.parametrize(("page_bytes", "has_huge_pages"), [(4096, True), (65536, False)])
def test_executors_ask_for_huge_pages_only_where_these_are_small(tmp_path, page_bytes, has_huge_pages):
    with Machine(tmp_path, page_bytes=page_bytes).held_at(1) as process:
        variables = []
        for children in Path(f"/proc/{process.pid}/task").glob("*/children"):
            with suppress(OSError):  # the thread has ended
                variables += [Path(f"/proc/{child}/environ").read_text() for child in children.read_text().split()]
    assert {"hugetlb" in one for one in variables if "MALLOC_MMAP_MAX_" in one} == {has_huge_pages}
