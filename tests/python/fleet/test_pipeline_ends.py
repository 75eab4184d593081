"""The values of inputs, pipelines from Python, and the commands for a whole pipeline."""

import json
import os
import subprocess
import sys

import pytest

from support.paths import ROOT
from support.team import team
from support.waiting import wait_until


@pytest.fixture(scope="module")
def fleet():
    with team() as fleet:
        for name in ["ann", "bob"]:
            fleet.add(name, "submitter")
        fleet.start_worker("first")
        yield fleet


def step(name, script, **more):
    return {"kind": "sweep", "version": 1, "name": name, "command": ["sh", "-ec", script], "files": [], **more}


def grid(**values):
    return {"sampler": {"kind": "grid"}, "parameters": {name: {"values": all} for name, all in values.items()}}


def write(folder, *steps):
    (folder / "steps.yaml").write_text("\n---\n".join(map(json.dumps, steps)))
    return folder / "steps.yaml"


def ask(fleet, *words):
    process = fleet.start("ann", *words, "-o", "json")
    output, errors = process.communicate(timeout=240)
    assert process.returncode == 0, (output + errors).decode()
    return json.loads(output)


def steps_of(fleet, *words):
    return [one["sweep"] for one in ask(fleet, *words)["steps"]]


def sweeps(fleet):
    return {row["sweep"]: row["state"] for row in fleet.json("sweep", "list")}


TUNE = step(
    "tune",
    "echo loss {lr} {amp}; echo rows > rows.csv",
    metrics={"loss": r"loss (\S+)"},
    search=grid(lr=[0.5, 0.25], amp=[True]) | {"objective": {"metric": "loss", "goal": "minimize"}},
)
ROWS = step("rows", "echo a,label > t.csv; for i in $(seq 60); do echo $i,c$((i / 31)) >> t.csv; done")
TRAIN = {"kind": "sweep", "version": 1, "name": "train", "task": "classification", "inputs": {"rows": "rows"}}
TRAIN |= {"data": {"dataset": "{inputs.rows}/t.csv", "label": "label", "batch": 16}}
TRAIN |= {"model": {"kind": "linear"}, "train": {"epochs": 1}}


def test_a_step_gets_the_winner_and_the_paths_in_its_command_env_and_parameters(fleet, tmp_path):
    words = "{inputs.best.trial} {inputs.best.lr} {inputs.best.amp?--amp} {inputs.best.amp|python}"
    words += " $RATE $(cat $ROWS {file})"
    use = step(
        "use",
        f"echo {words} $OTHER > {tmp_path}/got; cp $BONFIRE_PARAMS {tmp_path}/params",
        inputs={"best": "tune"},
        env={"ROWS": "{inputs.best}/rows.csv", "RATE": "lr={inputs.best.lr}", "OTHER": "{{a}}${inputs.b}"},
        search=grid(file=["{inputs.best}/rows.csv"], rate=["{inputs.best.lr}"]),
    )
    tune, use = steps_of(fleet, "run", write(tmp_path, TUNE, use))
    best = fleet.json("sweep", "show", tune)["best"]["trial"]
    assert (tmp_path / "got").read_text() == f"{best} 0.25 --amp True lr=0.25 rows rows {{{{a}}}}${{inputs.b}}\n"
    assert json.loads((tmp_path / "params").read_text())["parameters"]["rate"] == 0.25
    assert f"{best} 0.25 --amp" in json.dumps(fleet.json("trial", "show", f"{use}/0"))


@pytest.mark.parametrize(
    ("first", "more", "said"),
    [
        (TUNE, {"command": ["echo", "{inputs.a.lrr}"]}, "tune has no parameter lrr for {inputs.a.lrr}"),
        (TUNE, {"env": {"A": "{inputs.b}"}}, "env.A: inputs has no entry b"),
        (TUNE, {"search": grid(x=["{inputs.b.lr}"])}, "search.parameters.x: inputs has no entry b"),
        (step("tune", "echo {x}", search=grid(x=[1, 2])), {"env": {"A": "{inputs.a.trial}"}}, "is an array"),
    ],
)
def test_a_placeholder_that_cannot_be_filled_is_refused(fleet, tmp_path, first, more, said):
    file = write(tmp_path, first, step("use", ":", inputs={"a": "tune"}) | more)
    assert said in " ".join(fleet.by("ann", "validate", file, code=2).split())


