"""The run of a built-in model has the settings with which it trained, and keys without an effect get a warning."""

import json

import pytest

from support.waiting import wait_until
from tracked import call, post

RATES = {"sampler": {"kind": "grid"}, "parameters": {"optimizer.lr": {"values": [0.01, 0.1]}}}


def runs(server, experiment, condition=""):
    """The parameters of each run that a filter finds."""
    listed = call(server, "/v1/experiments", b"", "GET")
    ids = [str(one["id"]) for one in listed if one["name"] == experiment]
    found = post(server, "runs/search", experiment_ids=ids, filter=condition).get("runs", [])
    return {run["info"]["run_name"]: {one["key"]: one["value"] for one in run["data"]["params"]} for run in found}


def wait_for_run(server, experiment, trial, condition):
    """Runs are copied at most once in a second."""
    wait_until(lambda: trial in runs(server, experiment, condition), 20)
    return runs(server, experiment, condition)


def test_runs_follow_searches_forks_and_more_epochs(server, project):
    notify = {"url": "http://127.0.0.1:1/private", "on": ["failed"]}
    spec = project.model(name="family", search=RATES, env={"KEY": "private"}, notify=notify)
    sweep = project.json("run", spec, "--set", "optimizer.weight_decay=0.02")["sweep"]
    first, second, fork = (f"{sweep}/{number}" for number in range(3))
    found = wait_for_run(server, "family", second, "params.`optimizer.weight_decay` = '0.02'")
    shown = project.json("trial", "show", first)
    expected = {"optimizer.lr": str(shown["parameters"]["optimizer.lr"]), "train.seed": "17", "train.epochs": "2"}
    assert expected.items() <= found[first].items()
    assert shown["dataset"].startswith(found[first]["data.dataset"].split("@")[1])
    assert {key for key in found[first] if found[first][key] != found[second][key]} == {"optimizer.lr"}
    assert "private" not in json.dumps(found) and not {"parent", "optimizer.momentum"} & found[first].keys()

    project.run("trial", "fork", first, "--epochs", 3, "--set", "train.seed=5", "--set", "optimizer.lr=0.003")
    project.wait_for(fork)
    project.run("trial", "resume", second, "--epochs", 4)
    project.wait_for(second)
    assert list(wait_for_run(server, "family", second, "params.`train.epochs` = '4'")) == [second]
    found = runs(server, "family")
    changes = dict(found[fork].items() - found[first].items())
    parent = project.json("trial", "show", fork)["parent"]
    assert changes == {"parent": parent, "train.epochs": "3", "train.seed": "5", "optimizer.lr": "0.003"}

    warm = project.json("run", project.model(name="warm", model={"kind": "mlp", "from": first}))["trials"][0]["trial"]
    assert list(wait_for_run(server, "warm", warm, f"params.parent LIKE '{first}@%'")) == [warm]


def test_a_repeat_has_its_own_seed(server, project):
    spec = project.model(name="seeds", search=RATES | {"confirm": {"trials": 1, "seeds": 2}})
    trials = project.json("run", spec)["trials"]
    found = wait_for_run(server, "seeds", trials[-1]["trial"], "")
    seeds = [found[trial["trial"]]["train.seed"] for trial in trials]
    assert seeds == [str(trial.get("seed", 17)) for trial in trials] and len(set(seeds)) > 1


def test_a_table_has_only_the_settings_that_differ(server, project, page):
    def columns(spec, name, rows):
        project.run("run", spec)
        wait_until(lambda: len(runs(server, name)) == rows, 20)
        page.goto("/experiments")
        page.get_by_role("link", name=name, exact=True).click()
        table = page.get_by_role("table", name="Runs", exact=True)
        table.wait_for()
        return [text.strip() for text in table.locator("th.params").all_text_contents()]

    assert columns(project.model(name="table"), "table", 1) == []
    widths = {"sampler": {"kind": "grid"}, "parameters": {"model.hidden[0]": {"values": [4, 8]}}}
    spec = project.model(name="table", search=widths, optimizer={"lr": 0.02})
    assert columns(spec, "table", 3) == ["model.hidden[0]", "optimizer.lr"]


@pytest.mark.parametrize(("tracker", "advice"), [("wandb", "examples/wandb"), ("tensorboard", "--format tensorboard")])
def test_a_tracker_beside_a_model_gets_a_warning(project, tracker, advice):
    done = project.attempt("validate", project.model(metrics=tracker))
    assert done.returncode == 0 and advice in done.stderr and "--mlflow URL" in done.stderr


def test_a_spec_that_is_posted_gets_the_warning_too(server):
    spec = {"kind": "sweep", "version": 1, "name": "posted", "model": {"kind": "noop"}, "image": "a"}
    (warning,) = call(server, "/v1/sweeps", spec)["warnings"]
    assert warning.startswith("image: has no effect without a command")


def test_the_warning_about_env_shows_no_value(project):
    project.write("noop.yaml", "kind: sweep\nversion: 1\nname: a\nmodel.kind: noop\nenv: { KEY: private }\n")
    said = project.attempt("validate", "noop.yaml").stderr
    assert "noop.yaml:5:6: env: has no effect" in said and "private" not in said
