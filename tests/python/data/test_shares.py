"""The workers of a built-in model download only their share of the rows, and get the weights of a single worker."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from support.byte_counts import counted_fleet, write_images

pytestmark = pytest.mark.slow

SIDE = 32


def spec(workers, epochs=1):
    image = {"column": "image", "shape": [1, SIDE, SIDE]}
    return {
        "data": {"dataset": "rows", "label": "y", "image": image, "batch": 261},
        "task": "classification",
        "model": {"kind": "linear"},
        "train": {"epochs": epochs, "virtual_shards": 4},
        "resources": {"workers": workers},
    }


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    """`size` is that of the prepared rows, and `expected` the outcome of two epochs on one worker."""
    with counted_fleet(tmp_path_factory.mktemp("shares")) as fleet:
        fleet.size = write_images(fleet.folder / "rows.parquet", 10_400, SIDE)
        fleet.run("dataset", "add", str(fleet.folder / "rows.parquet"))
        alone = fleet.counted_worker("alone")
        fleet.expected = fleet.finish(fleet.submit(spec(1, epochs=2)))
        alone.stop()
        yield fleet


def test_four_workers_download_a_quarter_each_and_keep_it_if_they_have_room(fleet):
    workers = [fleet.counted_worker(f"large-{number}") for number in range(3)]
    workers.append(fleet.counted_worker("small", cache=fleet.size // 10))

    def shares(spec):
        before = [worker.downloaded for worker in workers]
        outcome = fleet.finish(fleet.submit(spec))
        return outcome, [(worker.downloaded - old) / fleet.size for worker, old in zip(workers, before, strict=True)]

    _, first = shares(spec(4))
    assert all(0.2 < share <= 0.3 for share in first), (first, fleet.run("trial", "logs", "last/0"))
    outcome, second = shares(spec(4, epochs=2))
    assert outcome == fleet.expected
    # The workers may have other ranks now. Those with room never download a chunk twice.
    assert all(share <= 0.5 for share in second[:3]) and 0.4 < second[3] <= 0.6, second
    for worker in workers:
        worker.stop()


def test_categories_take_four_bytes_and_give_the_same_weights(fleet):
    random, rows = np.random.default_rng(1), 1_500
    columns = {name: [f"{name}{i}" for i in random.integers(0, 100, rows)] for name in ["shop", "town"]}
    numbers = {"price": random.random(rows), "w": 1 + random.random(rows), "y": random.random(rows)}
    pq.write_table(pa.table(columns | numbers), fleet.folder / "sales.parquet")
    workers, outcomes, uploaded = [fleet.counted_worker(f"table-{number}") for number in range(2)], [], []
    for version in [1, 2]:
        before = sum(worker.uploaded for worker in workers)
        table = {"data": {"dataset": "./sales.parquet", "label": "y", "weight": "w"}, "task": "regression"}
        train = {"epochs": 1, "rows_version": version}
        outcomes.append(fleet.finish(fleet.submit(spec(2) | table | {"train": train})))
        uploaded.append(sum(worker.uploaded for worker in workers) - before)
    assert outcomes[0] == outcomes[1]
    assert uploaded[0] > rows * 4 * 200 > 5 * uploaded[1], uploaded
