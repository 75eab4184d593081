"""Silent, dead and stopped workers. The soak `outages` drops real packets, and waits for the real timeouts."""

import signal

import pytest

from support.coordinators import coordinators
from support.counting import CountingJob, Job
from support.fleet import Fleet
from support.two_copies import FIRST_LOSSES, two_copies
from support.waiting import wait_until

pytestmark = pytest.mark.slow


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


def test_only_the_owner_begins_a_paused_job_in_place_again(fleet):
    operator = fleet.token
    created = fleet.execute([fleet.binary, "token", "create", "ann", "--role", "user", "--data", fleet.data])
    owner = fleet.token = created.stdout.strip()
    job = CountingJob(fleet, "here", saves=False, workdir="here")
    saving = CountingJob(fleet, "saving", workdir="here")
    job.wait_for_progress()
    saving.wait_for_progress()

    def pause_and_resume(job):
        fleet.run("sweep", "pause", job.sweep)
        job.wait_for_state("paused")
        return fleet.attempt("sweep", "resume", job.sweep).stderr

    assert "stays paused" not in pause_and_resume(job)
    job.wait_for_second_copy()

    fleet.token = operator
    assert "stays paused" not in pause_and_resume(saving)
    assert min(saving.wait_for_second_copy()[1]) > 1
    command = f"bonfire trial resume {job.name}"
    assert command in pause_and_resume(job)
    assert job.trial()["state"] == "paused"
    assert "somebody other than its owner" in job.why()
    assert len(job.copies()) == 2
    fleet.token = owner
    fleet.run(*command.split()[1:])
    wait_until(lambda: len(job.copies()) == 3, 60, details=job.why)


def test_the_first_copy_goes_on_after_its_tunnel_was_away(fleet, tmp_path):
    fleet.end("one")
    with two_copies(fleet) as (job, tunnel):
        reads = ["sh", "-c", 'cat "$0/model.pt" >"$1"', "{inputs.made}", str(tmp_path / "input")]
        follower = Job(fleet, "follower", inputs={"made": job.sweep}, command=reads)
        tunnel.is_away = False
        wait_until(lambda: "attempt 1 runs on first" in job.why(), 60, details=job.why)
        assert "attempt 2 on second from step 0: overruled" in job.why()
        (tmp_path / "end-first").touch()
        wait_until(lambda: follower.trial().get("state") == "completed", 60, details=job.why)

    assert (tmp_path / "input").read_text() == "first"
    assert (job.trial()["value"], job.trial()["attempts"]) == (FIRST_LOSSES[-1], 2)
    assert [point["value"] for point in fleet.json("trial", "metrics", job.name)] == FIRST_LOSSES
    lines = [line["text"] for line in fleet.json("trial", "logs", job.name) if line["text"][-1:].isdigit()]
    assert lines[-6:] == [f"first {step}" for step in range(1, 7)]
    fleet.run("trial", "artifact", "get", job.name, ".", tmp_path / "files")
    files = {str(file.relative_to(tmp_path / "files")): file.read_text() for file in tmp_path.glob("files/**/*.pt")}
    assert files == {"model.pt": "first", "attempt-2/model.pt": "second"}
    assert [warning["topic"] for warning in fleet.json("sweep", "show", job.sweep)["warnings"]] == ["first-copy-kept"]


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
