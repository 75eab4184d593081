"""Which GPUs a program gets, how long it may run, and what happens while its worker is away."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

# Writes its GPUs, and runs until it is told to end.
PROGRAM = 'echo "$CUDA_VISIBLE_DEVICES" > $0.new; mv $0.new $0.gpus; until [ -e $0.end ]; do sleep 0.05; done'


@pytest.fixture
def running(tmp_path):
    with fleet(tmp_path / "fleet") as started:
        yield started


def flags(running):
    return ["--coordinator", running.url.removeprefix("http://"), "--token", running.token]


def listed(running, key):
    return [one["worker"] for one in json.loads(running.run("fleet", "status", "-o", "json")).get(key, [])]


@contextmanager
def gpu_worker(running, gpus):
    """No driver knows these GPUs, so programs get the names as they are."""
    folder = running.data.parent / "worker"
    command = [BONFIRE, "worker", "--name=gpus", "--slots=1", f"--gpus={gpus}", f"--data={folder}", *flags(running)]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_until(lambda: "gpus" in listed(running, "workers"), process=process)
        yield
    finally:
        process.terminate()
        process.wait(60)


def write_job(folder, name, **more):
    command = ["sh", "-c", PROGRAM, str(folder / name)]
    spec = {"kind": "sweep", "version": 1, "name": name, "command": command, "files": [], **more}
    (folder / f"{name}.yaml").write_text(json.dumps(spec))
    return str(folder / f"{name}.yaml")


def start(running, folder, name, **more):
    """Returns the GPUs of the job once it runs."""
    running.run("sweep", "submit", write_job(folder, name, **more))
    wait_until((folder / f"{name}.gpus").exists)
    return (folder / f"{name}.gpus").read_text().strip()


def show(running, name):
    return json.loads(running.run("sweep", "show", name, "-o", "json"))


def finish(running, folder, name):
    (folder / f"{name}.end").touch()
    wait_until(lambda: show(running, name)["state"] != "running")
    assert show(running, name)["state"] == "completed"


def test_a_program_sees_free_gpus_that_are_no_neighbours(running, tmp_path):
    with gpu_worker(running, "0,1,2"):
        assert start(running, tmp_path, "first", resources={"gpu": 1}) == "0"
        assert [start(running, tmp_path, f"third{n}", resources={"gpu": 0.33}) for n in range(3)] == ["1"] * 3
        finish(running, tmp_path, "first")
        assert start(running, tmp_path, "pair", resources={"gpu": 2}) == "0,2"


def test_a_running_program_gets_a_raised_time_limit(running, tmp_path):
    with gpu_worker(running, "0"):
        start(running, tmp_path, "raised", resources={"gpu": 0.5}, limits={"time": "4s"})
        running.run("sweep", "edit", "raised", "--set", "limits.time=1h")
        # This one starts later with the same limit, so its end shows that the old limit is over.
        start(running, tmp_path, "kept", resources={"gpu": 0.5}, limits={"time": "4s"})
        wait_until(lambda: show(running, "kept")["state"] == "failed")
        finish(running, tmp_path, "raised")


def test_a_job_waits_for_its_worker_that_has_left(running, tmp_path):
    wait_until(lambda: listed(running, "workers"))
    (tmp_path / "job.end").touch()
    command = [BONFIRE, "run", write_job(tmp_path, "job", resources={"gpu": 3}), *flags(running)]
    refused = subprocess.run(command, capture_output=True, text=True)
    assert refused.returncode == 2 and "no worker has 3 GPUs" in refused.stderr, refused.stderr
    with gpu_worker(running, "0,1,2"):
        pass
    wait_until(lambda: listed(running, "away") == ["gpus"])
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: "job-" in running.run("sweep", "list"), process=process)
            wait_until(lambda: "gpus, which is away" in (show(running, "job")["reason"] or ""))
            with gpu_worker(running, "0,1,2"):
                assert process.wait(300) == 0
                assert listed(running, "away") == []
        finally:
            process.kill()
