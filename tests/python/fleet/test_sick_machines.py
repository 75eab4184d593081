"""What a worker notices about its machine and GPUs, and what programs get from it."""

import resource
from pathlib import Path

import pytest

from support.lab import open_lab
from support.waiting import wait_until


@pytest.fixture
def lab(tmp_path):
    with open_lab(tmp_path) as opened:
        yield opened


def is_running(pid):
    status = Path(f"/proc/{pid}/stat")
    try:
        return status.read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_gpus_and_drivers_with_trouble_get_no_trials_until_it_ends(lab):
    lab.fault("late", "driver.mismatch").touch()
    lab.start("late", 2, "--labels=at=late")
    assert "version mismatch" in lab.wait_for("late", {None: "no-driver"})[None][1]
    assert "version mismatch" in lab.run("fleet", "list")
    lab.submit("cpu", resources={})
    lab.complete("cpu")
    with pytest.raises(AssertionError, match="version mismatch"):
        lab.run("run", str(lab.folder / "cpu.yaml"), "--set=resources.gpu=1")
    lab.fault("late", "driver.mismatch").unlink()

    faults = [lab.fault("m", name) for name in ["GPU-0a.lost", "GPU-1a.used", "GPU-2a.damaged"]]
    for fault in faults:
        fault.touch()
    lab.start("m", 4, "--labels=at=m")
    holds = lab.wait_for("m", {"cuda:0": "unhealthy", "cuda:1": "occupied", "cuda:2": "unhealthy"})
    assert "lost" in holds["cuda:0"][1] and "14.0 of its 16.0 GiB" in holds["cuda:1"][1]
    lab.submit("one", resources={"gpu": 1, "labels": {"at": "m"}})
    lab.submit("all", resources={"gpu": 4})
    assert lab.complete("one") == ["m GPU-3a"] and not lab.starts("all")
    for fault in faults:
        fault.unlink()
    assert lab.complete("all") == ["m GPU-0a,GPU-1a,GPU-2a,GPU-3a"]

    wait_until(lambda: "cuda:1" in lab.worker("late").get("devices", []))
    lab.submit("pair", resources={"gpu": 2, "labels": {"at": "late"}})
    assert lab.complete("pair") == ["late GPU-0a,GPU-1a"]


def test_a_gpu_is_looked_at_before_a_start_and_after_a_failure(lab):
    lab.start("m", 3)
    lab.wait_for("m", {})
    # A process of the worker, such as one that an executor keeps, may hold memory.
    threads = Path(f"/proc/{lab.processes['m'].pid}/task")
    executor = wait_until(lambda: " ".join(path.read_text() for path in threads.glob("*/children")).split())[0]
    lab.fault("m", "GPU-2a.used").write_text(executor)
    lab.fault("m", "GPU-0a.used").touch()
    lose = "if [ $CUDA_VISIBLE_DEVICES = GPU-1a ]; then touch $STAND_IN_FAULTS/GPU-1a.lost; fi"
    lab.submit("job", lose)
    lab.wait_for("m", {"cuda:0": "occupied", "cuda:1": "unhealthy"})
    assert lab.complete("job") == ["m GPU-1a", "m GPU-2a"]


def test_the_check_runs_first_and_after_a_failure_and_leaves_nothing(lab):
    gate, unmounted, pids = (lab.fault("m", name) for name in ["gate", "unmounted", "pids"])
    wait = f"sleep 900 & echo $! >> {pids}; until [ -e {gate} ]; do sleep 0.05; done"
    lab.start("m", 1, f"--check={wait}; if [ -e {unmounted} ]; then echo no /data; exit 3; fi", "--check-timeout=1h")
    lab.submit("job", f"[ -e {gate}.2 ] || touch {gate}.2 {unmounted}")
    lab.wait_for("m", {None: "checking"})
    assert not lab.starts("job")
    gate.touch()
    assert lab.wait_for("m", {None: "unhealthy"})[None][1].endswith("(exit status: 3): no /data")
    lab.start("other", 1)
    assert lab.complete("job") == ["m GPU-0a", "other GPU-0a"]

    # Not even of a worker that is killed during a check.
    lab.start("killed", 0, f"--check=sleep 900 & echo $! $$ > {pids}.2; wait", "--check-timeout=1h")
    last = wait_until(lambda: Path(f"{pids}.2").exists() and Path(f"{pids}.2").read_text().split())
    lab.processes["killed"].kill()
    wait_until(lambda: not any(map(is_running, pids.read_text().split() + last)), 60)


def test_programs_get_what_nccl_needs(lab):
    own = {"NCCL_IB_HCA": "mlx5_1", "FI_PROVIDER": "efa", "UCX_TLS": "rc", "NCCL_SOCKET_IFNAME": "ib0"}
    # CUDA does not count a GPU that the process may not open.
    lab.fault("m", "GPU-0a.closed").touch()
    lab.start("m", 4, "--gpus=2,3", before="ulimit -S -l 0", NCCL_DEBUG="WARN", **own)
    resources = {"gpu": 1, "workers": 2, "gpu_numbers": True}
    env = {"NCCL_DEBUG": "INFO", "CUDA_VISIBLE_DEVICES": "7"}
    lab.submit("group", "ulimit -l > $1.locked", resources, env=env)
    assert lab.complete("group") == ["m 1,2"] * 2
    for rank in "01":
        expected = own | {"NCCL_DEBUG": "INFO", "GLOO_SOCKET_IFNAME": "lo", "LOCAL_RANK": rank}
        assert expected.items() <= lab.variables("group", rank).items()
    hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]
    allowed = "unlimited" if hard == resource.RLIM_INFINITY else str(hard // 1024)
    assert (lab.folder / "group.locked").read_text().strip() == allowed
    assert "the spec's value of CUDA_VISIBLE_DEVICES" in str(lab.sweep("group")["warnings"])

    lab.fault("m", "GPU-1a.lost").touch()
    lab.submit("unsure", resources={"gpu": 1, "gpu_numbers": True})
    assert lab.complete("unsure") == ["m GPU-2a"]
    assert "got UUIDs for cuda:2" in str(lab.sweep("unsure")["warnings"])
