"""A trial says what has made it, and can be compared, repeated and registered later."""

import csv
import json
import os
import subprocess
import sys
import urllib.error
from importlib.metadata import version
from typing import Any

import pytest

from support.paths import MODULE
from tracked import Project, call, grid

LOGS = "import bonfire\nbonfire.log(epoch=1, loss=0.5)\n"
USES_ALL = """
import os, pathlib, random, sys, bonfire
data = float(next(pathlib.Path(bonfire.data).rglob("n.txt")).read_text())
loss = random.Random(f"{bonfire.seed} {sys.argv[1:]} {os.environ['MODE']}").random()
bonfire.log(epoch=1, loss=data + loss)
"""


def repeat(project: Project, trial: str) -> Any:
    [again] = project.json("trial", "repeat", trial)["trials"]
    assert again["trial"] != trial
    return again


def test_a_repeat_has_the_same_value_after_the_project_has_changed(project: Project) -> None:
    project.environment = {**os.environ, "XDG_CACHE_HOME": str(project.folder / "cache")}
    project.write("train.py", USES_ALL)
    project.write("numbers/n.txt", "10")
    search = grid(kind=["plain", "heavy"], lr=[5e-6]) | {"confirm": {"trials": 2, "seeds": 2}}
    search["parameters"]["momentum"] = {"values": [0.9], "when": {"kind": ["heavy"]}}
    keys = {"data": {"files": "./numbers"}, "train": {"seed": 7}}
    trials = project.sweep("--m={momentum}", "--{*}", search=search, env={"MODE": "a"}, **keys)
    assert len({trial["value"] for trial in trials}) == 6
    project.write("train.py", USES_ALL.replace("data + loss", "data - loss"))
    project.write("numbers/n.txt", "20")
    [changed] = project.sweep(env={"MODE": "b"}, **keys)
    for trial in [*trials[:2], trials[-1]]:
        again = repeat(project, trial["trial"])
        assert (again["value"], again["parameters"]) == (trial["value"], trial["parameters"])
        assert "nothing differs" in project.run("trial", "diff", trial["trial"], again["trial"])
    first = trials[0]["trial"]
    diff = project.json("trial", "diff", first, changed["trial"])
    assert {one["name"] for one in diff["differences"]} >= {"lr", "command", "files", "data.files", "MODE"}
    assert "\n+bonfire.log(epoch=1, loss=data - loss)\n" in project.run("trial", "diff", first, changed["trial"])
    assert [file["name"] for file in project.json("trial", "files", first)] == ["train.py", "tune.yaml"]
    assert "not empty" in project.refusal("trial", "files", first, ".")
    project.run("trial", "files", first, "old/code")
    assert (project.path / "old/code/train.py").read_text() == USES_ALL


def test_a_built_in_model_is_repeated_to_the_last_rung(project: Project) -> None:
    project.write("rows.csv", "x,y\n" + "".join(f"{n % 17},{n % 17 * 1.5 + n % 3}\n" for n in range(200)))
    search = {"limit": {"trials": 3}, "parameters": {"optimizer.lr": {"min": 0.001, "max": 0.01}}}
    search["scheduler"] = {"kind": "asha", "min": 1, "max": 3, "eta": 3}
    data = {"dataset": "./rows.csv", "label": "y"}
    spec = project.spec(data=data, task="regression", model={"kind": "linear"}, train={"epochs": 5}, search=search)
    trials = {trial["state"]: trial for trial in project.json("run", spec)["trials"]}
    again = repeat(project, trials["completed"]["trial"])
    assert (again["state"], again["value"], again["epochs"]) == ("completed", trials["completed"]["value"], 3)
    told = project.attempt("trial", "repeat", trials["pruned"]["trial"]).stderr
    assert "its repeat trains to the end" in told and "other results" in told


def test_a_function_has_its_packages_and_is_repeated(project: Project) -> None:
    script = """
import bonfire, numpy
def loss(x):
    import yaml
    return x + numpy.random.rand()
bonfire.tune(loss, dict(x=[1, 2]), goal="minimize", trials=2, parallel=1)
"""
    project.write("call.py", script)
    variables = {"BONFIRE_COORDINATOR": project.address, "BONFIRE_TOKEN": project.token, "PYTHONPATH": str(MODULE)}
    variables["PATH"] = f"{os.path.dirname(project.binary)}:{os.environ['PATH']}"
    done = project.execute([sys.executable, "call.py"], {**os.environ, **variables})
    assert done.returncode == 0, done.stderr
    first = project.json("trial", "show", "last")
    assert first["provenance"]["packages"].keys() >= {"numpy", "PyYAML"}
    assert repeat(project, first["trial"])["value"] == first["value"]


