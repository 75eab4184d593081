"""Which GPU and compiler a trial gets, and which calls it makes. test_trials.py checks the numbers."""

import json
import re
import tomllib
from pathlib import Path

import pytest

from support.cuda_machine import CountingMachine, arithmetic, has_toolkit, write_spec
from support.emulator import WHEELS, build_stand_ins
from support.paths import ROOT
from support.waiting import wait_until

INSTALL = "run this, and restart the worker: bonfire worker install-nvrtc"
# Without the Python environment that has NVIDIA's wheels.
NO_PYTHON = "/nonexistent"
has_no_toolkit = pytest.mark.skipif(has_toolkit(), reason="this machine has a CUDA toolkit")


@pytest.fixture
def machine(tmp_path):
    def make(gpus, **variables):
        made = CountingMachine(tmp_path, gpus, **variables)
        made.share_kernels()
        return made

    return make


def test_steps_do_not_wait_and_later_trials_compile_nothing(tmp_path):
    """Rarely, a trial needs a second form of a kernel (see `arithmetic`). It may compile that, but no known kernel."""
    machine = CountingMachine(tmp_path, "80")
    known = set()
    for rate in ["0.01", "0.1", "0.2", "0.3", "0.4"]:
        (trial,) = machine.train("linear", "train.virtual_shards=2", "train.log_every=100", f"optimizer.lr={rate}")
        # The stand-in reports all kernels as compiled once the process has loaded the compiler.
        compiled = [call[1] for call in trial.calls if call[0] == "load" and call[2] == "compiled"]
        if not compiled:
            break
        assert compiled[0] not in known
        assert not known or len(set(trial.values("load")) - known) <= 2
        known.update(trial.values("load"))
    assert known and not compiled and trial.values("load")
    unlogged = trial.passes()[:-2]
    assert len(unlogged) == 22
    assert not any(one.values("download") or "0" in one.values("wait") for one in unlogged)


# After six steps, a member that is slower by chance may hand over all its shards but one.
@pytest.mark.parametrize(("shards_each", "steps"), [(1, 11), (2, 6)])
def test_members_copy_their_gradient_once_a_step_and_share_memory(machine, shards_each, steps):
    machine = machine("80,80")
    shards = f"train.virtual_shards={2 * shards_each}"
    members = machine.train("linear", "resources.workers=2", shards, "train.log_every=100")
    passes = shards_each * steps
    assert sorted(member.values("open")[0] for member in members) == ["GPU-0a", "GPU-1a"]
    for member in members:
        downloads = [one.values("download") for one in member.passes()[:passes]]
        # The same copy has the loss, and the predicted class of each of the member's 32 rows.
        assert downloads == ([[]] * (shards_each - 1) + [[str(4 * (64 * 10 + 10 + 1 + 32))]]) * steps
    first, second = (arithmetic(machine, member.passes()[:passes]) for member in members)
    assert first == second and all(first)
    assert "2 of them exchange through shared memory" in machine.output("trial", "logs", "last")


@pytest.mark.parametrize(
    ("gpus", "visible", "device", "expected"),
    [
        ("80,80,80", "1,2", "auto", "GPU-1a"),
        ("80,80,80", "1,2", "cuda:2", "GPU-2a"),
        ("75,90", None, "cuda:0", "GPU-0a"),  # CUDA itself gives number 0 to the faster one
        ("80/0,80/2", None, "auto", "MIG-1a0"),
        ("80/2", "MIG-0a1", "gpu", "MIG-0a1"),
    ],
)
def test_a_trial_opens_only_its_gpu(machine, gpus, visible, device, expected):
    machine = machine(gpus, **({"CUDA_VISIBLE_DEVICES": visible} if visible else {}))
    (process,) = machine.train("linear", f"train.device={device}")
    assert set(process.values("open")) == {expected}


def test_the_numerics_class_names_gpu_and_compiler(machine):
    machine = machine("75,90")
    machine.train("linear", "train.precision=bf16")
    (attempt,) = machine.last_trial()["attempt_history"]
    assert attempt["numerics"].endswith(" on Stand-in 90 (sm_90, CUDA with NVRTC 12.8)")


def test_a_finished_trial_gives_its_memory_back(machine):
    machine = machine("80")
    with machine.fleet():
        (process,) = machine.train("linear")
        # The driver frees memory, and the context, when a process ends.
        assert process.values("allocate") and not Path(f"/proc/{process.pid}").exists()


