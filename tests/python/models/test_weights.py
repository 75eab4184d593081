"""Sample weights, with scikit-learn and LightGBM as judges."""

import json

import lightgbm
import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.metrics import precision_recall_curve

from judges import boosting, outside
from judges.kinds import Case
from support.fleet import fleet


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("weights") / "data", "--workers", "2", "--slots", "1") as running:
        yield running


def predict(case, trial, file):
    case.text("predict", trial, file, "predicted.csv")
    return outside.read_predictions(case.folder / "predicted.csv")


@pytest.mark.parametrize(
    ("kind", "task", "seed", "unit"),
    [
        ("trees", "classification", 0, 1e-9),
        ("trees", "regression", 1, 1e16),
        ("mlp", "classification", 4, 1),
        ("cnn", "regression", 3, 1e3),
        ("pretrained", "classification", 2, 1),
    ],
)
def test_metrics_are_those_of_scikit_learn(server, tmp_path, kind, task, seed, unit):
    case, rng = Case(kind, task, seed, tmp_path, server), np.random.default_rng(seed)
    training, new = (
        rows.assign(w=unit * rng.lognormal(size=len(rows))) for rows in (case.rows.training, case.rows.new)
    )
    new.loc[::7, "w"] = 0
    file = case.write("weighted", new)
    case.spec["data"] |= {"dataset": case.write("rows", training), "valid": file, "weight": "w"}
    best = case.run()["best"]
    predicted = predict(case, best["trial"], case.new)
    case.text("checkpoint", "export", best["trial"], "model.safetensors", "--best")
    if task == "regression":
        std = json.loads((tmp_path / "model.json").read_text())["output"]["value"]["std"]
        expected = outside.regression_figures(new["label"], predicted, std, new["w"])
    else:
        expected = outside.classification_figures(new["label"], predicted, case.rows.positive, new["w"])[0]
    evaluation = case.json("evaluate", best["trial"], file)
    assert evaluation["metrics"] == pytest.approx(expected, rel=1e-4, abs=1e-7)
    assert best["value"] == pytest.approx(expected["rmse" if task == "regression" else "accuracy"], rel=1e-4)
    assert any("use the sample weights" in note for note in evaluation["notes"])
    assert any("count equally" in note for note in case.json("evaluate", best["trial"], case.new)["notes"])


def test_the_best_threshold_is_that_of_the_weighted_rows(server, tmp_path):
    case, rows = Case("linear", "classification", 0, tmp_path, server), two_populations("classification")
    file = case.write("valid", rows[500:])
    case.spec["data"] = {"dataset": case.write("rows", rows[:500]), "valid": file, "label": "label", "weight": "w"}
    trial = case.run()["best"]["trial"]
    scores = predict(case, trial, file).iloc[:, -1]
    precision, recall, _ = precision_recall_curve(rows["label"][500:], scores, sample_weight=rows["w"][500:])
    found = case.json("evaluate", trial, file, "--threshold", "best-f1")["metrics"]["f1"]
    assert found == pytest.approx((2 * precision * recall / (precision + recall + 1e-12)).max())


def two_populations(task):
    """The heavy rows have another slope than the light ones, which are more."""
    rng = np.random.default_rng(0)
    x, is_heavy = rng.standard_normal(1_000), rng.random(1_000) < 0.2
    signal = np.where(is_heavy, 2 * x + 1, -x) + rng.standard_normal(1_000)
    label = signal if task == "regression" else (signal > 0).astype(int)
    return pd.DataFrame({"x": x, "w": np.where(is_heavy, 300, 10), "label": label})


def trained(case, rows, task, kind, **settings):
    case.spec = {key: case.spec[key] for key in ("kind", "version", "name")} | {"task": task, "model": {"kind": kind}}
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label", "weight": "w", "split": {"by": "none"}}
    trial = case.run(train__evaluate="never", **settings)["best"]["trial"]
    return predict(case, trial, case.write("new", rows[["x"]])).iloc[:, -1].to_numpy()


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_a_linear_model_is_that_of_scikit_learn(server, tmp_path, task):
    case, rows = Case("linear", task, 0, tmp_path, server), two_populations(task)
    settings = {"optimizer__kind": "sgd", "optimizer__lr": 0.1, "optimizer__weight_decay": 0, "data__batch": 1_000}
    settings |= {"optimizer__momentum": 0.8, "train__epochs": 80, "train__virtual_shards": 4}
    found = trained(case, rows, task, "linear", **settings)
    x, y, w = rows[["x"]], rows["label"], rows["w"]
    if task == "regression":
        expected = LinearRegression().fit(x, y, w).predict(x)
    else:
        expected = LogisticRegression(C=1e9, tol=1e-8).fit(x, y, w).predict_proba(x)[:, 1]
    assert found == pytest.approx(expected, abs=5e-3)
    assert (trained(case, rows, task, "linear", resources__workers=2, **settings) == found).all()


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_trees_are_those_of_lightgbm(server, tmp_path, task):
    case, rows = Case("trees", task, 0, tmp_path, server), two_populations(task)
    rows["x"] = (2 * rows["x"]).round().clip(-3, 3)
    found = trained(case, rows, task, "trees", train__epochs=10)
    settings = boosting.SETTINGS | {"objective": "regression" if task == "regression" else "binary"}
    weighted = lightgbm.Dataset(rows[["x"]], rows["label"], weight=rows["w"] / rows["w"].mean())
    assert found == pytest.approx(lightgbm.train(settings, weighted, 10).predict(rows[["x"]]), abs=2e-3)


def test_rows_without_weight_change_nothing(server, tmp_path):
    case, rows = Case("mlp", "regression", 0, tmp_path, server), two_populations("regression")
    more = pd.concat([rows, pd.DataFrame({"x": [1e6, 5], "w": [0, np.nan], "label": [-1e6, 5]})])
    found = trained(case, more, "regression", "mlp", train__epochs=2, data__missing="drop")
    assert (found[: len(rows)] == trained(case, rows, "regression", "mlp", train__epochs=2)).all()


@pytest.mark.parametrize(("weight", "text"), [(-1, "-1.0 is not a sample weight"), (np.nan, "is empty in row 4")])
def test_wrong_weights_are_refused(server, tmp_path, weight, text):
    case = Case("trees", "regression", 0, tmp_path, server)
    rows = two_populations("regression").astype({"w": float})
    rows.loc[3, "w"] = weight
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label", "weight": "w"}
    done = case.attempt(*case.run_command())
    assert done.returncode == 2 and "data.weight" in done.stderr and text in done.stderr, done.stderr
