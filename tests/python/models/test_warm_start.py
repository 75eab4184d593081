"""model.from. At a rate of almost zero, a trial ends with the model with which it began."""

import json

import numpy as np
import pandas as pd
import pytest

from continued import COLUMNS, FROZEN, Project, rows
from model_folder import note
from support.paths import ROOT
from support.tiny_networks import write_pictures, write_texts


@pytest.fixture
def here(tmp_path):
    return Project(tmp_path / "here")


def logits(project, model, file, classes):
    """Relative to the first class, since probabilities do not show more."""
    found = project.json("predict", model, file)["predictions"]
    logs = np.log([[row[f"probability.{name}"] for name in classes] for row in found])
    return logs - logs[:, :1]


@pytest.mark.slow
@pytest.mark.parametrize("model", [{"kind": "mlp", "hidden": [8], "norm": "layer"}, {"kind": "linear"}])
def test_new_data_begins_with_the_logits_of_the_source(here, model):
    old = rows(120, classes="bcd").assign(colour=["red", "blue", "grey", "pink"] * 30)
    old.assign(day=pd.date_range("2024-01-01", periods=120, freq="D")).to_csv(here.path / "rows.csv", index=False)
    here.write(model=model)
    here.run("run", "s.yaml")
    source = here.show()["trial"]
    here.exported(source, "--best", "--format=pytorch")

    # Another scale and order, a new and a constant column, a lacking and a new category, and the same for classes.
    new = rows(150, seed=1, classes="abd").assign(colour=["red", "blue", "amber"] * 50, extra=np.arange(150) % 7.5)
    new["day"] = pd.date_range("2024-04-01", periods=150, freq="D")
    new[COLUMNS] = 3 * new[COLUMNS] + 1
    new["x3"] = 2.5
    new[new.columns[::-1]].to_csv(here.path / "new.csv", index=False)
    expected = logits(here, source, "new.csv", "bcd")

    for name in [source, "model.safetensors"]:
        data = {"dataset": "./new.csv"}
        here.write("w.yaml", model={"kind": model["kind"], "from": name}, data=data, loss={"class_weights": "balanced"})
        said = here.run("run", "w.yaml", *FROZEN)
        assert note(said, "starts with", source).endswith("extra. New classes get new outputs: a")
        assert "warning" not in said, said
        assert logits(here, "last", "new.csv", "bcd") == pytest.approx(expected, abs=1e-4)
    here.exported()
    assert here.description()["output"]["classes"]["names"] == list("bcda")


def test_a_regression_keeps_its_scale_also_with_folds_on_two_workers(here):
    for name, factor in [("rows", 1), ("new", 50)]:
        table = rows(120, seed=factor)
        table.assign(label=factor * table["x0"] + 7).to_csv(here.path / f"{name}.csv", index=False)
    here.write(task="regression")
    here.run("run", "s.yaml")
    expected = here.json("predict", "last", "new.csv")["predictions"]
    changes = ["model.from=last", "data.dataset=new.csv", "data.split.folds=2", "resources.workers=2"]
    said = here.run("run", "s.yaml", "--slots=2", *FROZEN, *[f"--set={change}" for change in changes])
    assert "keeps the scale" in said
    found = here.json("predict", "last", "new.csv")["predictions"]
    assert [row["prediction"] for row in found] == pytest.approx([row["prediction"] for row in expected], abs=1e-4)


@pytest.mark.parametrize("kind", ["cnn", "transformer"])
def test_images_and_texts_take_their_layout_from_the_source(here, kind):
    if kind == "cnn":
        data = {"dataset": str(write_pictures(here.path / "pictures", 30))}
        model, source_data = {"channels": [3], "hidden": 4, "norm": "layer"}, {"image": {"size": 8}}
    else:
        data = {"dataset": str(write_texts(here.path / "texts.csv", 30))}
        model, source_data = {"layers": 1, "heads": 3, "width": 6}, {"text": {"column": "text", "context": 16}}
    here.write(model={"kind": kind, **model}, data=data | source_data, train={"epochs": 1})
    here.run("run", "s.yaml")
    weights = here.weights()
    here.exported("last", "--format=pytorch")
    here.write(model={"kind": kind, "from": "model.safetensors"}, data=data)
    here.run("run", "s.yaml", *FROZEN, "--set=train.seed=5")
    for name, (shape, values) in here.weights().items():
        assert (shape, values) == (weights[name][0], pytest.approx(weights[name][1], abs=1e-20)), name


@pytest.mark.slow
@pytest.mark.parametrize(("family", "part"), [("bert", "head"), ("resnet", "all")])
def test_a_pretrained_model_goes_on_without_its_folder(here, tmp_path, family, part):
    spec = json.loads((here.path / here.spec(family)).read_text())
    here.run("run", "spec.yaml")
    new, source = here.write_new(family), here.show()["trial"]
    expected = here.probabilities(source, new)
    (here.path / family).rename(tmp_path / "gone")
    spec["model"] = {"kind": "pretrained", "from": source, "train": part}
    (here.path / "spec.yaml").write_text(json.dumps(spec))
    here.run("run", "spec.yaml", *FROZEN)
    assert here.probabilities("last", new) == pytest.approx(expected, abs=1e-5)

    here.exported("last", "--all")
    here.run("run", "spec.yaml", "--from-checkpoint=model.checkpoint", *FROZEN, "--set=train.epochs=2", "--data=other")


