"""Built-in models on large data: downloads, workers that come and go, and sorted rows."""

import json
import os
import subprocess
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from support.byte_counts import counted_fleet, write_images
from support.paths import BONFIRE
from support.waiting import wait_until

WORKERS = int(os.environ.get("BONFIRE_SHARDING_WORKERS", "64"))
SIDE = 32


def spec(workers, dataset="rows", batch=4000, **train):
    image = {"column": "image", "shape": [1, SIDE, SIDE]}
    return {
        "data": {"dataset": dataset, "label": "y", "image": image, "batch": batch},
        "task": "classification",
        "model": {"kind": "linear"},
        "train": {"epochs": 1, **train},
        "resources": {"workers": workers},
    }


def add_rows(fleet, rows):
    size = write_images(fleet.folder / "rows.parquet", rows, SIDE)
    fleet.run("dataset", "add", str(fleet.folder / "rows.parquet"))
    return size


def on_one_worker(fleet, spec):
    alone = fleet.counted_worker("alone")
    outcome = fleet.finish(fleet.submit(spec | {"resources": {"workers": 1}}))
    alone.stop()
    return outcome


def test_many_workers_download_the_rows_about_once(tmp_path):
    # Orders and heartbeats count, too, so the rows must be large beside them.
    with counted_fleet(tmp_path) as fleet:
        size, wanted = add_rows(fleet, 100_000), spec(WORKERS, virtual_shards=WORKERS)
        expected = on_one_worker(fleet, wanted)
        workers = [fleet.counted_worker(f"w{number}", is_forked=True) for number in range(WORKERS)]
        assert fleet.finish(fleet.submit(wanted)) == expected
        shares = [worker.downloaded / size for worker in workers]
        print(
            f"{WORKERS} workers downloaded {sum(shares):.3f} times {size / 1e6:.0f} MB; the most was {max(shares):.4f}"
        )
        assert 1 <= sum(shares) <= 1.2


def test_in_the_first_trial_only_one_worker_reads_the_dataset(tmp_path):
    with counted_fleet(tmp_path) as fleet:
        size = add_rows(fleet, 16_000)
        workers = [fleet.counted_worker(f"w{number}") for number in range(4)]
        fleet.finish(fleet.submit(spec(4, batch=400, virtual_shards=4)))
        # The dataset has a quarter of the size of its prepared rows, and whoever prepares them need not download them.
        shares = [worker.downloaded / size for worker in workers]
        print("in the first trial, four workers downloaded", [round(share, 3) for share in shares])
        assert max(shares) <= 0.3


