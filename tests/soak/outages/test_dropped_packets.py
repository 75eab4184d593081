"""The bounds of the simulation (I24 to I26, and I30), with real processes and real TCP."""

import time
from datetime import datetime

import pytest

from cut_fleet import WORKERS, CutFleet
from support.counting import STEP_SECONDS, STEPS_PER_CHECKPOINT, CountingJob, Job
from support.paths import ROOT
from support.waiting import wait_until

WAIT_SECONDS = 120
GROUP = {"workers": 2}


@pytest.fixture
def fleet(tmp_path):
    fleet = CutFleet(tmp_path)
    try:
        fleet.start()
        yield fleet
    finally:
        fleet.remove()


@pytest.fixture(params=["model", "script", "here"])
def jobs(fleet, request) -> dict[str, Job]:
    """Four trials on the worker a, and one on a and b together. The other workers have room for all of them."""
    fleet.start_worker("a", 5)
    endless = {"train": {"epochs": 100_000}, "checkpoint": {"every": "1 epoch"}}
    jobs = {
        "model": Job(fleet, "model", model={"kind": "noop", "sleep": "3s"}, **endless),
        "script": CountingJob(fleet, "script"),
        "here": CountingJob(fleet, "here", workdir="here"),
        "here-unsaved": CountingJob(fleet, "here-unsaved", saves=False, workdir="here"),
    }
    for job in jobs.values():
        job.wait_for_state("running")
    fleet.start_worker("b", 1)
    if request.param == "model":
        data = {"dataset": str(ROOT / "configs/data/digits.csv"), "label": "label", "batch": 32}
        spec = {"task": "classification", "data": data, "model": {"kind": "linear"}, **endless}
        group = Job(fleet, "group", resources=GROUP, **spec)
    else:
        group = CountingJob(fleet, "group", resources=GROUP, workdir="here" if request.param == "here" else "separate")
    jobs[f"{request.param}-group"] = group
    for job in jobs.values():
        job.wait_for_progress()
    for name in WORKERS[2:]:
        fleet.start_worker(name, 2)
    return jobs


def check_undisturbed(jobs) -> None:
    for job in jobs:
        job.wait_for_state("running")
        job.wait_for_progress()
        assert job.trial()["attempts"] == 1, job.why()
        assert not isinstance(job, CountingJob) or len(job.copies()) == 1


def restart_time(job: Job) -> float:
    wait_until(lambda: job.trial()["attempts"] > 1, 60, details=job.why)
    return datetime.fromisoformat(job.trial()["attempt_history"][1]["started"]).timestamp()


def check_restarts(jobs, fault: float, least: float, most: float) -> None:
    """Jobs in place are paused. The others start again in time, from the checkpoint that they had at the fault."""
    for name, job in jobs.items():
        if name.startswith("here"):
            job.wait_for_state("paused")
            assert len(job.copies()) == 1
            continue
        assert least <= restart_time(job) - fault <= most, job.why()
        job.wait_for_progress()
        assert job.trial()["attempt_history"][1]["from_step"] > 0
        if isinstance(job, CountingJob):
            old, new = job.wait_for_second_copy()
            # The newest checkpoint may have been on its way.
            assert fault - old[min(new) - 1] <= 2 * STEPS_PER_CHECKPOINT * STEP_SECONDS


def check_continues_alone(job: CountingJob) -> None:
    old, new = job.wait_for_second_copy()
    assert max(old.values()) < min(new.values())
    assert min(new) > 1


def test_short_cuts_start_no_attempt(fleet, jobs):
    for machines, seconds, directions in [
        ([fleet.leader()], 20, {}),
        (["a"], 7, {}),
        (["a"], 20, {"incoming": False}),
        (["a"], 20, {"outgoing": False}),
        (["a", "b"], 95, {}),
    ]:
        with fleet.cut(machines, **directions):
            time.sleep(seconds)
        check_undisturbed(jobs.values())


def test_a_longer_outage_of_all_workers_starts_no_attempt(fleet, jobs):
    with fleet.cut(WORKERS):
        time.sleep(WAIT_SECONDS + 30)
        assert fleet.states() == dict.fromkeys(WORKERS, "unreachable")
    check_undisturbed(jobs.values())


def test_a_long_cut_costs_its_length_and_one_interval(fleet, jobs):
    fault = time.time()
    with fleet.cut(["a"]):
        time.sleep(WAIT_SECONDS)
        check_restarts(jobs, fault, WAIT_SECONDS - 3, WAIT_SECONDS + 10)
    check_undisturbed([jobs["here"], jobs["here-unsaved"]])
    if "here-group" in jobs:
        check_continues_alone(jobs["here-group"])


def test_a_job_without_checkpoints_goes_on_after_a_long_cut(fleet):
    fleet.start_worker("a", 1)
    job = CountingJob(fleet, "unsaved", saves=False)
    job.wait_for_progress()
    fleet.start_worker("b", 1)
    with fleet.cut(["a"]):
        job.wait_for_second_copy()
    wait_until(lambda: "attempt 1 runs on a" in job.why(), 60, details=job.why)
    steps = max(job.copies()[0])
    wait_until(lambda: max(job.copies()[0]) > steps + 30, 60, details=job.why)
    first, second = job.copies()
    assert max(first.values()) > max(second.values()) + 5


def test_the_trials_of_a_dead_worker_start_again_within_ten_seconds(fleet, jobs):
    fault = time.time()
    fleet.end("a", kill=True)
    check_restarts(jobs, fault, 0, 10)
    fleet.start_worker("a", 5)
    for name in {"here", "here-group"} & set(jobs):
        check_continues_alone(jobs[name])
    assert jobs["here-unsaved"].trial()["state"] == "paused"
    assert len(jobs["here-unsaved"].copies()) == 1
