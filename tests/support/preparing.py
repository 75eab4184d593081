"""Data and specs whose rows several workers prepare."""

import random
import shutil

from support.byte_counts import write_images
from support.tiny_networks import picture
from support.waiting import wait_until

# With this many bytes in a second, a download outlasts the test.
SLOW = 4_000
TABLE = {
    "data": {"dataset": "rows", "label": "y", "batch": 512, "image": {"column": "image", "shape": [1, 32, 32]}},
    "task": "classification",
    "model": {"kind": "linear"},
    "train": {"epochs": 1},
}
PHOTOGRAPHS = {
    **TABLE,
    "data": {"dataset": "photos", "label": "label", "batch": 32, "image": {"column": "image", "size": 16}},
}


def add_table(fleet, rows=1000):
    """Returns the size of the prepared rows."""
    size = write_images(fleet.folder / "rows.parquet", rows, 32)
    fleet.run("dataset", "add", str(fleet.folder / "rows.parquet"))
    return size


def add_photographs(fleet, name, count, padding):
    """Each file has `padding` random bytes after its image, so that it is large and yet quickly decoded."""
    numbers = random.Random(count)
    for number in range(count):
        file = fleet.folder / name / ["cat", "dog"][number % 2] / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(picture(number % 30) + numbers.randbytes(padding))
    fleet.run("dataset", "add", str(fleet.folder / name))
    shutil.rmtree(fleet.folder / name)


def start_workers(fleet, *names, rate=None):
    workers = [fleet.counted_worker(name) for name in names]
    for worker in workers:
        worker.rate = rate
    wait_until(lambda: set(names) <= {one["worker"] for one in fleet.show("fleet", "status")["workers"]})
    return workers


def on_workers(spec, count):
    return {**spec, "resources": {"workers": count}, "train": {**spec["train"], "virtual_shards": 4}}


def wait_for(fleet, sweep, activity, is_far=lambda loading: True):
    """Until a trial of the sweep has this activity. Returns its entry."""

    def found():
        entries = fleet.show("sweep", "show", sweep).get("loading", [])
        return next((one for one in entries if one["activity"] == activity and is_far(one)), None)

    return wait_until(found, details=fleet.running.logs)