def test_what_cannot_be_matched_is_refused_before_any_training(here):
    here.run("run", "s.yaml")
    here.exported()
    (here.path / "alone.safetensors").write_bytes(here.exported())
    (here.path / "cut.safetensors").write_bytes(here.exported()[:-9])
    (here.path / "cut.json").write_text(json.dumps(here.description() | {"weights_digest": None}))
    rows(60).drop(columns="x1").to_csv(here.path / "few.csv", index=False)
    for setting, part in [
        ("data.dataset=few.csv", '"x1", which the rows lack'),
        ("data.drop=[x2]", '"x2", which the spec leaves out'),
        ("model.hidden=[9]", "model.hidden=[9]: is [9], but [8]"),
        ("search={ parameters: { 'model.hidden[0]': { values: [8, 9] } } }", "model.hidden[0] cannot be searched"),
        ("model.from=alone.safetensors", "needs its description"),
        ("model.from=cut.safetensors", "does not fit its description"),
        ("model.from=nothing", "model.from"),
    ]:
        for verb in ["validate", "run"]:
            assert part in here.refusal(verb, "s.yaml", "--set=model.from=model.safetensors", f"--set={setting}")
    assert len(here.json("sweep", "list")) == 1


def test_a_warning_counts_the_validation_rows_that_the_source_has_seen(here):
    rows(40, seed=1).to_csv(here.path / "valid.csv", index=False)
    here.run("run", "s.yaml", "--set=data.valid=valid.csv")
    here.exported()
    mixed = pd.concat([rows(120)[:25], rows(35, seed=2)]).assign(extra=1.5)
    mixed[mixed.columns[::-1]].to_csv(here.path / "mixed.csv", index=False)
    rows(90, seed=3).assign(extra=np.arange(90) % 7.5).to_csv(here.path / "new.csv", index=False)
    warm = ["run", "s.yaml", "--set=model.from=model.safetensors", "--set=data.dataset=new.csv"]
    assert "trained on 25 of the 60 validation rows" in here.run(*warm, "--set=data.valid=mixed.csv")
    old_test_rows = ["--set=data.dataset=rows.csv", "--set=data.valid=valid.csv", "--set=data.split.test=0.25"]
    assert "trained on 30 of the 30 test rows" in here.run(*warm, *old_test_rows)
    assert "cannot be known" in here.run(*warm, "--data=other")


def test_the_source_is_fixed_at_submission_and_outlives_its_sweep(here):
    here.run("run", "s.yaml")
    source = here.show()["trial"].split("/")[0]
    here.run("model", "register", "best", "base")
    here.write("w.yaml", name="w", model={"kind": "mlp", "from": source})
    here.run("run", "w.yaml")
    weights = here.exported()
    here.run("run", "w.yaml", "--set=model.from=base", "--name=r")
    assert here.exported() == weights and "base@1" in here.show()["provenance"]["source"]["started from"]

    here.run("sweep", "delete", source)
    here.run("gc")
    here.run("trial", "repeat", "w/0")
    assert here.exported() == weights
    assert "has the new limits" in here.run("run", "w.yaml", "--resume", "--set=train.epochs=5")


def test_a_step_starts_from_the_winner_of_an_earlier_step(here):
    first = json.loads((here.path / "s.yaml").read_text())
    second = first | {"name": "t", "inputs": {"base": "s"}, "model": {"kind": "mlp", "from": "{inputs.base}"}}
    second["optimizer"] = {"lr": 1e-30, "weight_decay": 0}
    (here.path / "p.yaml").write_text(f"{json.dumps(first)}\n---\n{json.dumps(second)}\n")
    source, step = (one["best"]["trial"] for one in here.json("run", "p.yaml")["steps"])
    assert logits(here, step, "rows.csv", "abc") == pytest.approx(logits(here, source, "rows.csv", "abc"), abs=1e-5)
    assert "best before its first step" in here.attempt("trial", "refit", step).stderr

    steps = here.json("run", "p.yaml", "--set=s:optimizer.lr=0.0001", "--set=t:optimizer.lr=0.01")["steps"]
    here.run("trial", "refit", steps[1]["best"]["trial"])


@pytest.mark.slow
def test_on_real_rows_with_a_new_class_a_warm_start_needs_fewer_steps(here):
    digits = pd.read_csv(ROOT / "configs/data/digits.csv")
    digits[:700].query("label != 9").to_csv(here.path / "rows.csv", index=False)
    digits[:1400].to_csv(here.path / "new.csv", index=False)
    digits[1400:].to_csv(here.path / "valid.csv", index=False)
    spec = {"model": {"kind": "mlp"}, "optimizer": {}, "train": {"epochs": 10, "evaluate": "5 steps"}}
    here.write(**spec, data={"batch": 64})
    here.run("run", "s.yaml")
    source = here.show()["trial"]

    def losses(*settings):
        here.run("run", "s.yaml", "--set=data.dataset=new.csv", "--set=data.valid=valid.csv", *settings)
        return {point["step"]: point["value"] for point in here.json("trial", "metrics", "last", "--key=valid.loss")}

    fresh, warm = losses(), losses(f"--set=model.from={source}")
    best = min(fresh.values())
    steps = [min(step for step, loss in run.items() if loss <= best) for run in [fresh, warm]]
    print(f"steps to a loss of {best:.3f}, fresh and warm: {steps}")
    assert steps[1] < steps[0]
