"""Habits of scripts and notebooks: `tune` either follows them, or says what to do, and that advice works."""

import builtins
import math
import os
import time
from pathlib import Path

import pytest

from support import python_module
from support.python_module import GRID, script, values

bonfire = python_module.bonfire


def test_a_scheduler_that_cannot_act_is_named(bonfire, capsys):
    def by_step(x):
        for step in range(1, 4):
            bonfire.log(step=step, value=x)
        time.sleep(600 * (x > 1))
        return x

    bonfire.tune(by_step, {"x": [1]}, epochs=3, scheduler="auto", quiet=True, **GRID)
    assert "unit: step" in capsys.readouterr().err
    scheduler, spec = {"kind": "auto", "unit": "step", "max": 9}, {"search.start": [{"x": 0}, {"x": 1}]}
    sweep = bonfire.tune(by_step, {"x": [0, 1, 2]}, scheduler=scheduler, spec=spec, parallel=1, **GRID)
    assert sweep.trials[2]["state"] == "pruned" and "warning" not in capsys.readouterr().err
    bonfire.tune(lambda x: x, {"x": [1]}, epochs=3, scheduler="auto", quiet=True, **GRID)
    assert "the scheduler cannot stop it early" in capsys.readouterr().err


@pytest.mark.parametrize("setup", ["log.addHandler(logging.FileHandler('train.log'))", "logging.basicConfig()"])
def test_the_lines_of_a_logger_are_in_the_log_once(bonfire, setup):
    log = script(f"""
import bonfire, logging
log = logging.getLogger(__name__)
log.setLevel(logging.INFO)
{setup}
def objective(x):
    log.getChild("folds").info("shown")
    log.debug("hidden")
    return x
print(bonfire.tune(objective, dict(x=[1]), **{GRID}).log())
""")
    assert (log.count("shown"), log.count("hidden")) == (1, 0)


def test_display_prints_to_the_log(bonfire, monkeypatch):
    monkeypatch.setattr(builtins, "display", print, raising=False)
    sweep = bonfire.tune(lambda x: display({"x": x}, clear=True) or x, {"x": [1]}, **GRID)  # noqa: F821
    assert "{'x': 1}" in sweep.log()


def test_a_folder_for_results_exists_or_is_named(bonfire, capsys):
    folder = Path("results")
    os.makedirs("results/tables")
    os.mkdir("plots")

    def objective(x):
        return (folder / "tables" / "a.csv").write_text("12") + Path(f"plots/of-{x}.svg").write_text("3")

    sweep = bonfire.tune(objective, {"x": [1]}, **GRID)
    assert values(sweep) == [objective(1)] and "warning" not in capsys.readouterr().err
    assert (sweep.files() / "results/tables/a.csv").read_text() == "12"
    # The direct call has filled the folders.
    assert bonfire.tune(objective, {"x": [1]}, **GRID).name == sweep.name
    told = capsys.readouterr().err
    assert "os.makedirs('plots'" in told and "os.makedirs('results'" in told


def test_load_restores_literals_and_names_other_objects(bonfire, capsys):
    choices = [None, "None", "sqrt", 1, 1.0, True, (64, 32), [*range(50)], {0: "a  b"}, math.inf]
    sweep = bonfire.tune(lambda x, text: 1, {"x": choices, "text": ["(1, 2)"]}, **GRID)
    assert repr(bonfire.load().trials) == repr(sweep.trials) and "warning" not in capsys.readouterr().err
    bonfire.tune(lambda kind: 1, {"kind": [int]}, **GRID)
    assert bonfire.load().best["parameters"] == {"kind": "int"} and "kind='int'" in capsys.readouterr().err


def test_missing_arguments_are_refused_before_the_first_trial(bonfire):
    space = {"kind": ["sgd", "adam"], "momentum": {"values": [9], "when": {"kind": "sgd"}}}
    for function, advice in [
        (lambda kind, momentum: 1, "momentum=None"),
        (lambda trial: 1, "there is no trial object"),
        (lambda kind, rate, momentum=0: 1, "add rate to the space"),
    ]:
        with pytest.raises(TypeError, match=advice):
            bonfire.tune(function, space, **GRID)
    assert os.listdir() == []
    assert values(bonfire.tune(lambda kind, momentum=None: momentum or 1, space, **GRID)) == [1, 9]
    assert values(bonfire.tune(lambda kind, momentum: momentum, space | {"kind": ["sgd"]}, **GRID)) == [9]


@pytest.mark.parametrize("in_process", [False, True])
def test_the_advice_for_folds_ranks_by_their_mean(bonfire, capsys, in_process):
    def yields(folds):
        yield from folds
        return sum(folds) / 2

    def logs(folds):
        for value in folds:
            bonfire.log(value=value)
        return sum(folds) / 2

    space = {"folds": [(2, 2), (1, 5)]}
    bonfire.tune(yields, space, in_process=in_process, **GRID)
    assert "replace each yield with bonfire.log(value=" in capsys.readouterr().err
    assert values(bonfire.tune(logs, space, in_process=in_process, **GRID)) == sorted(map(logs, space["folds"]))


def test_errors_speak_of_the_function(bonfire):
    with pytest.raises(bonfire.TrialError, match="the function returned NaN or infinity"):
        bonfire.tune(lambda x: math.nan, {"x": [1]}, **GRID)
    with pytest.raises(RuntimeError, match=r"pauses trials; use bonfire\.save"):
        bonfire.tune(lambda x: x, {"x": [1]}, epochs=9, scheduler="hyperband", **GRID)


def test_advice_for_commands_is_not_given_to_functions(bonfire, capsys):
    bonfire.tune(lambda x: x, {"x": [1]}, trials=1, goal="minimize")
    said = capsys.readouterr().err
    assert "completed" in said and "--here" not in said
