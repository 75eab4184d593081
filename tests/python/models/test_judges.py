"""Other programs judge bonfire's figures and exports, for each kind of model on generated rows.

BONFIRE_JUDGE_SEEDS sets the number of seeds. Models of tables get each seed, and the slower ones every fifth.
"""

import functools
import json
import os
import re
from contextlib import ExitStack

import numpy as np
import onnxruntime
import pandas as pd
import pytest
from sklearn.dummy import DummyClassifier, DummyRegressor
from sklearn.model_selection import LeaveOneGroupOut, cross_val_score

from judges import outside
from judges.kinds import CUSTOM, TASKS, Case, kinds_of_schema
from support import needs
from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

SEEDS = int(os.environ.get("BONFIRE_JUDGE_SEEDS", "3"))
# A llama has no export for PyTorch or ONNX. transformers judges it in test_llama.py.
KINDS = [kind for kind in kinds_of_schema() if kind != "llama"]
OF_TABLES = ["trees", "linear", "mlp"]
# Each kind begins at another seed, so that a few seeds cover all kinds of labels.
CASES = [
    (kind, task, seed + 3 * number)
    for number, kind in enumerate(KINDS)
    for task in TASKS[kind]
    for seed in range(0, SEEDS, 1 if kind in OF_TABLES else 5)
]
# What a kind cannot do. All else has to work.
REFUSED = {
    "trees": {"two workers", "pytorch"},
    "pretrained": {"onnx"},
    "custom": {"onnx"},
    "noop": {"folds", "refit", "register", "bonfire", "onnx", "pytorch", "serve"},
}


@pytest.fixture(scope="module")
def fleet_of(tmp_path_factory):
    """The fleet for a kind of model. Custom ones need their own program."""
    started = {}
    with ExitStack() as stack:

        def find(kind):
            binary = CUSTOM if kind == "custom" else BONFIRE
            if binary not in started:
                data = tmp_path_factory.mktemp("judges") / "data"
                started[binary] = stack.enter_context(fleet(data, "--workers", "2", "--slots", "1", binary=binary))
            return started[binary]

        yield find


@pytest.fixture
def new_case(fleet_of, tmp_path):
    return lambda kind, task, seed=0: Case(kind, task, seed, tmp_path, fleet_of(kind))


@pytest.fixture(scope="module")
def pytorch():
    """Call it last in a test, so that the other judges also run without PyTorch."""
    started = functools.cache(lambda: outside.PyTorch(needs.torch_python()))
    yield started
    if started.cache_info().currsize:
        started().close()


def is_refused(case, what):
    return what in REFUSED.get(case.kind, ())


def check_refusal(case, *arguments):
    """The command says why it ends, and leaves no sweep, model or file behind."""

    def everything():
        sweeps = [sweep["sweep"] for sweep in case.json("sweep", "list")]
        return sweeps, case.json("model", "list"), sorted(case.folder.iterdir())

    before = everything()
    done = case.attempt(*arguments)
    assert done.returncode in (1, 2) and done.stderr.strip() and "panicked" not in done.stderr, done
    assert everything() == before


def export(case, model, form, *flags):
    """The file and its description; None if the kind does not have this format."""
    file = case.folder / f"{form}.{'onnx' if form == 'onnx' else 'safetensors'}"
    arguments = ["checkpoint", "export", model, file.name, "--format", form, *flags]
    if is_refused(case, form):
        return check_refusal(case, *arguments)
    case.text(*arguments)
    return file, json.loads(file.with_suffix(".json").read_text())


def predict(case, model, *flags):
    case.text("predict", model, case.new, "predicted.csv", *flags)
    return outside.read_predictions(case.folder / "predicted.csv")


def check_same(found, expected, description, threshold=0.5):
    """Row by row. The classes may only differ in rows where rounding decides."""
    assert list(found.columns) == list(expected.columns) and len(found) == len(expected)
    if value := description["output"].get("value"):
        found, expected = ((one["prediction"].to_numpy() - value["mean"]) / value["std"] for one in (found, expected))
        assert found == pytest.approx(expected, rel=1e-4, abs=2e-4)
        return
    probabilities = expected.iloc[:, 1:].to_numpy()
    assert found.iloc[:, 1:].to_numpy() == pytest.approx(probabilities, abs=1e-4)
    second, first = np.sort(probabilities)[:, -2:].T
    is_clear = (first - second > 2e-4) & (abs(probabilities - threshold).min(1) > 1e-4)
    assert found["prediction"][is_clear].tolist() == expected["prediction"][is_clear].tolist()


