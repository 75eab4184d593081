"""A single coordinator that is stopped and started again, and commands in its folder."""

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


@pytest.mark.parametrize("verb", ["coordinator", "up"])
def test_training_in_the_folder_of_a_stopped_fleet_is_refused_if_workers_may_train_on(fleet, tmp_path, verb):
    has_own_worker, began = verb == "up", tmp_path / "began"
    fleet.start_coordinator(verb=verb)
    if not has_own_worker:
        fleet.spawn("worker", *fleet.worker_words(tmp_path / "worker", fleet.address))
    bonfire = [fleet.binary, "--data", fleet.data]
    fleet.execute([*bonfire, "sweep", "submit", "--", "sh", "-c", f"touch {began}; exec sleep 120"])
    wait_until(began.exists, 60, details=fleet.logs)
    fleet.end("coordinator", kill=True)
    advice = fleet.execute([*bonfire, "sweep", "watch", "last"]).stderr
    assert ("sweep resume" if has_own_worker else "start the coordinator again") in advice
    job = [*bonfire, "run", "--", "true"]
    if not has_own_worker:
        for words in ["run", "--workers=1", "--", "true"], ["sweep", "resume", "last"], ["trial", "resume", "last/0"]:
            refused = fleet.execute([*bonfire, *words])
            assert refused.returncode == 1 and "may still be training" in refused.stderr and "--force" in refused.stderr
        assert fleet.execute([*bonfire, "sweep", "list"]).stdout.count("running") == 1
        pages = fleet.spawn("open", "open", "--print", "--data", fleet.data)
        wait_until(lambda: "Ctrl-C" in fleet.log_of("open").read_text(), process=pages, details=fleet.logs)
        assert "may still be training" in fleet.execute(job).stderr
        job.insert(-2, "--force")
    done = fleet.execute(job)
    assert done.returncode == 0, done.stderr
