"""`worker install-nvrtc` with the real pip and wheels, and the choice of NVRTC beside what NVRTC accepts."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.cuda_machine import CountingMachine, has_toolkit, write_spec

pytestmark = pytest.mark.skipif(has_toolkit(), reason="this machine has a CUDA toolkit")

CAPABILITIES = {"V100": 70, "T4": 75, "A100": 80, "H100": 90, "B200": 100, "B300": 103, "RTX 5090": 120}
ALL_GPUS = ",".join(map(str, CAPABILITIES.values()))
# Prints the capabilities for which a library compiles with cubecl's option. Each NVRTC needs a process of its own.
ASK_NVRTC = """
import ctypes, pathlib, sys
folder = pathlib.Path(sys.argv[1])
ctypes.CDLL(str(next(folder.rglob("libnvrtc-builtins.so.*"))))
nvrtc = ctypes.CDLL(str(next(folder.rglob("libnvrtc.so.*"))))
for capability in map(int, sys.argv[2].split(",")):
    program = ctypes.c_void_p()
    nvrtc.nvrtcCreateProgram(ctypes.byref(program), b"__global__ void kernel() {}", None, 0, None, None)
    option = f"--gpu-architecture=sm_{capability}{'a' * (capability >= 90)}".encode()
    if nvrtc.nvrtcCompileProgram(program, 1, (ctypes.c_char_p * 1)(option)) == 0:
        print(capability)
"""


def bare_machine(folder, gpus, driver="13000", **variables):
    """Has nothing from NVIDIA but the driver. Its pip has this machine's settings, such as a proxy."""
    settings = {name: value for name, value in os.environ.items() if name.startswith(("PIP_", "UV_", "SSL_", "HOME"))}
    settings |= {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}
    settings["PATH"] = f"{Path(sys.base_prefix) / 'bin'}:/usr/bin:/bin"
    return CountingMachine(folder, gpus, STAND_IN_DRIVER=driver, **settings | variables)


def install(machine):
    return json.loads(machine.output("worker", "install-nvrtc", "-o", "json"))


def accepted_by(folder):
    printed = subprocess.check_output([sys.executable, "-c", ASK_NVRTC, folder, ALL_GPUS], text=True)
    return set(map(int, printed.split()))


@pytest.mark.parametrize(
    ("gpu", "driver", "version"),
    [("80", "12040", "12.4"), ("120", "12080", "12.8"), ("103", "13000", "12.9"), ("110", "13000", "13.0")],
)
def test_a_compiler_is_used_for_exactly_the_gpus_that_it_accepts(tmp_path, gpu, driver, version):
    report = install(bare_machine(tmp_path, gpu, driver))
    assert report["gpus"][0]["numerics"].endswith(f"(sm_{gpu}, CUDA with NVRTC {version})")
    (folder,) = report["installed"]
    accepted = accepted_by(folder)
    print(f"NVRTC {version} accepts", [name for name, capability in CAPABILITIES.items() if capability in accepted])

    machine = bare_machine(tmp_path, ALL_GPUS)
    with machine.fleet():
        (worker,) = json.loads(machine.output("fleet", "list", "-o", "json"))
    for number, capability in enumerate(CAPABILITIES.values()):
        if capability in accepted:
            assert worker["labels"][f"device.cuda:{number}.numerics"].endswith(f"NVRTC {version})")
        else:
            advice = f"for this GPU (sm_{capability}); run this, and restart the worker: bonfire worker install-nvrtc"
            assert worker["labels"][f"device.cuda:{number}.problem"].endswith(advice)
    shutil.rmtree(folder)


def test_one_command_serves_all_generations_and_a_second_one_downloads_nothing(tmp_path):
    machine = bare_machine(tmp_path, ALL_GPUS, PIP_USER="1", PIP_REQUIRE_VIRTUALENV="1")
    report = install(machine)
    assert [Path(folder).name for folder in report["installed"]] == ["12.8", "12.9"]
    assert [gpu["numerics"][-5:-1] for gpu in report["gpus"]] == ["12.8"] * 5 + ["12.9", "12.8"]
    machine.variables["PIP_NO_INDEX"] = "1"
    assert install(machine) == report | {"installed": []}
    shutil.rmtree(tmp_path / "share")


def test_a_damaged_compiler_is_replaced_with_an_externally_managed_python(tmp_path):
    has_pip = subprocess.run(["sh", "-c", "/usr/bin/python3 -m pip"], capture_output=True).returncode == 0
    if not has_pip or not any(Path("/usr/lib").glob("python3*/EXTERNALLY-MANAGED")):
        pytest.skip("the system's Python lacks pip, or is not externally managed")
    machine = bare_machine(tmp_path, "80", PATH="/usr/bin:/bin")

    def packages():
        return subprocess.check_output(["/usr/bin/python3", "-m", "pip", "freeze"])

    before = packages()
    (folder,) = install(machine)["installed"]
    Path(folder, "nvidia/cuda_runtime/include/mma.h").write_text("#error this header is damaged\n")
    Path(folder).with_name(".tmp-of-a-killed-command").mkdir()
    assert install(machine)["installed"] == [folder]
    assert packages() == before and list(Path(folder).parent.iterdir()) == [Path(folder)]
    shutil.rmtree(folder)


def test_a_trial_fails_if_its_compiler_is_deleted_under_the_worker(tmp_path):
    """This GPU computes zeros, so only the check for skipped kernels can fail the trial."""
    machine = bare_machine(tmp_path, "80")
    (folder,) = install(machine)["installed"]
    with machine.fleet():
        spec = write_spec(tmp_path, "mlp")
        machine.output("run", spec, "--set=model.hidden=[8]")
        shutil.rmtree(folder)
        assert machine.run("run", spec, "--set=model.hidden=[5]").returncode == 1
        reason = machine.last_trial()["reason"]
    assert "a kernel was not run" in reason and "nvrtc" in reason, reason


@pytest.mark.parametrize(
    ("gpu", "variables", "expected"),
    [
        ("80", {"PIP_NO_INDEX": "1"}, "python3 -m pip could not download NVRTC; check the network"),
        ("80", {"PATH": "/nonexistent"}, "needs pip or uv"),
        ("103", {"driver": "12080"}, "install a driver for CUDA 12.9 or newer"),
        ("", {}, "this machine has no NVIDIA GPU"),
    ],
)
def test_a_failure_says_what_to_do_and_leaves_no_files(tmp_path, gpu, variables, expected):
    failed = bare_machine(tmp_path, gpu, **variables).run("worker", "install-nvrtc")
    assert failed.returncode == 1 and expected in failed.stdout + failed.stderr
    assert not list(tmp_path.glob("share/bonfire/nvrtc/*/*"))