def check_figures(case, evaluation, predicted, description, positive):
    labels, found = case.rows.new["label"], dict(evaluation["metrics"])
    assert evaluation["rows"] == len(labels)
    assert (found.pop("top3", None) is not None) == (case.kind == "custom")
    if value := description["output"].get("value"):
        expected = outside.regression_figures(labels, predicted, value["std"])
        # R² is 1 minus a ratio. Near 0, the rounding of that ratio is larger than any share of it.
        assert found.pop("r2") == pytest.approx(expected.pop("r2"), rel=1e-4, abs=1e-7)
        assert found == pytest.approx(expected, rel=1e-4, abs=0)
        return
    metrics, by_class, confusion = outside.classification_figures(labels, predicted, positive)
    assert found == pytest.approx(metrics, rel=1e-9, abs=1e-12)
    assert evaluation["confusion"] == confusion
    found_by_class = pd.DataFrame(evaluation["by_class"]).set_index("class")
    assert found_by_class[by_class.columns].to_numpy() == pytest.approx(by_class.to_numpy())
    assert list(found_by_class.index) == list(by_class.index) == evaluation["classes"]
    assert evaluation.get("positive") == positive
    of_one_class = set(metrics) - {"loss", "accuracy", "macro_f1"} if positive else []
    assert evaluation.get("class_of", {}) == dict.fromkeys(of_one_class, positive)


@pytest.mark.parametrize(("kind", "task", "seed"), [c for c in CASES if c[1] in ("classification", "regression")])
def test_figures_and_predictions_agree_everywhere(new_case, pytorch, kind, task, seed):
    case = new_case(kind, task, seed)
    trial, rows = case.run()["best"]["trial"], case.rows.new
    expected = predict(case, trial)
    file, description = export(case, trial, "bonfire", "--best")
    check_figures(case, case.json("evaluate", trial, case.new), expected, description, case.rows.positive)
    assert predict(case, file.name).equals(expected)
    case.text("model", "register", trial, case.name)
    with outside.served(case, case.name) as address:
        check_same(outside.over_json(address, description, rows), expected, description)
        check_same(outside.over_json(address, description, rows[:2]), expected[:2], description)
        check_same(outside.over_open_inference(address, case.name, description, rows), expected, description)
    if exported := export(case, case.name, "onnx"):
        check_same(outside.in_onnx_runtime(*exported, rows), expected, description)
    if exported := export(case, f"{case.name}@1", "pytorch"):
        check_same(pytorch().predict(*exported, rows), expected, description)


@pytest.mark.parametrize(("kind", "task", "seed"), [c for c in CASES if c[1] == "language_model"])
def test_a_language_model_continues_texts_as_its_exports_do(new_case, pytorch, kind, task, seed):
    case = new_case(kind, task, seed)
    trial = case.run(train__epochs=2)["best"]["trial"]
    found = [row["prediction"] for row in case.json("predict", trial, case.new, "--bytes", "1")["predictions"]]
    prompts = [text.encode()[-16:] for text in case.rows.new["text"]]

    def check(logits):
        following = [row[len(prompt) - 1, : outside.PAD].argmax() for row, prompt in zip(logits, prompts, strict=True)]
        assert found == [bytes([byte]).decode(errors="replace") for byte in following]

    check_refusal(case, "evaluate", trial, case.new)
    case.text("model", "register", trial, case.name)
    registered = case.json("predict", case.name, case.new, "--bytes", "1")["predictions"]
    assert [row["prediction"] for row in registered] == found
    tokens = outside.padded(prompts, 16)
    (logits,) = onnxruntime.InferenceSession(export(case, trial, "onnx", "--best")[0]).run(None, {"text": tokens})
    check(logits)
    check(pytorch().outputs(export(case, trial, "pytorch", "--best")[0], tokens))


def check_model_has_the_value(case, trial):
    """The model of a trial has the value that is shown for it. The trial was validated on the new rows."""
    value = case.json("trial", "show", trial)["value"]
    assert case.json("checkpoint", "show", trial, "--best")["value"] == value
    if case.kind != "noop":
        assert case.json("evaluate", trial, case.new)["metrics"]["loss"] == pytest.approx(value, rel=1e-4)


def search(case, **settings):
    parameter = {"trees": "model.learning_rate", "noop": "model.x"}.get(case.kind, "optimizer.lr")
    return {"objective": {"metric": "valid.loss"}, "parameters": {parameter: {"min": 0.01, "max": 0.2}}, **settings}


