"""A closed or drained GPU stays set aside when another worker of its machine becomes its owner."""

import pytest

from support.lab import open_lab
from support.waiting import wait_until

pytestmark = pytest.mark.slow

BOTH_GPUS = {"cuda:0": "draining", "cuda:1": "draining"}


@pytest.fixture
def lab(tmp_path):
    with open_lab(tmp_path) as opened:
        yield opened


def start(lab, **flags_by_worker):
    """Starts workers on one machine with two GPUs, in the given order."""
    for worker, flags in flags_by_worker.items():
        lab.start(worker, 2, *flags, STAND_IN_MACHINE="box")
        wait_until(lambda worker=worker: lab.worker(worker).get("state") not in (None, "away", "lost", "unreachable"))


def stop(lab, *workers):
    for worker in workers:
        lab.end(worker)
    wait_until(lambda: not lab.json("fleet", "status")["workers"])


def submit_waiting_job(lab, reason):
    """The job needs both GPUs."""
    lab.submit("job", resources={"gpu": 2})
    wait_until(lambda: lab.starts("job") or reason in lab.run("queue", "-o", "json"), details=lambda: lab.run("queue"))
    assert lab.starts("job") == []


@pytest.mark.parametrize("resumed", ["a", "b"])
def test_a_drained_gpu_stays_empty_if_the_other_worker_starts_first_after_a_reboot(lab, resumed):
    start(lab, a=[], b=[])
    lab.run("fleet", "drain", "a", "--gpu=0", "--reason=bad ECC", "--wait")
    stop(lab, "a", "b")
    lab.end("fleet")
    lab.start_coordinator(name="fleet")
    start(lab, b=[], a=[])

    assert lab.set_aside("b") == {"cuda:0": ("draining", "bad ECC")}
    submit_waiting_job(lab, "cuda:0 of b is draining")
    lab.submit("small")
    assert lab.complete("small") == ["b GPU-1a"]

    lab.run("fleet", "resume", resumed, "--gpu=0")
    assert lab.complete("job") == ["b GPU-0a,GPU-1a"]
    assert lab.set_aside("a") == lab.set_aside("b") == {}


def test_a_closed_gpu_stays_closed_when_the_gpus_are_divided_and_its_first_owner_is_removed(lab):
    start(lab, a=[])
    stop(lab, "a")
    lab.run("fleet", "close", "a", "--gpu=0")
    start(lab, b=["--gpus=0"], c=["--gpus=1"])
    lab.run("fleet", "remove", "a")
    lab.wait_for("b", {"cuda:0": "closed"})
    assert lab.set_aside("c") == {}

    stop(lab, "b", "c")
    start(lab, d=[])
    lab.wait_for("d", {"cuda:0": "closed"})


def test_the_gpus_of_a_drained_worker_wait_for_its_resume_if_the_other_worker_starts_first(lab):
    start(lab, a=[], b=[])
    lab.run("fleet", "drain", "a", "--wait")
    stop(lab, "a", "b")
    start(lab, b=[], a=[])
    lab.wait_for("b", BOTH_GPUS)
    submit_waiting_job(lab, "cuda:0 of b is draining")

    lab.run("fleet", "resume", "a")
    assert lab.complete("job") == ["b GPU-0a,GPU-1a"]


def test_a_gpu_that_was_resumed_for_its_new_owner_stays_open_through_a_restart(lab):
    start(lab, a=[], b=[])
    lab.run("fleet", "drain", "a", "--wait")
    stop(lab, "a", "b")
    start(lab, b=[])
    lab.wait_for("b", BOTH_GPUS)
    lab.run("fleet", "resume", "b", "--gpu=1")

    stop(lab, "b")
    start(lab, b=[])
    lab.submit("small")
    assert lab.complete("small") == ["b GPU-1a"]
    assert list(lab.set_aside("b")) == ["cuda:0"]


def test_a_new_worker_replaces_a_drained_worker_but_not_its_closed_gpu(lab):
    start(lab, old=[])
    lab.run("fleet", "close", "old", "--gpu=0")
    lab.run("fleet", "drain", "old", "--wait")
    stop(lab, "old")
    for job in ["first", "after-a-restart"]:
        start(lab, new=[])
        lab.submit(job)
        assert lab.complete(job) == ["new GPU-1a"]
        assert list(lab.set_aside("new")) == ["cuda:0"]
        stop(lab, "new")


def test_a_shared_gpu_is_closed_for_one_worker_with_a_warning(lab):
    start(lab, a=["--gpus=0,1"], b=["--gpus=0"])
    assert "shares" not in lab.attempt("fleet", "close", "a", "--gpu=1").stderr
    assert "the worker b shares cuda:0" in lab.attempt("fleet", "close", "a", "--gpu=0").stderr
    lab.end("b")
    start(lab, b=["--gpus=0"])
    lab.submit("job")
    assert lab.complete("job") == ["b GPU-0a"]

    assert "shares" not in lab.attempt("fleet", "close", "b", "--gpu=0").stderr
    stop(lab, "a", "b")
    start(lab, c=[])
    lab.wait_for("c", {"cuda:0": "closed", "cuda:1": "closed"})


def test_the_same_number_on_another_machine_is_another_gpu(lab):
    start(lab, a=[])
    lab.run("fleet", "drain", "a", "--gpu=0", "--wait")
    stop(lab, "a")
    lab.start("elsewhere", 2)
    lab.submit("job", resources={"gpu": 2})
    assert lab.complete("job") == ["elsewhere GPU-0a,GPU-1a"]
