"""Trees on columns with many small categories, and trials that share their bins."""

import json
import re
import subprocess

import numpy as np
import pandas as pd
import pytest

from judges import boosting
from judges.kinds import Case
from support.coordinators import coordinators
from support.fleet import fleet
from support.paths import BONFIRE, RELEASED
from support.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("bins") / "data", "--workers", "1", "--slots", "1") as running:
        yield running


@pytest.fixture
def case(server, tmp_path):
    case = Case("trees", "regression", 0, tmp_path, server)
    case.spec["model"] = {"kind": "trees"}
    return case


def products(count, rows_each, effect):
    """The label has noise with a standard deviation of 1. The products differ by `effect`."""
    rng = np.random.default_rng(count)
    product = np.arange(count * rows_each) % count
    size, extra = rng.integers(1, 6, len(product)), rng.normal(0, effect, count)
    label = 40 * size + extra[product] + rng.standard_normal(len(product))
    return pd.DataFrame({"product": boosting.names(product), "size": size, "label": label})


def error(case, rows, training_rows, **settings):
    """The RMSE on the rows after the training rows."""
    case.spec["data"] = {"dataset": case.write("rows", rows[:training_rows]), "label": "label", "split": {"by": "none"}}
    trial = case.run(train__evaluate="never", **settings)["best"]["trial"]
    case.text("predict", trial, case.write("new", rows[training_rows:]), "predicted.csv")
    predicted = pd.read_csv(case.folder / "predicted.csv").prediction.to_numpy()
    return np.sqrt(np.mean((predicted - rows.label[training_rows:].to_numpy()) ** 2))


def test_many_small_categories_are_learned_as_well_as_sixteen(case):
    few, *many = (
        error(case, products(count, 30, effect=10), 7 * count, model__depth=2, train__epochs=400)
        for count in (16, 17, 300)
    )
    # Without the products, it would be 10.
    assert max(many) <= min(few, 2)


@pytest.mark.parametrize("count", [17, 600])
def test_small_categories_without_an_effect_do_no_harm(case, count):
    rows = products(count, 5 + 6_000 // count, effect=0)
    # Trees that learn the mean of five rows for each product have 1.1.
    assert error(case, rows, 5 * count, train__epochs=100) < 1.06 * np.std(rows.label - 40 * rows["size"])


def test_trials_share_only_bins_that_they_would_make_themselves(case):
    rows = products(40, 12, effect=10)
    rows["weight"] = np.where(np.arange(len(rows)) % 5 == 0, np.nan, rows.label % 7)
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label"}
    case.spec["train"] = {"epochs": 20}
    case.spec["model"] |= {"depth": 6, "learning_rate": 0.5, "row_share": 0.8}

    def weights(trial):
        name = trial.replace("/", "-") + ".safetensors"
        case.text("checkpoint", "export", trial, name)
        return (case.folder / name).read_bytes()

    def sortings(trial):
        return case.text("trial", "logs", trial).count("into bins")

    def train(**settings):
        trial = case.run(**settings)["best"]["trial"]
        return sortings(trial), weights(trial)

    first = train()
    grid = {"sampler": {"kind": "grid"}, "parameters": {"model.depth": {"values": [2, 6]}}}
    sweep = case.run(search=grid, train__epochs=14)
    assert [sortings(trial["trial"]) for trial in sweep["trials"]] == [0, 0]
    # A trial that continues from a checkpoint gets its scores from the bins.
    (deep,) = (trial["trial"] for trial in sweep["trials"] if trial["parameters"]["model.depth"] == 6)
    case.text("trial", "resume", deep, "--epochs", "20")
    case.text("sweep", "watch", sweep["sweep"])
    assert (first[0], sortings(deep), weights(deep)) == (1, 0, first[1])

    for other in {"train__small_categories": False}, {"data__missing": "mean"}:
        count, trees = train(**other)
        assert count == 1 and trees != first[1], other
        # The first bins were freed meanwhile.
        assert train() == first, other


@pytest.mark.parametrize("older", ["worker", "coordinator"])
@pytest.mark.released(commit="84c50d59")
def test_a_spec_runs_on_a_fleet_with_released_parts(tmp_path, monkeypatch, older):
    products(40, 12, effect=10).to_csv(tmp_path / "rows.csv", index=False)
    spec = {"kind": "sweep", "version": 1, "name": "a", "task": "regression", "model": {"kind": "trees"}}
    spec |= {"data": {"dataset": "rows.csv", "label": "label"}, "train": {"epochs": 3}}
    (tmp_path / "a.yaml").write_text(json.dumps(spec))
    with monkeypatch.context() as patched:
        if older == "coordinator":
            patched.setattr("support.coordinators.Coordinators.binary", RELEASED)
        with coordinators(tmp_path, count=1) as one:
            patched.setattr("support.coordinators.Coordinators.binary", RELEASED)
            one.worker("old")
            patched.undo()

            def states():
                return [worker["state"] for worker in json.loads(one.run("fleet", "status", "-o", "json"))["workers"]]

            wait_until(lambda: states() == ["ready"])
            run = one.command("run", str(tmp_path / "a.yaml"))
            done = subprocess.run(run, capture_output=True, text=True, timeout=120)
            assert done.returncode == 0, done.stderr
            assert re.search(f"{older}.* is an older version of bonfire, so trees learn little", done.stderr)
            if older == "coordinator":
                done = subprocess.run([*run, "--set=train.small_categories=true"], capture_output=True, text=True)
                assert done.returncode == 2 and "would ignore train.small_categories" in done.stderr


@pytest.mark.parametrize("asks_release", [False, pytest.param(True, marks=pytest.mark.released(commit="any"))])
def test_the_export_has_no_setting_that_a_released_server_would_refuse(tmp_path, asks_release):
    products(17, 9, 10).to_csv(tmp_path / "rows.csv", index=False)
    spec = {"kind": "sweep", "version": 1, "name": "a", "task": "regression", "model": {"kind": "trees"}}
    spec |= {"data": {"dataset": "rows.csv", "label": "label"}, "train": {"epochs": 3}}
    (tmp_path / "a.yaml").write_text(json.dumps(spec))

    def run(*arguments, binary=BONFIRE):
        return subprocess.check_output([binary, *arguments], cwd=tmp_path)

    run("run", "a.yaml")
    assert json.loads(run("trial", "show", "best", "-o", "json"))["spec"]["train"]["small_categories"]
    run("checkpoint", "export", "best", "a.safetensors")
    assert "small_categories" not in (tmp_path / "a.json").read_text()
    assert "offsets" not in (tmp_path / "a.json").read_text()
    if asks_release:
        run("predict", "a.safetensors", "rows.csv", "new.csv")
        run("predict", "a.safetensors", "rows.csv", "old.csv", binary=RELEASED)
        assert (tmp_path / "old.csv").read_text() == (tmp_path / "new.csv").read_text()
