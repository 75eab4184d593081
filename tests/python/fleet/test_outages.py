"""Silent, dead and stopped workers. The soak `outages` drops real packets, and waits for the real timeouts."""

import signal

import pytest

from support.coordinators import coordinators
from support.counting import CountingJob
from support.fleet import Fleet
from support.waiting import wait_until


def start_worker(fleet: Fleet, name: str, address: str = "") -> None:
    place = ["--coordinator", address or fleet.address, "--token", fleet.token, "--data", fleet.folder / name]
    fleet.spawn(name, "worker", "--gpus=none", "--slots=2", "--name", name, "--shared", fleet.folder, *place)


def listed(fleet: Fleet, name: str) -> dict:
    return next((one for one in fleet.json("fleet", "status")["workers"] if one["worker"] == name), {})


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path / "data")
    fleet.start_coordinator()
    start_worker(fleet, "one")
    yield fleet
    for name in list(fleet.processes):
        fleet.end(name, kill=True)


def test_a_drain_ends_the_wait_for_a_silent_worker_but_starts_no_second_copy_in_place(fleet):
    copied = CountingJob(fleet, "copied")
    in_place = CountingJob(fleet, "here", workdir="here")
    copied.wait_for_progress()
    in_place.wait_for_progress()
    start_worker(fleet, "two")
    fleet.processes["one"].send_signal(signal.SIGSTOP)
    wait_until(lambda: "bonfire fleet drain one" in copied.why(), 60)
    assert "one has been silent" in fleet.run("fleet", "list")
    fleet.run("fleet", "drain", "one")
    in_place.wait_for_state("paused")
    assert min(copied.wait_for_second_copy()[1]) > 1
    assert "may still run on the lost worker one" in in_place.why()
    assert "may still run on the lost worker one" in fleet.attempt("sweep", "submit", in_place.spec).stderr
    fleet.run("trial", "stop", in_place.name)
    assert "starts only when its old copy has ended" in fleet.attempt("trial", "resume", in_place.name).stderr
    fleet.end("one", kill=True)
    start_worker(fleet, "one")
    old, new = in_place.wait_for_second_copy()
    assert max(old.values()) < min(new.values())
    assert min(new) > 1


def test_a_stopped_worker_names_a_job_in_place_which_then_waits_for_its_owner(fleet):
    job = CountingJob(fleet, "here", saves=False, workdir="here")
    job.wait_for_progress()
    fleet.end("one")
    command = f"bonfire trial resume {job.name}"
    assert command in fleet.log_of("one").read_text()
    start_worker(fleet, "one")
    wait_until(lambda: listed(fleet, "one").get("state") == "ready")
    watched = fleet.attempt("sweep", "watch", job.sweep)
    assert watched.returncode == 1
    assert command in watched.stdout
    assert job.trial()["state"] == "paused"
    assert len(job.copies()) == 1
    assert "may overwrite" in fleet.attempt(*command.split()[1:]).stderr
    job.wait_for_second_copy()


def test_a_worker_remembers_coordinators_that_it_was_not_given(tmp_path):
    with coordinators(tmp_path) as three:
        first = three.leader()
        start_worker(three, "one", f"127.0.0.1:{first}")
        job = CountingJob(three, "job")
        job.wait_for_progress()
        three.kill(first)
        three.leader()
        job.wait_for_progress()
        assert len(job.copies()) == 1
        three.end("one", kill=True)
        start_worker(three, "one", f"127.0.0.1:{first}")
        job.wait_for_second_copy()
        three.end("one")
