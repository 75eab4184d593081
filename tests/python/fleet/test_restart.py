"""A single coordinator that is stopped and started again while a command in its folder follows a job."""

import subprocess

import pytest

from support.fleet import Fleet
from support.waiting import wait_until


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path / "data")
    fleet.cwd = tmp_path / "project"
    fleet.cwd.mkdir()
    yield fleet
    for name in list(fleet.processes):
        fleet.end(name, kill=True)


@pytest.mark.parametrize("kill", [False, True])
def test_run_waits_for_the_restart_and_the_job_goes_on(fleet, tmp_path, kill):
    began, may_end = tmp_path / "began", tmp_path / "may-end"
    fleet.start_coordinator()
    fleet.spawn("worker", *fleet.worker_words(tmp_path / "worker", fleet.address))
    script = f"echo once >> {began}; until [ -f {may_end} ]; do sleep 0.1; done"
    run = fleet.spawn("run", "run", "--data", fleet.data, "--", "sh", "-c", script)
    wait_until(began.exists, 60, process=run, details=fleet.logs)
    fleet.end("coordinator", kill=kill)
    wait_until(lambda: "reconnect" in fleet.log_of("run").read_text(), 60, process=run, details=fleet.logs)
    # A short command opens the directory meanwhile, and removes the mark that a killed coordinator has left.
    assert fleet.execute([fleet.binary, "sweep", "list", "--data", fleet.data]).returncode == 0
    with pytest.raises(subprocess.TimeoutExpired):
        run.wait(1.5)  # time for several attempts to reconnect
    fleet.start_coordinator(port=int(fleet.address.rpartition(":")[2]))
    may_end.touch()
    assert run.wait(60) == 0, fleet.logs()
    assert began.read_text() == "once\n"
    assert len(fleet.json("fleet", "list")) == 1
