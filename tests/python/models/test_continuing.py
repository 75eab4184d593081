"""Training longer, forks, and checkpoints that continue on another fleet."""

import json
import subprocess
import sys

import pytest

from continued import Project, rows
from model_folder import note

SCRIPT = """
import json, os, sys
from pathlib import Path
lr, epochs, path = float(sys.argv[1]), int(sys.argv[2]), Path("out/last.json")
epoch, x = json.loads(path.read_text()) if path.exists() else (0, 1.0)
path.parent.mkdir(exist_ok=True)
for epoch in range(epoch + 1, epochs + 1):
    x *= 1 - lr
    print(f"epoch {epoch} loss {x}", flush=True)
    path.write_text(json.dumps([epoch, x]))
"""


@pytest.fixture
def here(tmp_path):
    return Project(tmp_path / "here")


def grid(*rates, **objective):
    parameters = {"optimizer.lr": {"values": list(rates)}}
    return {"objective": {"metric": "valid.loss", **objective}, "sampler": {"kind": "grid"}, "parameters": parameters}


def write_program(project, epochs="{epochs}"):
    (project.path / "train.py").write_text(SCRIPT)
    spec = {"kind": "sweep", "version": 1, "name": "p", "command": [sys.executable, "train.py", "{lr}", epochs]}
    spec |= {"files": ["train.py"], "train": {"epochs": 3}, "checkpoint": {"files": "out/last.json"}}
    spec["metrics"] = {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"}
    spec["search"] = {"objective": {"metric": "loss", "goal": "minimize"}, "sampler": {"kind": "grid"}}
    spec["search"]["parameters"] = {"lr": {"values": [0.5]}}
    (project.path / "p.yaml").write_text(json.dumps(spec))


def test_the_printed_rates_are_the_logged_ones_and_an_export_has_the_spec_of_its_stage(here):
    here.run("run", "s.yaml", "--set=train.log_every=1")
    said = note(here.run("trial", "resume", "last/0", "--epochs=12"), "learning rate goes")
    rates = {point["step"]: point["value"] for point in here.json("trial", "metrics", "last/0", "--key=lr")}
    before, after = (float(said.split(word)[1].split()[0]) for word in [" from ", " to "])
    assert (before, after) == pytest.approx((rates[16], rates[17]), rel=0.01)

    here.run("trial", "fork", "last/0", "--epochs=14", "--set=schedule.kind=step", "--set=schedule.every=2")
    here.exported("last/0@16")
    assert here.description()["spec"]["train"]["epochs"] == 4
    stages = here.show("last/1")["stages"]
    assert [(stage["from_step"], stage["epochs"]) for stage in stages] == [(0, 4), (16, 12), (48, 14)]
    assert "from step 48" in here.run("trial", "diff", "last/0", "last/1")


@pytest.mark.slow
@pytest.mark.parametrize("schedule", [{}, {"kind": "constant", "warmup": 0}])
def test_a_search_gets_more_epochs_only_if_its_schedule_stays(here, schedule):
    here.write(search=grid(0.02), schedule=schedule)
    here.run("run", "s.yaml")
    here.write(search=grid(0.01, 0.02), schedule=schedule, train={"epochs": 8})
    if not schedule:
        assert "would not be that of a new search" in here.attempt("run", "s.yaml", "--resume").stderr
        return

    def values():
        return {t["parameters"]["optimizer.lr"]: t["value"] for t in here.json("sweep", "show", "last")["trials"]}

    here.run("run", "s.yaml", "--resume")
    continued = values()
    here.run("run", "s.yaml", "--name=fresh")
    assert continued == values()


def test_a_damaged_optimiser_state_does_not_cost_the_finished_weights(here):
    here.run("run", "s.yaml")
    weights = here.exported()
    parts = here.json("checkpoint", "show", "last")["contents"]["parts"]
    [chunk] = next(part for part in parts if part["name"] == "optimizer")["chunks"]
    copies = list((here.path / "bonfire-data").rglob(chunk["digest"]))
    for copy in copies:
        copy.chmod(0o600)
        copy.write_bytes(copy.read_bytes()[:-4] + b"rot!")
    done = here.attempt("trial", "resume", "last/0", "--epochs=8")
    assert copies and done.returncode == 1 and "is damaged" in done.stderr, done.stderr
    assert here.exported("last/0@16") == weights
    here.run("run", "s.yaml", "--set=model.from=last/0@16")


def test_the_completed_checkpoint_outlasts_all_rules_of_retention(here):
    here.write(search=grid(0.02, 0.00001, value="last"), checkpoint={"keep": {"trials": 2, "best": 0}})
    here.run("run", "s.yaml")
    worst = max(here.json("trial", "list", "last"), key=lambda trial: trial["value"])["trial"]
    here.run("trial", "resume", worst, "--epochs=6", "--set=checkpoint.keep.trials=1")
    assert here.steps(worst) == [16, 24]


def test_a_better_fork_does_not_cost_its_parent_the_completed_checkpoint(here):
    here.write(search=grid(0.005), checkpoint={"keep": {"trials": 1}})
    here.run("run", "s.yaml")
    weights = here.exported()
    assert here.json("trial", "fork", "last/0", "--epochs=20")["value"] < here.show("last/0")["value"]
    assert here.exported("last/0") == weights


def test_every_nth_checkpoint_is_kept_from_an_edit_on(here):
    here.run("run", "s.yaml", "--set=checkpoint.keep.best=0")
    here.run("sweep", "edit", "last", "--set=checkpoint.keep.every=3")
    here.run("trial", "resume", "last/0", "--epochs=11")
    assert here.steps() == [16, 28, 40, 44]


def test_every_nth_checkpoint_is_kept_when_saves_outrun_the_uploads(here):
    here.write(checkpoint={"every": "1 step", "keep": {"best": 0, "every": 5}})
    here.run("run", "s.yaml", "--set=train.epochs=10")
    assert here.steps() == list(range(5, 41, 5))


def test_resume_names_what_differs(here):
    here.run("run", "s.yaml")
    done = here.attempt("run", "s.yaml", "--resume", "--set=data.batch=30")
    assert done.returncode == 3 and "data.batch is 30 instead of 24" in done.stderr, done.stderr
    rows(130).to_csv(here.path / "rows.csv", index=False)
    done = here.attempt("run", "s.yaml", "--resume")
    assert done.returncode == 3 and "data.dataset has other data" in done.stderr, done.stderr


def test_a_fork_takes_the_best_checkpoint_and_the_seed_of_its_parent(here):
    here.write(search=grid(0.02, 0.01) | {"confirm": {"trials": 2, "seeds": 2}}, checkpoint={"keep": {"last": 4}})
    here.run("run", "s.yaml")
    repeat = next(trial["trial"] for trial in here.json("trial", "list", "last") if trial.get("repeats"))
    fork = here.json("trial", "fork", f"{repeat}@8")["trial"]
    assert here.exported(fork) == here.exported(repeat)

    best = here.json("checkpoint", "show", "last/0", "--best")["checkpoint"]
    assert here.json("trial", "fork", "last/0", "--best", "--epochs=5")["parent"] == best
    assert "--epochs" in here.refusal("trial", "fork", "last/0")
    assert "model.from" in here.refusal("trial", "fork", "last/0@8", "--set=data.batch=8")


def test_a_checkpoint_continues_with_its_parameters_and_only_on_its_rows(here, tmp_path):
    search = grid(0.02, 0.005)
    search["parameters"]["model.hidden[0]"] = {"values": [5]}
    here.write(search=search, checkpoint={"keep": {"last": 4}})
    here.run("run", "s.yaml")
    weights = here.exported("last/1")
    here.exported("last/1@8", "--all")
    there, archive = Project(tmp_path / "there", search=search), here.path / "model.checkpoint"
    there.run("run", "s.yaml", "--from-checkpoint", str(here.path / "model.safetensors"))
    assert there.exported() == weights and len(there.json("trial", "list", "last")) == 1

    content = archive.read_bytes()
    middle = len(content) // 2
    for name, changed, part in [
        ("cut", content[: middle // 512 * 512], "damaged"),
        ("edited", content.replace(b'"epochs":4', b'"epochs":5', 1), "damaged"),
        ("foreign", b"not a checkpoint", "no exported checkpoint"),
    ]:
        (there.path / name).write_bytes(changed)
        assert part in there.refusal("run", "s.yaml", "--from-checkpoint", name)
    assert "data.batch" in there.refusal("run", "s.yaml", f"--from-checkpoint={archive}", "--set=data.batch=8")
    assert "nothing left" in there.refusal("run", "s.yaml", f"--from-checkpoint={archive}", "--set=train.epochs=2")
    rows(121).to_csv(there.path / "rows.csv", index=False)
    assert "model.from" in there.refusal("sweep", "submit", "s.yaml", f"--from-checkpoint={archive}")
    assert len(there.json("sweep", "list")) == 1


def test_trees_continue_on_another_fleet(here, tmp_path):
    spec = {"model": {"kind": "trees"}, "optimizer": {}, "train": {"epochs": 40}, "checkpoint": {"keep": {"last": 2}}}
    here.write(**spec)
    here.run("run", "s.yaml")
    weights = here.exported()
    here.exported("last/0@20", "--all")
    there = Project(tmp_path / "there", **spec)
    there.run("run", "s.yaml", f"--from-checkpoint={here.path}/model.checkpoint")
    assert there.exported() == weights


def test_a_program_is_forked_from_its_last_checkpoint_and_continues_a_run_by_hand(here):
    write_program(here)
    here.run("run", "p.yaml")
    assert here.json("trial", "fork", "last/0", "--epochs=5", "--set=lr=0.75")["value"] == 0.5**3 * 0.25**2

    subprocess.run([sys.executable, "train.py", "0.75", "2"], cwd=here.path, check=True, capture_output=True)
    (here.path / "out/last.json").rename(here.path / "by-hand.json")
    assert "warning" not in here.run("run", "p.yaml", "--from-checkpoint=by-hand.json")
    assert (here.show()["epochs"], here.show()["value"]) == (3, 0.25**2 * 0.5)

    here.run("checkpoint", "export", "last", "exported", "--all")
    here.run("run", "p.yaml", "--from-checkpoint=exported", "--set=train.epochs=4")
    assert here.show()["value"] == 0.25**2 * 0.5**2
    several = "--set=search.parameters.lr.values=[0.1, 0.2]"
    assert "search.start" in here.refusal("run", "p.yaml", "--from-checkpoint=by-hand.json", several)
    two_files = "--set=checkpoint.files=[out/last.json, best.json]"
    assert "starts without best.json" in here.run("run", "p.yaml", "--from-checkpoint=by-hand.json", two_files)


def test_a_program_that_ignores_its_imported_checkpoint_is_reported(here):
    write_program(here)
    (here.path / "train.py").write_text(SCRIPT.replace("if path.exists()", "if False"))
    (here.path / "by-hand.json").write_text("[2, 0.5]")
    assert "seems to ignore the checkpoint" in here.run("run", "p.yaml", "--from-checkpoint=by-hand.json")


def test_a_program_that_takes_no_further_step_is_reported(here):
    write_program(here, epochs="3")
    here.run("run", "p.yaml")
    done = here.attempt("trial", "resume", "last/0", "--epochs=6")
    assert "without training further" in done.stderr, done.stderr