@pytest.mark.parametrize("action", ["folds", "confirm", "pbt", "fork", "refit", "two workers"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_each_way_to_train_works_or_is_refused(new_case, kind, action):
    case = new_case(kind, TASKS[kind][0])
    settings = {"search__objective": {"metric": "valid.loss"}}
    if kind != "noop" and action != "folds":
        case.spec["data"]["valid"] = case.new
    match action:
        case "folds":
            settings["data__split__folds"] = 2
        case "confirm":
            settings = {"search": search(case, limit={"trials": 2}, confirm={"trials": 2, "seeds": 2})}
        case "pbt":
            settings = {"search": search(case, scheduler={"kind": "pbt", "population": 4, "interval": 1})}
            settings["train__epochs"] = 6
        case "fork":
            settings |= {"checkpoint": {"every": "1 epoch", "keep": {"last": 3}}, "train__evaluate": "1 epoch"}
        case "two workers":
            settings["resources__workers"] = 2
    if is_refused(case, action) and action != "refit":
        return check_refusal(case, *case.run_command(**settings))
    sweep = case.run(**settings)
    trials = [sweep["best"]["trial"]]
    assert sweep["state"] == "completed" and all(trial["state"] != "failed" for trial in sweep["trials"])
    match action:
        case "folds":
            case.text("model", "card", trials[0], "card.md")
            assert "the first of 2 folds" in (case.folder / "card.md").read_text()
            assert len(predict(case, trials[0])) == len(case.rows.new)
            return
        case "refit" if is_refused(case, action):
            return check_refusal(case, "trial", "refit", trials[0])
        case "refit":
            refit = case.json("trial", "refit", trials[0])["best"]
            _, description = export(case, refit["trial"], "bonfire", "--best")
            assert description["value"] == refit["value"]
            assert sum(description["output"]["classes"]["counts"]) == len(case.rows.training) + len(case.rows.new)
            assert case.json("evaluate", refit["trial"], case.new)["positive"] == case.rows.positive
            return
        case "pbt":
            trials = [trial["trial"] for trial in sweep["trials"] if trial.get("parent") and trial["value"]]
            assert trials
        case "fork":
            # So high a rate makes the fork worse than the checkpoint from which it begins.
            worse = {"trees": "model.learning_rate=1", "noop": "model.x=9"}.get(kind, "optimizer.lr=0.9")
            case.text("trial", "fork", case.json("checkpoint", "list", trials[0])[1]["checkpoint"], "--set", worse)
            case.text("sweep", "watch", sweep["sweep"])
            trials = [f"{sweep['sweep']}/1"]
    for trial in trials:
        check_model_has_the_value(case, trial)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if TASKS[kind] == [None]])
def test_a_kind_without_a_task_has_no_model(new_case, kind):
    case = new_case(kind, None)
    trial = case.run()["best"]["trial"]
    assert [export(case, trial, form) for form in ["bonfire", "onnx", "pytorch"]] == [None] * 3
    check_refusal(case, "model", "register", trial, "nothing")
    check_refusal(case, "serve", trial, "--listen", "127.0.0.1:0")
    check_refusal(case, "predict", trial, case.new, "predicted.csv")


def test_the_best_evaluation_is_saved_between_checkpoints(new_case):
    case = new_case("trees", "classification")
    overfitting = {"kind": "trees", "depth": 8, "learning_rate": 0.4, "min_leaf_weight": 0.01}
    settings = {"model": overfitting, "data__valid": case.new, "search__objective": {"metric": "valid.loss"}}
    trial = case.run(train={"epochs": 20, "evaluate": "1 epoch"}, **settings)["best"]["trial"]
    assert case.json("checkpoint", "show", trial, "--best")["epoch"] < 20
    check_model_has_the_value(case, trial)
    assert "add --best for that model" in case.attempt("checkpoint", "export", trial, "last.safetensors").stderr
    trial = case.run(train={"epochs": 20, "evaluate": "1 epoch"}, checkpoint__keep__best=0, **settings)["best"]["trial"]
    assert "there is no checkpoint of that evaluation" in case.attempt("evaluate", trial, case.new).stderr


def test_batch_normalisation_takes_any_number_of_rows(new_case):
    """300 rows leave one for the last batch of 23."""
    case = new_case("mlp", "regression")
    trial = case.run(model__norm="batch", data__batch=23)["best"]["trial"]
    refit = case.json("trial", "refit", trial)["best"]["trial"]
    counted = case.json("trial", "metrics", refit, "--key", "rows.counted")
    assert {point["value"] for point in counted} == {len(case.rows.training)}


@pytest.mark.parametrize(
    ("metric", "seed", "positive"),
    [("average_precision", 0, None), ("f1", 0, "legit"), ("precision", 1, "köln"), ("recall", 2, None)],
)
def test_the_objective_is_about_the_positive_class(new_case, metric, seed, positive):
    case = new_case("linear", "classification", seed)
    settings = {"data__valid": case.new, "search__objective": {"metric": f"valid.{metric}"}}
    sweep = case.run(**settings, **({"data__positive": positive} if positive else {}))
    positive, trial = positive or case.rows.positive, sweep["best"]["trial"]
    expected, _, _ = outside.classification_figures(case.rows.new["label"], predict(case, trial), positive)
    assert sweep["best"]["value"] == pytest.approx(expected[metric]) and sweep["objective"]["class"] == positive
    case.text("model", "card", trial, "card.md")
    shown = [case.text("sweep", "show", sweep["sweep"]), case.text("evaluate", trial, case.new)]
    assert all(f'{metric} of "{positive}"' in text for text in [*shown, (case.folder / "card.md").read_text()])
    assert case.json(*case.run_command(**settings, data__positive=positive), "--resume")["sweep"] == sweep["sweep"]


