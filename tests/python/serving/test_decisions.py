"""Predictions keep their IDs, follow a threshold wherever a model is used, and evaluations name training rows."""

import json
import subprocess

import numpy as np
import pandas as pd
import pytest

from support.fleet import fleet
from support.paths import BONFIRE
from support.servers import ask, served

SPEC = """
kind: sweep
version: 1
name: churn
data: { dataset: ./rows.csv, label: state, drop: [id], skip: 2 }
task: classification
model: { kind: linear }
optimizer: { lr: 0.05 }
train: { epochs: 3 }
"""


def customers(seed, rows):
    rng = np.random.default_rng(seed)
    days = rng.standard_normal(rows).round(6)
    state = np.where(days + rng.standard_normal(rows) > 2, "left", "stayed")
    return pd.DataFrame({"id": [f"{i:06}" for i in range(rows)], "days": days, "state": state})


NEW = customers(1, 5_000)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("decisions")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        (folder / "rows.csv").write_text("a,b,c\nd,e,f\n" + customers(0, 1_000).to_csv(index=False))
        NEW.to_csv(folder / "new.csv", index=False)
        (folder / "spec.yaml").write_text(SPEC)
        running.run("run", str(folder / "spec.yaml"), "--quiet")
        yield running


def command(server, verb, model, *arguments):
    """The document of a command whose first arguments are files in the folder."""
    files = [str(server.folder / word) if word.endswith((".csv", ".parquet")) else word for word in arguments]
    return json.loads(server.run(verb, model, *files, "-o", "json"))


def test_kept_columns_are_copied_as_they_are(server):
    command(server, "predict", "best", "new.csv", "out.csv", "--keep", "id,state")
    found = pd.read_csv(server.folder / "out.csv", dtype={"id": str})
    assert list(found.columns) == ["id", "state", "prediction", "probability.left", "probability.stayed"]
    assert found["id"].tolist() == NEW["id"].tolist()
    # The second block of rows has no ID at all.
    ids = pd.array([2**60 + i if i < 4_096 else None for i in range(len(NEW))], dtype="Int64")
    NEW.assign(id=ids).to_parquet(server.folder / "new.parquet")
    command(server, "predict", "best", "new.parquet", "out.parquet", "--keep", "id")
    assert pd.read_parquet(server.folder / "out.parquet", dtype_backend="numpy_nullable")["id"].array.equals(ids)
    arguments = [BONFIRE, "predict", "best", "new.csv", "none.csv", "--keep", "name", "--data", "data"]
    done = subprocess.run(arguments, cwd=server.folder, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and "there is no column name to keep" in done.stderr
    assert not (server.folder / "none.csv").exists()


def test_a_registered_threshold_applies_everywhere(server):
    threshold = command(server, "predict", "best", "new.csv", "out.csv", "--threshold", "best-f1")["threshold"]
    assert threshold["class"] == "left" and 0.05 < threshold["probability"] < 0.5
    found = pd.read_csv(server.folder / "out.csv")
    named = found["prediction"] == "left"
    assert named.equals(found["probability.left"] >= threshold["probability"])
    server.run("model", "register", "best", "churn", "--threshold", "best-f1")
    evaluation = command(server, "evaluate", "churn", "new.csv")
    assert evaluation["metrics"]["accuracy"] == pytest.approx((found["prediction"] == NEW["state"]).mean())
    assert evaluation["metrics"]["macro_f1"] > command(server, "evaluate", "best", "new.csv")["metrics"]["macro_f1"]
    with served(server, "churn") as address:
        answer = ask(address, NEW[["days"]][:500].to_dict("records"))
    assert [row["class"] for row in answer["predictions"]] == found["prediction"][:500].tolist()


def test_training_rows_are_named(server):
    assert command(server, "evaluate", "best", "new.csv")["notes"] == []
    (note,) = command(server, "evaluate", "best", "rows.csv")["notes"]
    assert note.startswith("the model was trained on 800 of these 1000 rows or on equal ones")
    exported = str(server.folder / "model.safetensors")
    server.run("checkpoint", "export", "best", exported, "--best")
    (note,) = command(server, "evaluate", exported, "rows.csv")["notes"]
    assert note.startswith("the model was trained on this file")
