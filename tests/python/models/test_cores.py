"""The threads of built-in models, and where their time goes. The tests of the soak `cores` need an idle machine."""

import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.fleet import fleet
from support.hold import Hold
from support.members import executors, write_spec
from support.waiting import wait_until

pytestmark = pytest.mark.slow

ENDLESS = ["--set=train.epochs=100000", "--set=checkpoint.every=never", "--set=train.evaluate=never"]
PARTS = ["data", "computing", "exchange", "evaluation", "checkpoint"]


@pytest.fixture(autouse=True)
def two_cores():
    allowed = os.sched_getaffinity(0)
    if len(allowed) < 2:
        pytest.skip("it needs two cores")
    os.sched_setaffinity(0, sorted(allowed)[:2])
    yield
    os.sched_setaffinity(0, allowed)


@pytest.fixture
def spec(tmp_path):
    return write_spec(tmp_path, 5_120, 512, {"hidden": [512] * 3}, train={"epochs": 2, "log_every": 1})


def train(running, *arguments):
    """The weights of a run, and the `time` of `trial why`."""
    running.run("run", *arguments)
    file = running.folder / "weights.safetensors"
    running.run("checkpoint", "export", "last/0", file)
    return file.read_bytes(), running.json("trial", "why", "last/0")["time"]


def occupy_slot(running):
    job = running.folder / "job" / "job.yaml"
    job.parent.mkdir()
    job.write_text("{ kind: sweep, version: 1, name: job, command: [sleep, '600'] }")
    running.run("sweep", "submit", job)
    wait_until(lambda: "running" in running.run("trial", "list", "last"))


def helper_load(running):
    """The cores that the further threads of all trials use in half a second."""

    def seconds():
        threads = [thread for pid in executors(running) for thread in Path(f"/proc/{pid}/task").iterdir()]
        helpers = [thread for thread in threads if (thread / "comm").read_text() == "compute\n"]
        columns = [(thread / "stat").read_text().split() for thread in helpers]
        return sum(int(one[13]) + int(one[14]) for one in columns) / os.sysconf("SC_CLK_TCK")

    before = seconds()
    time.sleep(0.5)
    return (seconds() - before) / 0.5


@contextmanager
def busy_process():
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as process:
        try:
            yield
        finally:
            process.kill()


def test_slots_reserve_cores_and_the_weights_stay(tmp_path, spec):
    with fleet(tmp_path / "fleet") as running:
        on_two, spent = train(running, spec, "--set=resources.slots=2")
        assert spent["threads_max"] == 2
        occupy_slot(running)
        on_one, spent = train(running, spec)
        assert spent["threads_max"] == 1
        assert "threads: 1\n" in running.run("trial", "why", "last/0")
        assert on_one == on_two

        running.run("sweep", "submit", spec, "--set=resources.slots=2")
        wait_until(lambda: "slots" in (running.json("sweep", "show", "last")["reason"] or ""))


@pytest.mark.parametrize("workers", [1, 2])
def test_the_time_of_a_trial_is_divided(tmp_path, spec, workers):
    with fleet(tmp_path / "fleet") as running:
        began = time.monotonic()
        _, spent = train(running, spec, f"--set=resources.workers={workers}")
        seconds = {part: spent[f"{part}_seconds"] for part in PARTS}
        assert sum(seconds.values()) < time.monotonic() - began
        assert [part for part in PARTS if seconds[part] == 0] == (["exchange"] if workers == 1 else [])


def test_progress_follows_the_steps(tmp_path, spec, monkeypatch):
    hold = Hold(tmp_path)
    monkeypatch.setenv("BONFIRE_HOLD", str(tmp_path))
    hold.at(2)
    with fleet(tmp_path / "fleet") as running:

        def epochs():
            return [trial.get("epochs_trained") for trial in running.json("sweep", "show", "last")["trials"]]

        running.run("sweep", "submit", spec)
        wait_until(lambda: epochs() == [0.25])
        with subprocess.Popen(running.command("sweep", "watch", "last"), stderr=subprocess.PIPE, text=True) as watch:
            line = next(line for line in watch.stderr if "1 running" in line)
            hold.release()
            watch.communicate()
        assert "epoch 0.25" in line and " left" in line, line
        assert epochs() == [None]


@pytest.mark.soak
def test_an_idle_core_is_borrowed_with_the_same_weights(tmp_path, spec):
    with fleet(tmp_path / "fleet") as running:
        borrowing, spent = train(running, spec, "--set=train.epochs=12")
        assert spent["threads_max"] == 2
        occupy_slot(running)
        alone, spent = train(running, spec, "--set=train.epochs=12")
        assert spent["threads_max"] == 1
        assert alone == borrowing


@pytest.mark.soak
def test_a_core_goes_back_to_a_job_a_foreign_process_and_another_worker(tmp_path, spec):
    with fleet(tmp_path / "fleet") as running:

        def borrows():
            return helper_load(running) > 0.7

        def stays_on_its_core():
            return all(helper_load(running) < 0.05 for _ in range(4))

        running.run("sweep", "submit", spec, *ENDLESS)
        wait_until(borrows, 30)
        with busy_process():
            wait_until(stays_on_its_core, 10)

        wait_until(borrows, 30)
        with fleet(tmp_path / "other") as other:
            other.run("sweep", "submit", spec, *ENDLESS)
            wait_until(stays_on_its_core, 10)
            assert helper_load(other) < 0.05

        wait_until(borrows, 30)
        occupy_slot(running)
        wait_until(stays_on_its_core, 10)


@pytest.mark.soak
def test_run_says_once_that_a_tiny_model_is_faster_on_one_worker(tmp_path):
    spec = write_spec(tmp_path, 2_000, 8, {"hidden": [256, 256]}, resources={"workers": 2})
    with fleet(tmp_path / "fleet") as running:
        with subprocess.Popen(running.command("run", spec, *ENDLESS), stderr=subprocess.PIPE, text=True) as run:
            warning = next(line for line in run.stderr if "much faster" in line)
            running.run("sweep", "pause", "last")
            assert "much faster" not in run.stderr.read()
        assert "set resources.workers: 1 and train.virtual_shards: 1" in warning

        running.run("sweep", "edit", "last", "--set=resources.workers=1", "--set=train.virtual_shards=1")
        assert not running.json("sweep", "show", "last").get("warnings")
