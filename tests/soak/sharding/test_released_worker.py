"""A released worker keeps the manifest of prepared rows until it ends. After `gc`, it would train on its cached copy,
and the fleet would lack the preprocessing of the models."""

import pytest

from support.byte_counts import counted_fleet
from support.paths import RELEASED


@pytest.fixture
def fleet(tmp_path):
    with counted_fleet(tmp_path) as running:
        yield running


@pytest.mark.released(commit="84c50d59")
def test_gc_keeps_prepared_rows_for_a_released_worker(fleet):
    (fleet.folder / "rows.csv").write_text("a,y\n" + "".join(f"{n / 7},{n % 13}.5\n" for n in range(500)))
    fleet.run("dataset", "add", str(fleet.folder / "rows.csv"))
    fleet.counted_worker("old", binary=RELEASED)
    spec = {"task": "regression", "data": {"dataset": "rows", "label": "y"}, "model": {"kind": "linear"}}
    first = fleet.submit(spec)
    fleet.finish(first)
    fleet.run("sweep", "delete", first)
    removed = fleet.show("gc")
    assert (removed["prepared_bytes"], removed["older_worker"]) == (0, "old")
    second = fleet.submit(spec)
    fleet.finish(second)
    fleet.run("model", "register", f"{second}/0", "model")
    fleet.run("predict", "model", str(fleet.folder / "rows.csv"), str(fleet.folder / "predicted.csv"))
