"""Workers share the preparing of large data, also if one of them or the coordinator is lost."""

import signal

import pytest

from support import tiny_networks
from support.byte_counts import counted_fleet
from support.preparing import PHOTOGRAPHS, SLOW, TABLE, add_photographs, add_table, on_workers, start_workers, wait_for
from support.waiting import wait_until


@pytest.fixture
def fleet(tmp_path):
    with counted_fleet(tmp_path) as running:
        yield running


def prepare_alone(fleet, spec):
    """Deletes all prepared rows, and lets one worker prepare them again."""
    for sweep in fleet.show("sweep", "list"):
        fleet.run("sweep", "delete", sweep["sweep"])
    assert fleet.show("gc")["prepared_bytes"] > 0
    return fleet.finish(fleet.submit(on_workers(spec, 1)))


def test_four_workers_download_a_quarter_of_the_photographs_each(fleet):
    count, padding = 2048, 1 << 18
    add_photographs(fleet, "photos", count, padding)
    workers = start_workers(fleet, *"abcd", rate=10e6)
    together = fleet.finish(fleet.submit(on_workers(PHOTOGRAPHS, 4)))
    shares = [round(worker.downloaded / (count * padding), 3) for worker in workers]
    print("shares of the photographs:", shares)
    assert max(shares) < 0.3 and sum(shares) < 1.1
    assert prepare_alone(fleet, PHOTOGRAPHS) == together


def test_workers_compute_features_together(fleet):
    spec = tiny_networks.write_task(fleet.folder, "bert")
    tiny_networks.write_texts(fleet.folder / "texts.csv", 4 * 4096)
    spec["model"]["train"], spec["data"]["batch"] = "head", 512
    spec["train"]["rows_version"] = 1
    start_workers(fleet, "a", "b")
    together = fleet.finish(fleet.submit(on_workers(spec, 2)))
    pieces = [(fleet.folder / f"{name}.log").read_text().count("computes piece") for name in "ab"]
    print("pieces of features:", pieces)
    assert sum(pieces) == 4 and min(pieces) > 0
    assert prepare_alone(fleet, spec) == together


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_nobody_waits_for_a_lost_holder_and_waiting_is_no_stall(fleet, number):
    add_table(fleet)
    (holder,) = start_workers(fleet, "slow", rate=SLOW)
    wait_for(fleet, fleet.submit(TABLE), "downloading_data")
    start_workers(fleet, "a", "b")
    sweep = fleet.submit({**on_workers(TABLE, 2), "limits": {"no_progress": "5s"}})
    wait_for(fleet, sweep, "waiting_for_rows")
    holder.process.send_signal(number)
    try:
        fleet.finish(sweep)
    finally:
        holder.process.kill()
    assert fleet.show("trial", "show", f"{sweep}/0")["attempts"] == 1


def test_a_new_leader_only_repeats_work(fleet):
    add_photographs(fleet, "photos", 1024, 1 << 18)
    workers = start_workers(fleet, "a", "b", rate=10e6)
    sweep = fleet.submit(on_workers(PHOTOGRAPHS, 2))
    wait_for(fleet, sweep, "decoding_images", lambda one: one["done"] > 0)
    port = fleet.running.ports[0]
    fleet.running.kill(port)
    fleet.running.start(port)
    fleet.running.wait()
    for worker in workers:
        worker.rate = None
    together = fleet.finish(sweep)
    assert prepare_alone(fleet, PHOTOGRAPHS) == together


def test_the_download_of_a_checkpoint_is_shown(fleet):
    add_table(fleet, 200)
    (first,) = start_workers(fleet, "a")
    fleet.hold.at(2)
    sweep = fleet.submit({**TABLE, "model": {"kind": "mlp", "hidden": [512]}, "train": {"epochs": 4}})
    wait_until(fleet.hold.is_reached)
    first.stop()
    (second,) = start_workers(fleet, "b", rate=500_000)
    loading = wait_for(fleet, sweep, "downloading_checkpoint", lambda one: one["done"] > 0)
    assert loading["total"] > 512 * 1024 * 4
    second.rate = None
    fleet.hold.release()
    fleet.finish(sweep)
