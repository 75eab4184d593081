"""The manifests name each file by its digest, so equal manifests mean equal bytes."""

import json
import os
import subprocess
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
import pytest

SETTINGS = [
    ("classification", "linear", {"label": "label"}),
    ("classification", "trees", {"label": "label", "weight": "weight"}),
    ("classification", "mlp", {"label": "town", "missing": "drop", "split": {"test": 0.1}}),
    ("regression", "linear", {"label": "x0", "split": {"by": "group", "column": "count"}}),
    ("regression", "linear", {"label": "x0", "missing": "error"}),
]


def table(seed, rows, width, has_infinity):
    draw = np.random.default_rng(seed)
    columns = {f"x{n}": draw.standard_normal(rows) * 10.0 ** draw.integers(-6, 9) for n in range(width)}
    if has_infinity:
        columns["x2"][rows // 2] = columns["x1"][rows // 2 + 1] = np.inf
    columns |= {
        "repeated": draw.integers(0, 120_000, rows) / 4,
        "count": draw.integers(0, 500, rows),
        "zero": draw.choice([0.0, -0.0, 1.5], rows),
        "day": draw.integers(18_000, 20_000, rows).astype("datetime64[D]"),
        "gaps": pa.array(draw.random(rows), mask=draw.random(rows) < 0.2),
        "rare_gaps": pa.array(draw.random(rows), mask=draw.random(rows) < 1e-4),
        "town": pa.array(draw.choice(["Bonn", "BONN", "Köln", 'a,"b"'], rows), mask=draw.random(rows) < 0.01),
        "weight": draw.integers(0, 4, rows),
        "label": draw.integers(0, 3, rows),
    }
    return pa.table(columns)


@pytest.mark.parametrize("ending", ["csv", "parquet"])
@pytest.mark.parametrize(
    ("rows", "width", "has_infinity"),
    [(300, 1, False), (4_096, 9, False), (9_001, 1_100, False), (250_000, 70, False), (20_000, 9, True)],
)
def test_the_results_are_those_of_the_release(tmp_path, ending, rows, width, has_infinity):
    file = tmp_path / f"rows.{ending}"
    if ending == "csv":
        pyarrow.csv.write_csv(table(1, rows, width, has_infinity), file)
    else:
        pyarrow.parquet.write_table(table(2, rows, width, has_infinity), file, row_group_size=7_001)
    head = {"kind": "sweep", "version": 1, "name": "t"}
    specs = [
        json.dumps(head | {"task": task, "model": {"kind": kind}, "data": {"dataset": "rows", **data}})
        for task, kind, data in SETTINGS
    ]

    def results(version, threads):
        command = [Path(os.environ["BONFIRE_DIGESTS"], version), file, tmp_path / "out", *specs]
        return subprocess.check_output(command, env={"RAYON_NUM_THREADS": threads}, text=True).splitlines()

    released = results("released", "1")
    assert [line.startswith("error") for line in released[1:]] == [False] * 4 + [True] or has_infinity
    assert released[1].startswith("error") == has_infinity
    assert results("today", "1") == released
    assert results("today", "8") == released