def test_a_positive_class_that_is_missing_or_unknown_is_refused(new_case):
    case = new_case("linear", "classification", 1)
    for settings in [{"search__objective": {"metric": "valid.f1"}}, {"data__positive": "koln"}]:
        check_refusal(case, *case.run_command(**settings))
        assert "data.positive" in case.attempt(*case.run_command(**settings)).stderr


def test_labels_that_the_validation_rows_lack_are_named(new_case):
    case = new_case("linear", "classification")
    others = case.rows.new[case.rows.new["label"] != "fraud"]
    valid = case.write("valid", others.assign(label=[None] * 5 + others["label"].tolist()[5:]))
    notes = case.attempt(*case.run_command(data__valid=valid)).stderr
    assert f"is empty in 5 of {len(others)} rows" in notes and 'no row has the positive class "fraud"' in notes
    notes = case.json("evaluate", "best", case.write("others", others))["notes"]
    assert any(note.startswith('no row has the positive class "fraud"') for note in notes)


def test_a_refit_names_the_trial_whose_figures_it_shows(new_case):
    case = new_case("linear", "classification")
    trial = case.run()["best"]["trial"]
    refit = case.json("trial", "refit", trial)["best"]["trial"]
    case.text("model", "register", refit, "refit", "--threshold", "best-f1")
    case.text("model", "card", "refit", "card.md")
    card = (case.folder / "card.md").read_text()
    assert "Results without the threshold" in card and "train.loss" in case.text("model", "show", "refit")
    assert f"{trial} was trained again" in card and f"validation rows of the original trial {trial}" in card


def test_a_threshold_is_exported_and_monitored(new_case):
    case = new_case("trees", "classification")
    case.text("model", "register", case.run()["best"]["trial"], "threshold", "--threshold", "0.1")
    rows, expected = case.rows.new, predict(case, "threshold")
    assert (expected["prediction"] == "fraud").equals(expected["probability.fraud"] >= 0.1)
    assert expected["probability.fraud"].between(0.1, 0.5).any()
    file, description = export(case, "threshold", "onnx")
    check_same(outside.in_onnx_runtime(file, description, rows), expected, description, threshold=0.1)
    assert predict(case, export(case, "threshold", "bonfire")[0].name).equals(expected)
    check_figures(case, case.json("evaluate", "threshold", case.new), expected, description, "fraud")
    with outside.served(case, "threshold") as address:
        request = outside.post(address, "/v1/predict", outside.as_requested(rows))["id"]
        outside.post(address, "/v1/labels", {"id": request, "labels": rows["label"].tolist()})
    monitored = wait_until(lambda: (found := case.json("model", "monitor", "threshold"))["labelled"] and found, 60)
    metrics, _, _ = outside.classification_figures(rows["label"], expected, "fraud")
    for name in ["accuracy", "precision", "recall", "f1"]:
        assert monitored[name] == pytest.approx(metrics[name])
    assert 'f1 of "fraud"' in case.text("model", "monitor", "threshold")


@pytest.mark.parametrize(
    ("task", "metric", "dummy", "scorer"),
    [
        ("regression", "mae", DummyRegressor(), "neg_mean_absolute_error"),
        ("classification", "loss", DummyClassifier(), "neg_log_loss"),
        ("classification", "average_precision", DummyClassifier(), "average_precision"),
        ("classification", "f1", DummyClassifier(strategy="constant", constant=True), "f1"),
    ],
)
def test_the_baseline_has_the_same_folds_as_the_trials(new_case, task, metric, dummy, scorer):
    """Each of three groups is a fold."""
    case = new_case("linear", task, 7 if task == "classification" else 8)
    rows = case.rows.training.assign(group=np.arange(len(case.rows.training)) % 3)
    split = {"by": "group", "column": "group", "folds": 3}
    objective = {"metric": f"valid.{metric}"}
    sweep = case.run(data__dataset=case.write("groups", rows), data__split=split, search__objective=objective)
    shown = re.search(rf"baseline .* has valid.{metric} ([-.\de]+)", case.text("sweep", "show", sweep["sweep"]))
    labels = rows["label"] == case.rows.positive if case.rows.positive else rows["label"]
    folds = {"groups": rows["group"], "cv": LeaveOneGroupOut(), "scoring": scorer}
    assert float(shown[1]) == pytest.approx(abs(cross_val_score(dummy, rows, labels, **folds).mean()), rel=2e-4)