def test_a_step_registers_its_own_winner_and_one_command_deletes_all_that_is_left(fleet, tmp_path):
    register = f"{fleet.binary} model register --coordinator {fleet.address} --token-file {fleet.folder}/ann.token"
    script = f"{register} {{inputs.model.trial}} by-trial; {register} {{inputs.model}} by-path"
    file = write(tmp_path, ROWS, TRAIN, step("register", script, inputs={"model": "train"}))
    before = sweeps(fleet)
    steps_of(fleet, "run", file)
    _, train, last = steps_of(fleet, "run", file, "--resume", "--set=train:train.epochs=2", "--set=train:data.batch=8")
    for name in ["by-trial", "by-path"]:
        wait_until(lambda name=name: f"{train}/0 is version 2 of {name}" in fleet.run("trial", "logs", f"{last}/0"), 30)

    assert f"inputs-of-{train}" in sweeps(fleet)
    assert f"{train}-rows" in ask(fleet, "sweep", "delete", "--pipeline", last)["datasets"]
    assert sweeps(fleet) == before and fleet.json("dataset", "list") == []


def test_one_command_cancels_a_pipeline_and_spares_other_runs_and_users(fleet, tmp_path):
    file = write(tmp_path, step("a", "exec sleep 600"), step("b", ":", after="a"), step("apart", "exec sleep 600"))
    first, second = [steps_of(fleet, "sweep", "submit", file) for _ in range(2)]
    theirs = fleet.by("bob", "sweep", "submit", "--after", first[0], "--", "true").split()[0]
    assert "sweep cancel --pipeline" in fleet.by("ann", "sweep", "delete", "--pipeline", file, code=1)

    assert sorted(ask(fleet, "sweep", "cancel", "--pipeline", first[1])["cancelled"]) == sorted(first)
    wait_until(lambda: {sweeps(fleet)[name] for name in first} == {"cancelled"})
    assert {sweeps(fleet)[name] for name in [*second, theirs]} == {"running"}
    assert f"{theirs} still needs" in fleet.by("ann", "sweep", "delete", "--pipeline", first[1], code=1)
    assert set(first) <= set(sweeps(fleet))

    fleet.by("bob", "sweep", "cancel", theirs)
    assert sorted(ask(fleet, "sweep", "cancel", "--pipeline", file)["cancelled"]) == sorted(second)
    wait_until(lambda: {sweeps(fleet)[name] for name in second} == {"cancelled"})
    assert sorted(ask(fleet, "sweep", "delete", "--pipeline", file)["deleted"]) == sorted(first + second)
    assert "none of your sweeps" in fleet.by("ann", "sweep", "delete", "--pipeline", file, code=3)


def test_python_returns_the_steps_of_a_pipeline(fleet, tmp_path):
    write(tmp_path, TUNE, step("use", ":", after="tune"))
    (tmp_path / "broken.yaml").write_text((tmp_path / "steps.yaml").read_text().replace("echo loss", "oops; echo loss"))
    script = f"""
import bonfire
fleet = dict(coordinator="{fleet.address}", token_file="{fleet.folder}/ann.token", quiet=True)
steps = bonfire.run("steps.yaml", **fleet)
assert list(steps) == ["tune", "use"] and steps["tune"].best["parameters"]["lr"] == 0.25
later = bonfire.run("steps.yaml", wait=False, **fleet)
assert list(later) == ["tune", "use"] and later["use"].name != steps["use"].name
assert [step.state for step in later.wait().steps] == ["completed", "completed"]
again = bonfire.run("steps.yaml", wait=False, resume=True, **fleet).wait()
assert again["use"].name == later["use"].name
try:
    bonfire.run("broken.yaml", **fleet)
except bonfire.TrialError as error:
    print(error)
"""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/bonfire").symlink_to(fleet.binary)
    env = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "PYTHONPATH": str(ROOT / "python")}
    done = subprocess.run([sys.executable, "-B", "-c", script], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert done.returncode == 0 and "oops" in done.stdout, done.stderr


@pytest.mark.parametrize("layout", ["{0}\n---\n# {1}\n", "# {1}\n---\n{0}\n---\n", "---\n# {1}\n---\n{0}\n"])
def test_a_file_stays_valid_when_one_step_is_left(fleet, tmp_path, layout):
    left = step("left", f"touch {tmp_path}/ran")
    (tmp_path / "steps.yaml").write_text(layout.format(json.dumps(left), json.dumps(step("gone", ":"))))
    fleet.by("ann", "validate", tmp_path / "steps.yaml")
    fleet.by("ann", "run", tmp_path / "steps.yaml")
    assert (tmp_path / "ran").exists()
