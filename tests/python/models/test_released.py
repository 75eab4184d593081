"""The model in tests/released predicts what the version that wrote it predicted."""

import csv
import subprocess

import pytest

from support.paths import BONFIRE, ROOT

ROWS = [
    "length,width,colour,species",
    "1.27,0.35,white,setosa",
    "4.86,1.46,blue,versicolor",
    "6.06,2.13,blue,virginica",
]
PROBABILITIES = [[1.0, 0.0, 0.0], [0.001, 0.779, 0.22], [0.0, 0.045, 0.955]]


def test_a_released_model_predicts_as_before(tmp_path):
    (tmp_path / "rows.csv").write_text("\n".join(ROWS))
    command = [BONFIRE, "predict", ROOT / "tests/released/model", "rows.csv", "predicted.csv"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    for row, expected in zip(
        csv.DictReader((tmp_path / "predicted.csv").read_text().splitlines()), PROBABILITIES, strict=True
    ):
        found = [float(row[f"probability.{name}"]) for name in ("setosa", "versicolor", "virginica")]
        assert found == pytest.approx(expected, abs=0.0005)
