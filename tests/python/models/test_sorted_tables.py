"""`init` writes the same spec for a table, whatever the order of its rows."""

import re

import numpy as np
import pandas as pd
import pytest

from model_folder import Folder

pytestmark = pytest.mark.slow


def sorted_table(count, padding=0):
    """Its first rows have one class, one shop and no discount."""
    rng = np.random.default_rng(0)
    row = np.arange(count)
    columns = {"line": row, "shop": [f"s{shop}" for shop in row * 5 // count]}
    columns |= {"discount": np.where(row < count // 2, np.nan, rng.random(count).round(2))}
    if padding:
        columns["blob"] = [rng.bytes(padding // 2).hex() for _ in row]
    return pd.DataFrame(columns | {"fraud": (row >= 0.98 * count) * 1})


def settings(here, name):
    here.run("init", name)
    file = here.path / "t.yaml"
    text = file.read_text()
    file.unlink()
    return re.sub(r" *#.*", "", text)


@pytest.mark.parametrize(
    ("name", "count", "padding"),
    [("t.csv", 9_000, 0), ("t.jsonl", 25_000, 0), ("t.csv", 45_000, 400), ("t.parquet", 90_000, 400)],
    ids=["whole", "sampled", "in-places", "row-groups"],
)
def test_the_order_of_rows_does_not_matter(tmp_path, name, count, padding):
    here, rows, file = Folder(tmp_path), sorted_table(count, padding), tmp_path / name
    found = []
    for order in [rows, rows.sample(frac=1, random_state=0)]:
        if name.endswith("csv"):
            order.to_csv(file, index=False)
        elif name.endswith("jsonl"):
            order.to_json(file, orient="records", lines=True)
        else:
            order.to_parquet(file, index=False, row_group_size=400)
        assert (file.stat().st_size > 16 << 20) == bool(padding)
        found.append(settings(here, name))
    assert found[0] == found[1]
    for expected in ["label: fraud", "task: classification", "metric: valid.average_precision", "- line"]:
        assert expected in found[0]
