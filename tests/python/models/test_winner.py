"""All outputs name the same winner, its validation is honest, and its weights keep their meaning."""

import json
import os
import random
import shutil

import numpy as np
import pandas as pd
import pytest

from continued import Project, rows

SEEDS = range(int(os.environ.get("BONFIRE_WINNER_SEEDS", "4")))


@pytest.fixture
def here(tmp_path):
    return Project(tmp_path / "here")


def noise(count, columns=30):
    rng = np.random.default_rng(1)
    table = pd.DataFrame(rng.normal(size=(count, columns)).round(3)).add_prefix("x")
    return table.assign(label=rng.choice(["x", "y"], count))


def value_of_best(project):
    return project.json("sweep", "show", "last")["best"]["value"]


class History:
    """A search with a validation file, and what a team then does to it."""

    def __init__(self, project, seed):
        self.project, self.draw = project, random.Random(seed)
        rows(60, seed=1).to_csv(project.path / "valid.csv", index=False)
        parameters = {"optimizer.lr": {"values": [0.004, 0.3]}, "model.hidden": {"values": [[4], [32]]}}
        search = {"objective": {"metric": "valid.loss"}, "sampler": {"kind": "grid"}, "parameters": parameters}
        self.has_requirement = seed % 2 == 1
        if self.has_requirement:
            search["require"] = ["metrics.model.parameters <= 100"]
        project.write(search=search, data={"valid": "./valid.csv"})
        if seed % 4 < 2:
            project.run("run", "s.yaml")
        else:
            project.kill_at(6, ["run", "s.yaml"], lambda: True)
            project.run("run", "s.yaml", "--resume")
        self.name = project.json("sweep", "show", "last")["sweep"]

    def shown(self):
        return self.project.json("sweep", "show", self.name)

    def any_trial(self):
        trial = self.draw.choice([one for one in self.shown()["trials"] if "place" in one])
        return trial["trial"], f"--epochs={trial['epochs'] + self.draw.randint(1, 6)}"

    def fork(self):
        self.project.run("trial", "fork", *self.any_trial(), f"--set=optimizer.lr={self.draw.choice([0.002, 0.05])}")

    def train_longer(self):
        self.project.run("trial", "resume", *self.any_trial())

    def confirm(self):
        self.project.run("sweep", "edit", self.name, "--set=search.confirm.seeds=2")
        self.project.run("sweep", "resume", self.name)

    def check(self):
        project, sweep = self.project, self.shown()
        best = sweep["best"]
        [first] = [one for one in sweep["trials"] if one.get("place") == 1]
        assert (first["trial"], first["best_checkpoint"]) == (best["trial"], best["checkpoint"])
        assert first.get("confirmed", {"mean": first["value"]})["mean"] == best["value"]
        assert not self.has_requirement or first["parameters"]["model.hidden"] == [4]
        assert project.show("best")["as_best"]["checkpoint"] == best["checkpoint"]
        assert project.json("sweep", "list")[0]["best"]["trial"] == best["trial"]
        lines = [line.split() for line in project.run("sweep", "top", self.name).splitlines()]
        assert next(line[1] for line in lines if line[:1] == ["1"]) == best["trial"]
        project.run("sweep", "export", self.name, "trials.csv")
        assert pd.read_csv(project.path / "trials.csv").sort_values("place")["trial"].iloc[0] == best["trial"]

        project.exported("best")
        description = project.description()
        assert (description["checkpoint"], description["value"]) == (best["checkpoint"], first["value"])
        for model in ["model.safetensors", "best"]:
            loss = project.json("evaluate", model, "valid.csv")["metrics"]["loss"]
            assert loss == pytest.approx(description["value"], rel=1e-4)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_after_any_history_all_outputs_name_the_same_winner(here, seed):
    history = History(here, seed)
    history.check()
    for act in history.draw.sample([history.fork, history.train_longer, history.confirm], 3):
        act()
        history.check()

    def accuracy(model):
        return here.json("evaluate", model, "valid.csv")["metrics"]["accuracy"]

    before = accuracy("best")
    here.run("trial", "refit", "best")
    assert accuracy("best") > before - 0.1


@pytest.mark.slow
def test_repeats_have_the_stages_of_their_trial_and_their_own_seeds(here):
    parameters = {"train.seed": {"values": [1, 2]}}
    here.write(search={"objective": {"metric": "valid.loss"}, "sampler": {"kind": "grid"}, "parameters": parameters})
    here.run("run", "s.yaml")
    here.run("trial", "resume", "last/0", "--epochs=9")
    here.run("sweep", "edit", "last", "--set=search.confirm.seeds=3")
    here.run("sweep", "resume", "last")
    repeats = [one for one in here.json("sweep", "show", "last")["trials"] if one.get("repeats", "").endswith("/0")]
    assert len({one["value"] for one in repeats}) == len(repeats) >= 2
    assert {one["epochs"] for one in repeats} == {9}


def test_a_refit_goes_through_the_stages_of_a_fork(here):
    here.run("run", "s.yaml", "--set=search.objective.metric=valid.loss")
    here.run("trial", "fork", "last/0", "--epochs=8", "--set=optimizer.lr=0.0005")
    here.run("trial", "refit", "last/1@32")
    stages = here.show("last")["stages"]
    assert [(one["from_step"], one["parameters"]) for one in stages] == [(0, {}), (20, {"optimizer.lr": 0.0005})]
    assert here.show("last")["best_checkpoint"].endswith("@40")


def test_a_single_training_can_have_a_patience(here):
    scheduler = {"kind": "plateau", "patience": 3, "delta": 5}
    here.write(search={"objective": {"metric": "valid.loss"}, "scheduler": scheduler}, train={"epochs": 200})
    here.run("run", "s.yaml")
    assert here.show("last/0")["epochs"] < 200