@pytest.mark.parametrize(
    ("used", "hidden", "expected"),
    [
        ("900", "[4096, 4096]", r"another \d+ MiB did not fit; the GPU has 1.0 GiB, of which 124 MiB were free"),
        ("0", "[8400, 8400]", r"a tensor of 27\d MiB is larger than the limit for one tensor; the GPU has 1.0 GiB"),
        ("1024", "[8]", "other processes have filled the GPU"),
    ],
)
def test_a_full_gpu_fails_the_trial_but_not_the_worker(machine, used, hidden, expected):
    machine = machine("80", STAND_IN_MIB="1024", STAND_IN_USED_MIB=used)
    with machine.fleet():
        for _ in range(3 if used == "1024" else 1):
            assert machine.run("run", write_spec(machine.folder, "mlp"), f"--set=model.hidden={hidden}").returncode == 1
        reason = machine.last_trial()["reason"]
        assert re.search(f"out of GPU memory: {expected}.*; lower data.batch", reason), reason
        assert json.loads(machine.output("fleet", "list", "-o", "json"))[0]["state"] == "ready"


@has_no_toolkit
def test_a_missing_compiler_is_named_with_its_command(machine):
    machine = machine("80", PATH=NO_PYTHON)
    problem = f"built-in models cannot use cuda:0: CUDA's compiler NVRTC or its headers are missing; {INSTALL}"
    spec = write_spec(machine.folder, "linear")
    refused = machine.run("run", spec)
    assert refused.returncode == 2 and problem in refused.stderr
    with machine.fleet():
        assert problem in machine.output("fleet", "list")
        assert problem in (machine.folder / "log").read_text()
        sweep = machine.output("sweep", "submit", spec).strip()
        wait_until(lambda: problem in machine.run("trial", "why", f"{sweep}/0").stderr, 600)
    checked = machine.run("worker", "check")
    assert checked.returncode == 1 and INSTALL in checked.stdout


@has_no_toolkit
def test_a_compiler_that_is_newer_than_the_driver_is_not_used(machine):
    checked = machine("80", STAND_IN_DRIVER="12040").run("worker", "check")
    assert checked.returncode == 1
    assert f"NVRTC 12.8 does not fit the driver, which supports CUDA 12.0 to 12.4; {INSTALL}" in checked.stdout


def test_a_missing_driver_library_is_named(machine, tmp_path):
    (tmp_path / "libnvidia-ml.so.1").symlink_to(build_stand_ins() / "libnvidia-ml.so.1")
    checked = machine("80", LD_LIBRARY_PATH=str(tmp_path)).run("worker", "check")
    assert checked.returncode == 1 and "NVIDIA's driver library libcuda.so.1 is missing" in checked.stdout


@pytest.fixture
def toolkit(tmp_path):
    toolkit = tmp_path / "toolkit"
    (toolkit / "include").mkdir(parents=True)
    (toolkit / "lib64").symlink_to(WHEELS / "cuda_nvrtc/lib")
    for name, header in {path.name: path for path in WHEELS.glob("*/include/*")}.items():
        (toolkit / "include" / name).symlink_to(header)
    return toolkit


@has_no_toolkit
def test_the_check_has_the_message_of_a_compiler_that_fails(tmp_path, toolkit):
    header = toolkit / "include/mma.h"
    header.unlink()
    header.write_text("#error this header is damaged\n")
    checked = CountingMachine(tmp_path, "80", PATH=NO_PYTHON, CUDA_PATH=str(toolkit)).run("worker", "check")
    assert checked.returncode == 1
    assert f"to try another compiler, {INSTALL}" in checked.stdout
    assert "this header is damaged" in checked.stdout and f"compiler: {toolkit}/lib64" in checked.stdout, checked.stdout


def test_a_toolkit_is_found_through_cuda_path(tmp_path, toolkit):
    assert CountingMachine(tmp_path, "80", PATH=NO_PYTHON, CUDA_PATH=str(toolkit)).train("linear")


def test_the_binary_trains_on_a_machine_without_any_driver(machine):
    machine = machine("", LD_LIBRARY_PATH="")
    spec = write_spec(machine.folder, "linear")
    assert "no worker has a GPU" in machine.run("run", spec).stderr
    machine.output("run", spec, "--set=resources.gpu=0")


def test_these_wheels_are_the_extra_of_the_python_package():
    project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
    tested = [
        line
        for line in (ROOT / "tests/soak/gpu/requirements.txt").read_text().splitlines()
        if line.startswith("nvidia")
    ]
    assert project["optional-dependencies"]["cuda"] == tested