def test_a_killed_job_shows_what_made_it(project: Project) -> None:
    imports = "import importlib.util, os, yaml, google.protobuf\nimportlib.util.find_spec('numpy')\n"
    project.write("train.py", imports + LOGS + "os.kill(os.getpid(), 15)")
    git = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a && git rev-parse HEAD"
    commit = subprocess.check_output(git, shell=True, cwd=project.path, text=True).strip()
    eve = project.user("eve", "user")
    eve.attempt("run", "--", sys.executable, "train.py", "a {b}")
    made = eve.json("trial", "show", "last")["provenance"]
    assert made["packages"] == {name: version(name) for name in ["PyYAML", "protobuf"]}
    shown = eve.run("trial", "show", "last")
    for text in ["eve", commit, "train.py 'a {b}'", "last loss 0.5", f"PyYAML=={version('PyYAML')}"]:
        assert text in shown
    eve.run("run", "--", "echo", "hi")
    assert "echo hi" in eve.run("sweep", "list")


def test_a_repeat_is_its_callers_and_hidden_files_stay_hidden(project: Project) -> None:
    ann, bob = (project.user(name, "submitter") for name in ["ann", "bob"])
    project.write("train.py", LOGS)
    plain = ann.job()
    assert bob.json("trial", "repeat", plain)["owner"] == "bob"
    project.write("train.py", LOGS + "# walnut")
    private = ann.sweep(env={"MODE": "walnut"})[0]["trial"]
    assert "walnut" in ann.run("trial", "diff", plain, private)
    for words in [("diff", plain, private), ("diff", private, plain), ("show", private)]:
        seen = json.dumps(bob.json("trial", *words))
        assert "walnut" not in seen and "hidden from the role submitter" in seen
    assert "submitter" in bob.refusal("trial", "repeat", private)
    assert "submitter" in bob.refusal("trial", "files", private, "copy")
    for method, part in [("POST", "repeat"), ("GET", "files")]:
        with pytest.raises(urllib.error.HTTPError, match="403"):
            call(bob, f"/v1/trials/{private}/{part}", b"", method)


def test_only_its_owner_runs_a_trial_with_a_personal_key(project: Project) -> None:
    carl, dora = (project.user(name, "user") for name in ["carl", "dora"])
    carl.environment = {**os.environ, "SHOP_TOKEN": "k7Qw2walnut9Zx", "MODE": "fast"}
    project.write("train.py", LOGS + "open('state', 'w').write('1')\nbonfire.save('state')\n")
    plain, personal = (carl.sweep(env=[name])[0]["trial"] for name in ["MODE", "SHOP_TOKEN"])

    assert dora.json("trial", "repeat", plain)["owner"] == "dora"
    assert "a colleague's key" in dora.refusal("trial", "repeat", personal)
    assert "a colleague's key" in dora.json("trial", "show", personal)["provenance"]["no_repeat"]
    assert repeat(carl, personal)["state"] == "completed"

    sweep = personal.split("/")[0]
    for change in [("trial", "fork", personal), ("sweep", "edit", sweep, "--set", "resources.memory=1GiB")]:
        assert "only its owner may edit, fork or retry" in dora.refusal(*change)


def test_a_trial_without_stored_files_is_not_repeated(project: Project) -> None:
    project.write("train.py", LOGS)
    project.environment = {**os.environ, "OF_MY_SHELL": "walnut"}
    in_place = project.sweep(workdir="here")[0]["trial"]
    assert "ran in place" in project.refusal("trial", "repeat", in_place)
    assert "walnut" not in json.dumps(project.json("trial", "show", in_place))
    project.write("train.py", "import bonfire\nbonfire.log(epoch=1, loss=1 / bonfire.params['x'])")
    trials = {trial["state"]: trial["trial"] for trial in project.sweep(search=grid(x=[1, 0]))}
    before, after = trials["completed"], trials["failed"]
    project.write("train.py", LOGS)
    project.run("sweep", "retry", "last")
    assert "retry" in project.refusal("trial", "repeat", before)
    assert "retry" in project.json("trial", "diff", before, after)["not_compared"]
    assert repeat(project, after)["value"] == 0.5


