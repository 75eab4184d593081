"""Data is prepared once for the fleet, trials say how far they are, and `gc` frees what deleted sweeps have left."""

import json
import subprocess
from contextlib import contextmanager, suppress

import pytest

from support.byte_counts import counted_fleet
from support.preparing import PHOTOGRAPHS, SLOW, TABLE, add_photographs, add_table, on_workers, start_workers, wait_for
from support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet(tmp_path):
    with counted_fleet(tmp_path) as running:
        yield running


@contextmanager
def watched(fleet, sweep):
    command = fleet.running.command("sweep", "watch", sweep, "-o", "jsonl")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield map(json.loads, process.stdout)
        finally:
            process.kill()


def test_one_worker_prepares_rows_while_the_others_wait_unless_its_trial_is_cancelled(fleet):
    size = add_table(fleet)
    start_workers(fleet, "slow", rate=SLOW)
    first = fleet.submit(TABLE)
    loading = wait_for(fleet, first, "downloading_data", lambda one: one["done"] > 0)
    assert (loading["worker"], loading["unit"]) == ("slow", "bytes") and loading["done"] < loading["total"]
    why = fleet.show("trial", "why", f"{first}/0")
    assert why["loading"][0]["total"] == loading["total"] and why["reasons"][1].startswith("downloads its data: ")
    with watched(fleet, first) as messages:
        progress = next(message for message in messages if "loading" in message)
    assert progress["loading"][0]["trial"] == f"{first}/0" and " MiB (" in progress["reason"]

    others = start_workers(fleet, "a", "b")
    second = fleet.submit(on_workers(TABLE, 2))
    wait_for(fleet, second, "waiting_for_rows")
    assert all(worker.downloaded < loading["total"] / 10 for worker in others)
    fleet.run("sweep", "cancel", first)
    fleet.finish(second)
    assert sorted(worker.uploaded > size / 2 for worker in others) == [False, True]
    dataset = fleet.show("dataset", "show", "rows")["bytes"]
    assert sum(worker.downloaded for worker in others) < 1.5 * dataset + size


def test_images_of_several_workers_give_the_weights_of_one(fleet):
    # Each dataset is one file, and so one part.
    add_photographs(fleet, "photos", 80, 50_000)
    add_photographs(fleet, "others", 70, 50_000)
    spec = {**PHOTOGRAPHS, "data": {**PHOTOGRAPHS["data"], "valid": "others"}}
    workers = start_workers(fleet, "a", "b", rate=SLOW)
    sweep = fleet.submit(on_workers(spec, 2))
    assert wait_for(fleet, sweep, "decoding_images", lambda one: one["total"])["total"] == 2
    wait_until(lambda: all(worker.downloaded > 5 * SLOW for worker in workers))
    for worker in workers:
        worker.rate = None
    together = fleet.finish(sweep)
    assert all(worker.downloaded < 0.7 * 150 * 50_000 for worker in workers)
    fleet.run("sweep", "delete", sweep)
    assert fleet.show("gc")["prepared_bytes"] == 150 * (3 * 16 * 16 + 4)
    assert fleet.finish(fleet.submit(on_workers(spec, 1))) == together


def stored(fleet, text=b""):
    """The size of the coordinator's blobs and journals that contain a text."""
    data = fleet.folder / str(fleet.running.ports[0])
    size = 0
    for file in [*data.glob("blobs/*"), *data.glob("tracker/*")]:
        with suppress(FileNotFoundError):
            size += len(content) if text in (content := file.read_bytes()) else 0
    return size


def test_gc_frees_what_only_deleted_sweeps_need(fleet):
    size = 5000 * 3 * 4  # two features and the label
    (fleet.folder / "rows.csv").write_text("a,b,y\n" + "".join(f"{n / 7},{n % 97 / 9},c{n % 2}\n" for n in range(5000)))
    fleet.run("dataset", "add", str(fleet.folder / "rows.csv"))
    start_workers(fleet, "a")
    sweeps = []
    for seed in range(3):
        sweeps.append(
            fleet.submit({**TABLE, "data": {"dataset": "rows", "label": "y", "batch": 2048, "split": {"seed": seed}}})
        )
        fleet.finish(sweeps[-1])
    kept, registered, unused = sweeps
    fleet.run("model", "register", f"{registered}/0", "model")
    programs = {}
    for word in "first", "second":
        programs[word] = fleet.submit({"command": ["sh", "-c", f"echo {word}-$((6 * 7)); echo loss=1"]})
        wait_until(lambda: all(one["state"] != "running" for one in fleet.show("sweep", "list")))
    before, logs = stored(fleet), fleet.run("trial", "logs", f"{programs['second']}/0")
    assert stored(fleet, b"first-42") and "second-42" in logs
    for sweep in registered, unused, programs["first"]:
        fleet.run("sweep", "delete", sweep)
    planned = fleet.show("gc", "--dry-run")
    assert planned["prepared_bytes"] == size and planned["report_bytes"] > 0
    assert fleet.show("gc") == planned
    wait_until(lambda: stored(fleet) < before - size / 2 and not stored(fleet, b"first-42"))
    assert fleet.run("trial", "logs", f"{programs['second']}/0") == logs
    fleet.run("explain", "model")

    # The journal has become a segment, which is now written again.
    remaining = fleet.finish(kept)
    fleet.run("sweep", "delete", programs["second"])
    assert "freed 0 B of prepared rows and " in fleet.run("gc")
    wait_until(lambda: not stored(fleet, b"second-42"))
    points = fleet.show("trial", "metrics", f"{kept}/0")
    port = fleet.running.ports[0]
    fleet.running.kill(port)
    fleet.running.start(port)
    fleet.running.wait()
    assert fleet.show("trial", "metrics", f"{kept}/0") == points
    (fleet.folder / f"{kept}-0.safetensors").unlink()
    assert fleet.finish(kept) == remaining
    again = fleet.show("gc")
    assert (again["prepared_bytes"], again["report_bytes"]) == (0, 0)
