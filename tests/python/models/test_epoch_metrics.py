"""An epoch's training metrics cover all its rows, however often steps are logged."""

import json
import os
import signal

import numpy as np
import pandas as pd
import pytest

from continued import FROZEN, Project, rows
from support.hold import Hold
from support.members import executors, workers
from support.paths import ROOT
from support.waiting import wait_until

# With 24 rows in a batch, an epoch has nine steps. The last one has 11 rows.
ROWS = 203
CLASS_WEIGHTS = {"a": 1, "b": 8, "c": 0.25}
LOCAL_UPDATES = "train.strategy={kind: local_updates, inner_steps: 2, codec: int8}"
# Training then computes the same outputs as a prediction.
UNCHANGING = [*FROZEN, "--set=model.dropout=0"]


def project(tmp_path, **more):
    """All rows of rows.csv are for training."""
    here = Project(tmp_path / "here", data={"valid": "./valid.csv", **more.pop("data", {})}, **more)
    weights = np.random.default_rng(1).uniform(0.1, 3, ROWS).round(2)
    rows(ROWS).assign(weight=weights).to_csv(here.path / "rows.csv", index=False)
    rows(30, seed=1).assign(weight=1).to_csv(here.path / "valid.csv", index=False)
    return here


def of_epochs(fleet):
    """The training metrics of the last sweep's trial at the ends of its epochs, by key and epoch."""
    points = fleet.json("trial", "metrics", "last/0")
    ends = [point for point in points if point["epoch"] % 1 == 0 and point["key"].startswith("train.")]
    return {(point["key"], point["epoch"]): point["value"] for point in ends}


def options(*settings):
    return [f"--set={setting}" for setting in settings]


@pytest.mark.parametrize(
    "settings",
    [
        ["train.virtual_shards=1"],
        ["train.virtual_shards=3", "train.log_every=4"],
        ["train.virtual_shards=4", "resources.workers=2"],
        ["train.virtual_shards=2", "resources.workers=2", LOCAL_UPDATES],
    ],
)
def test_the_metrics_of_a_classifier_that_does_not_change_are_those_of_numpy(tmp_path, settings):
    loss = {"class_weights": CLASS_WEIGHTS, "label_smoothing": 0.1}
    here = project(tmp_path, loss=loss, data={"weight": "weight"})
    here.run("run", "s.yaml", "--slots=2", *UNCHANGING, *options(*settings))

    table = pd.read_csv(here.path / "rows.csv")
    predictions = pd.DataFrame(here.json("predict", "last", "rows.csv")["predictions"])
    log_p = np.log(predictions[[f"probability.{name}" for name in CLASS_WEIGHTS]].to_numpy())
    labels = table.label.map(list(CLASS_WEIGHTS).index).to_numpy()
    of_classes = np.array(list(CLASS_WEIGHTS.values()))
    of_rows = table.weight / table.weight.mean()
    losses = -0.9 * of_classes[labels] * log_p[range(ROWS), labels] - 0.1 / 3 * log_p @ of_classes

    found = of_epochs(here)
    assert found["train.loss", 1] == pytest.approx(of_rows @ losses / of_classes[labels].sum(), rel=1e-4)
    assert found["train.accuracy", 1] == pytest.approx(np.average(log_p.argmax(1) == labels, weights=of_rows))


def test_the_errors_of_a_regression_that_does_not_change_are_those_of_numpy(tmp_path):
    here = project(tmp_path, task="regression", data={"label": "x0"})
    here.run("run", "s.yaml", *UNCHANGING)

    targets = pd.read_csv(here.path / "rows.csv").x0
    errors = pd.DataFrame(here.json("predict", "last", "rows.csv")["predictions"]).prediction - targets
    found = of_epochs(here)
    assert found["train.mae", 1] == pytest.approx(errors.abs().mean(), rel=1e-4)
    assert found["train.rmse", 1] == pytest.approx((errors**2).mean() ** 0.5, rel=1e-4)
    assert found["train.loss", 1] == pytest.approx((errors**2).mean() / targets.var(ddof=0), rel=1e-4)


@pytest.mark.parametrize("kind", ["folds", "language model"])
def test_logging_changes_no_metric_of_an_epoch(tmp_path, kind):
    here = project(tmp_path)
    if kind == "folds":
        here.write(data={"split": {"folds": 3}})
    else:
        (here.path / "text.txt").write_text((ROOT / "configs/data/moby_dick.txt").read_text()[:3_000])
        data = {"dataset": "./text.txt", "text": {"column": "text", "context": 16}}
        model = {"kind": "transformer", "layers": 1, "heads": 1, "width": 8}
        spec = {"kind": "sweep", "version": 1, "name": "s", "task": "language_model"}
        (here.path / "s.yaml").write_text(json.dumps(spec | {"data": data | {"batch": 24}, "model": model}))

    found = []
    for every in [1, 1_000]:
        here.run("run", "s.yaml", *options("train.epochs=2", f"train.log_every={every}"))
        found.append(of_epochs(here))
    assert len(found[0]) >= 4 and found[1] == pytest.approx(found[0], rel=1e-6)
    if kind == "language model":
        assert np.log(found[1]["train.perplexity", 2]) == pytest.approx(found[1]["train.loss", 2])


def test_restarts_and_lost_workers_change_no_metric_of_an_epoch(tmp_path, monkeypatch):
    train = {"epochs": 2, "virtual_shards": 4, "log_every": 1_000}
    here = project(tmp_path)
    # Without validation rows, the objective is train.loss.
    here.write(data={"split": {"by": "none"}}, train=train, loss={"class_weights": CLASS_WEIGHTS})
    spec = here.path / "s.yaml"
    hold = Hold(tmp_path)
    monkeypatch.setenv("BONFIRE_HOLD", str(tmp_path))

    with workers(tmp_path / "fleet", 2) as running:

        def outcome():
            running.run("sweep", "watch", "last")
            file = tmp_path / "weights.safetensors"
            file.unlink(missing_ok=True)
            running.run("checkpoint", "export", "last/0@18", file)
            return of_epochs(running), file.read_bytes()

        def check():
            metrics, weights = outcome()
            assert metrics == pytest.approx(expected_metrics, rel=1e-6) and weights == expected_weights
            assert running.json("trial", "show", "last/0")["value"] == metrics["train.loss", 2]
            assert "cover only" not in running.run("trial", "logs", "last/0")

        running.run("sweep", "submit", spec, "--set=train.log_every=1")
        expected_metrics, expected_weights = outcome()

        hold.at(13)
        running.run("sweep", "submit", spec)
        wait_until(hold.is_reached)
        running.run("sweep", "pause", "last")
        wait_until(lambda: 13 in [one["step"] for one in running.json("trial", "show", "last/0")["checkpoints"]])
        hold.release()
        running.run("sweep", "resume", "last")
        check()
        assert "from step 13" in running.run("trial", "logs", "last/0")

        # Each worker in turn is lost within an epoch, and gets the totals from the other one.
        hold.at(4)
        running.run("sweep", "submit", spec, "--set=resources.workers={min: 1, max: 2}")
        for number, step in enumerate([4, 13]):
            hold.at(step)
            held = tmp_path / f"held-{step}"
            wait_until(lambda held=held: held.exists() and len(set(held.read_text().split())) >= 2)
            os.kill(executors(running)[0], signal.SIGKILL)
            wait_until(lambda n=number: running.run("trial", "logs", "last/0").count("continues from step") > n)
        hold.release()
        check()