def test_a_finished_program_is_registered_and_its_card_outlasts_the_sweep(project: Project) -> None:
    project.write("train.py", LOGS + "import yaml\nopen('m', 'w').write('1')\nbonfire.save('m', epoch=1)")
    trial = project.sweep("--{*}", search=grid(lr=[0.125]))[0]["trial"]
    assert "--spec" in project.refusal("model", "register", trial, "shop")
    register = ["model", "register", trial, "shop", "--spec", "tune.yaml"]
    assert "serve.command" in project.refusal(*register)
    project.spec(command=["true"], serve={"command": [sys.executable, "serve.py"]})
    for answer in [3, 4]:
        project.write("serve.py", f"import bonfire\nbonfire.serve(lambda rows: [{answer}], columns={{'x': 'number'}})")
        project.run(*register)
    assert len({one["source"] for one in project.json("model", "show", "shop")["versions"]}) == 2
    project.write("train.py", "changed = True")
    assert "may answer differently: train.py;" in project.attempt(*register).stderr
    project.run("sweep", "delete", "last")
    project.run("model", "card", "shop", "card.md")
    for text in ["| lr | 0.125 |", "train.py --lr=0.125", "| PyYAML |", "| owner |", "serve.py", "training: train.py"]:
        assert text in (project.path / "card.md").read_text()


@pytest.mark.parametrize(("logged", "unit"), [("step=n", "epoch"), ("step=n", "step"), ("step=n, epoch=n", "epoch")])
def test_steps_are_not_called_epochs(project: Project, logged: str, unit: str) -> None:
    project.write("train.py", f"import bonfire\nfor n in (2, 4, 6): bonfire.log({logged}, loss=1 / n)")
    search = grid(x=[1]) | {"scheduler": {"kind": "asha", "unit": unit, "min": 2, "max": 6}}
    done = project.attempt("run", project.spec(command=[sys.executable, "train.py", "{x}"], search=search))
    counted = "epoch" if "epoch" in logged else "step"
    assert ("unit: step" in done.stderr) == (counted != unit)
    for table in [done.stdout[done.stdout.index("rank") :], project.run("trial", "list", "last")]:
        header, row = (line.split() for line in table.splitlines()[:2])
        assert row[header.index(f"{counted}s")] == "6"
    for group in ["sweep", "trial"]:
        assert counted in project.run(group, "plot", "last")


FORMULAS = ["=1+1", "+SUM(A1)", "@sum(1)", "-2+3+cmd|' /C calc'!A0", '-hyperlink ("x")']
TEXTS = ["-O2", "--shape=(3,4)", "+49 (30) 1", "@ann (admin)", "a=f(1)", "-a|b"]


def written(project: Project, column: str, *words: str) -> tuple[list[str], str]:
    done = project.attempt(*words, "out.csv")
    assert done.returncode == 0, done.stderr
    with (project.path / "out.csv").open() as file:
        return [row[column] for row in csv.DictReader(file)], done.stderr


def test_formulas_are_escaped_or_named(project: Project) -> None:
    raw, escaped = FORMULAS + TEXTS, [f"'{text}" for text in FORMULAS] + TEXTS
    project.write("train.py", "import bonfire\nbonfire.log(epoch=1, loss=-1, **{'=m': 2})")
    project.sweep("{text}", search=grid(text=raw))
    cells, told = written(project, "text", "sweep", "export", "last")
    assert cells == escaped and "6 cells" in told and "--keep-formulas" in told
    assert written(project, "text", "sweep", "export", "last", "--keep-formulas")[0] == raw
    assert "'=m" in written(project, "key", "sweep", "export", "last", "--curves")[0]
    project.run("sweep", "export", "last", "out.json")
    assert [row["text"] for row in json.loads((project.path / "out.json").read_text())] == raw
    project.write("notes.jsonl", "\n".join(json.dumps({"text": text, "y": len(text) / 3}) for text in raw * 9))
    data = {"dataset": "./notes.jsonl", "label": "y"}
    project.run("run", project.spec(data=data, task="regression", model={"kind": "linear"}, train={"epochs": 1}))
    for words in [("dataset", "export", "notes"), ("predict", "--keep=text", "last", "notes.jsonl")]:
        cells, told = written(project, "text", *words)
        assert cells == raw * 9 and "45 cells" in told and "--escape-formulas" in told
        cells, told = written(project, "text", *words, "--escape-formulas")
        assert cells == escaped * 9 and "--escape-formulas" not in told