def test_workers_that_leave_and_join_download_only_the_rows_that_they_take_over(tmp_path):
    with counted_fleet(tmp_path) as fleet:
        size, wanted = add_rows(fleet, 16_000), spec({"min": 2, "max": 4}, batch=400, virtual_shards=4)
        expected = on_one_worker(fleet, wanted)
        # Their caches have no room for the rows.
        workers = [fleet.counted_worker(f"w{number}", cache=size // 20) for number in range(4)]
        wait_until(lambda: len(fleet.show("fleet", "status")["workers"]) >= 4, 120)
        fleet.hold.at(8)
        sweep = fleet.submit(wanted)

        def said(text):
            return fleet.run("trial", "logs", f"{sweep}/0").count(text)

        wait_until(fleet.hold.is_reached, 300, details=fleet.running.logs)
        workers[3].process.kill()
        fleet.hold.at(16)
        wait_until(lambda: fleet.hold.is_reached() and said("3 workers train it"), 300, details=fleet.running.logs)
        before = said("4 workers train it")
        workers.append(fleet.counted_worker("late", cache=size // 20))
        fleet.hold.at(24)
        wait_until(lambda: said("4 workers train it") > before, 300, details=fleet.running.logs)
        fleet.hold.release()
        assert fleet.finish(sweep) == expected
        shares = [worker.downloaded / size for worker in workers]
        print("with a lost worker and a new one:", [round(share, 3) for share in shares])
        # A virtual shard has 0.2 of the rows. At most three change their worker at each of the two changes.
        assert sum(shares) <= 1.05 + 6 * 0.2


def test_a_trial_continues_within_an_epoch_on_other_workers_and_virtual_shards(tmp_path):
    with counted_fleet(tmp_path) as fleet:
        add_rows(fleet, 10_400)
        wanted, steps = spec(3, batch=1001, epochs=2, virtual_shards=4), 9
        _, expected = on_one_worker(fleet, wanted)
        for number in range(3):
            fleet.counted_worker(f"w{number}")
        fleet.hold.at(4)
        sweep = fleet.submit(wanted)

        def change_when_held(setting, then):
            wait_until(fleet.hold.is_reached, 300, details=fleet.running.logs)
            fleet.run("sweep", "pause", sweep)
            wait_until(lambda: fleet.show("trial", "show", f"{sweep}/0")["state"] != "running", 300)
            fleet.run("sweep", "edit", sweep, f"--set={setting}")
            then()
            fleet.run("sweep", "resume", sweep)

        change_when_held("resources.workers=2", lambda: fleet.hold.at(steps + 2))
        change_when_held("train.virtual_shards=6", fleet.hold.release)
        _, metrics = fleet.finish(sweep)
        assert metrics["valid.loss", steps] == expected["valid.loss", steps]
        # Other virtual shards add the gradients of the same batches in another order.
        assert metrics["valid.loss", 2 * steps] == pytest.approx(expected["valid.loss", 2 * steps], rel=1e-4)


def test_the_members_send_the_targets_of_a_language_model(tmp_path):
    (tmp_path / "text.txt").write_bytes(Path("configs/data/moby_dick.txt").read_bytes()[:20_000].rsplit(b"\n", 1)[0])
    text = {
        "data": {"dataset": "./text.txt", "text": {"column": "text", "context": 16}, "batch": 64},
        "task": "language_model",
        "model": {"kind": "transformer", "width": 16, "layers": 1, "heads": 1},
        "train": {"epochs": 1, "virtual_shards": 2, "rows_version": 2},
    }
    with counted_fleet(tmp_path) as fleet:
        expected = on_one_worker(fleet, text)
        fleet.counted_worker("left"), fleet.counted_worker("right")
        assert fleet.finish(fleet.submit(text | {"resources": {"workers": 2}})) == expected


def command(folder, *arguments):
    done = subprocess.run([BONFIRE, *arguments, "--data", "results"], cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def write_spec(folder, spec):
    folder.mkdir(exist_ok=True)
    (folder / "s.yaml").write_text(json.dumps({"kind": "sweep", "version": 1, "name": "s", **spec}))


def test_sorted_rows_train_as_well_as_shuffled_ones(tmp_path):
    random, labels = np.random.default_rng(1), np.repeat(np.arange(100), 1_200)
    pixels = 128 + random.normal(0, 6, (100, 256))[labels] + random.normal(0, 25, (len(labels), 256))
    images = pa.FixedSizeListArray.from_arrays(pa.array(pixels.clip(0, 255).astype("u1").ravel()), 256)
    table = pa.table({"image": images, "y": [f"c{label}" for label in labels]})
    pq.write_table(table, tmp_path / "sorted.parquet")
    pq.write_table(table.take(random.permutation(len(labels))), tmp_path / "shuffled.parquet")

    def accuracy(name, shuffle, version):
        wanted = spec(1, f"./{name}.parquet", batch=128, rows_version=version) | {"optimizer": {"lr": 0.02}}
        wanted["data"] |= {"image": {"column": "image", "shape": [1, 16, 16]}, "shuffle": shuffle}
        write_spec(tmp_path, wanted)
        command(tmp_path, "run", "s.yaml")
        return json.loads(command(tmp_path, "trial", "show", "last/0", "-o", "json"))["value"]

    # Windows of a third and a half of the rows stand for data of gigabytes.
    shuffled, lanes, blocks = accuracy("shuffled", "auto", 1), accuracy("sorted", 8, 2), accuracy("sorted", 8, 1)
    print(f"accuracy: {shuffled:.3f} if shuffled; if sorted, {lanes:.3f}, and {blocks:.3f} in version 1")
    assert lanes > shuffled - 0.02 > blocks