def test_copies_of_a_row_stay_together(here):
    pd.concat([noise(400, 5)] * 4).sample(frac=1, random_state=0).to_csv(here.path / "rows.csv", index=False)
    here.write(model={"kind": "trees"}, train={"epochs": 100})
    spec = json.loads((here.path / "s.yaml").read_text())
    del spec["optimizer"], spec["data"]["batch"]
    (here.path / "s.yaml").write_text(json.dumps(spec))
    assert "keeps equal rows together" in here.run("run", "s.yaml")
    assert value_of_best(here) < 0.7
    here.run("run", "s.yaml", "--resume", "--set=train.epochs=110")
    assert len(here.json("sweep", "list")) == 1


@pytest.mark.slow
def test_a_warm_start_is_not_validated_on_the_rows_of_its_source(here):
    table = noise(620)
    table[20:].to_csv(here.path / "rows.csv", index=False)
    table.to_csv(here.path / "all.csv", index=False)
    here.write(model={"kind": "mlp", "hidden": [128]}, train={"epochs": 30, "evaluate": "30 epochs"})
    here.run("run", "s.yaml")
    more = ["--set=data.dataset=all.csv", "--set=model.from=s", "--set=train.epochs=1", "--set=optimizer.lr=0.0001"]
    here.run("run", "s.yaml", "--name=warm", *more)
    assert value_of_best(here) < 0.75

    pd.concat([noise(640)[620:], table]).to_csv(here.path / "all.csv", index=False)
    here.run("run", "s.yaml", "--name=third", *more, "--set=model.from=warm")
    assert "trained on" in here.run("evaluate", "warm", "all.csv") and value_of_best(here) < 0.8

    table[20:60].to_csv(here.path / "all.csv", index=False)
    assert "too few to validate on" in here.refusal("run", "s.yaml", "--name=old", *more)


def test_a_warm_start_keeps_its_source_if_training_makes_it_worse(here):
    here.write(search={"objective": {"metric": "valid.loss"}})
    here.run("run", "s.yaml")
    value, weights = value_of_best(here), here.exported("best")
    here.run("run", "s.yaml", "--name=warm", "--set=model.from=s", "--set=optimizer.lr=1")
    assert (value_of_best(here), here.exported("best")) == (value, weights)
    assert "nothing to train" in here.refusal("trial", "refit", "best")
    here.run("trial", "fork", "last/0@0", "--set=optimizer.lr=0.001")
    assert here.show("last/1")["state"] == "completed"


def test_a_warm_start_keeps_the_positive_class(here):
    for name, classes in [("rows.csv", "aab"), ("new.csv", "abb")]:
        rows(300, len(name), classes).to_csv(here.path / name, index=False)
    here.run("run", "s.yaml")
    here.run("run", "s.yaml", "--name=warm", "--set=model.from=s", "--set=data.dataset=new.csv")
    assert here.json("sweep", "show", "last")["positive"] == "b"


@pytest.mark.slow
def test_folds_by_group_have_each_class_and_their_errors_the_unit_of_the_label(here):
    rng = np.random.default_rng(0)
    patient = rng.integers(0, 50, 1500)
    table = pd.DataFrame({"patient": patient, "x": rng.normal(size=1500) + 20 * (patient < 6), "label": patient < 6})
    table.to_csv(here.path / "rows.csv", index=False)
    split = {"by": "group", "column": "patient", "folds": 5}
    here.write(data={"split": split}, search={"objective": {"metric": "valid.f1"}})
    here.run("run", "s.yaml")
    assert value_of_best(here) == 1
    here.run("run", "s.yaml", "--resume")

    table = pd.DataFrame({"x": rng.random(500), "label": [2000, *rng.normal(size=499)]})
    table.to_csv(here.path / "rows.csv", index=False)
    here.write(task="regression", model={"kind": "linear"}, data={"split": {"folds": 5}})
    here.run("run", "s.yaml")
    shown = here.json("trial", "metrics", "last/0", "--key=train.rmse")[-1]["value"]
    assert shown == pytest.approx(table["label"].std(), rel=0.1)


def test_weights_are_refused_beside_another_description(here):
    here.run("run", "s.yaml")
    here.exported("best")
    here.run("run", "s.yaml", "--set=train.seed=5")
    refused = here.attempt("checkpoint", "export", "best", "model.onnx", "--format=onnx")
    assert "describes another model" in refused.stderr

    here.run("checkpoint", "export", "best", "other.safetensors")
    shutil.copy(here.path / "other.safetensors", here.path / "model.safetensors")
    assert "description of other weights" in here.refusal("predict", "model.safetensors", "rows.csv")

    # Earlier versions have written no digest.
    description = json.loads((here.path / "other.json").read_text())
    del description["weights_digest"]
    (here.path / "other.json").write_text(json.dumps(description))
    here.run("predict", "other.safetensors", "rows.csv")


def test_a_moved_checkpoint_obeys_a_setting_that_was_searched(here):
    parameters = {"optimizer.lr": {"values": [0.03]}}
    here.write(search={"sampler": {"kind": "grid"}, "parameters": parameters})
    here.run("run", "s.yaml")
    here.exported("best", "--all")
    here.write(optimizer={"lr": 0.0001}, train={"epochs": 8})
    here.run("run", "s.yaml", "--from-checkpoint=model.checkpoint", "--data=second")
    rates = here.json("trial", "metrics", "last/0", "--key=lr", "--data=second")
    assert 0 < max(point["value"] for point in rates) <= 0.0001
