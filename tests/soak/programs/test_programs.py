"""Programs with the real PyTorch, Lightning, transformers and scikit-learn. Start it with scripts/soak.sh programs."""

import json
import re
import shutil
import subprocess
from contextlib import ExitStack

import pytest

import torch_programs
from support.fleet import fleet
from support.paths import BONFIRE, ROOT
from support.waiting import wait_until
from torch_programs import HERE, coordinator, document, wait_for, worker

torch_on_path = torch_programs.torch_on_path


def submit(running, script, *arguments, **settings):
    """Starts a script of this folder, and gives the name of its trial."""
    spec = {"kind": "sweep", "version": 1, "name": "test", "files": [str(HERE / script)]}
    path = running.data.parent / "spec.yaml"
    path.write_text(json.dumps({**spec, "command": ["python3", script, *arguments], **settings}))
    sweep = running.run("sweep", "submit", str(path)).strip()
    wait_until(lambda: document(running, "trial", "list", sweep))
    return f"{sweep}/0"


@pytest.mark.parametrize("ranks", [1, 2])
@pytest.mark.parametrize("library", ["lightning", "transformers"])
def test_a_callback_continues_after_a_kill_and_a_stop(tmp_path, library, ranks):
    with coordinator(tmp_path / "data") as running, ExitStack() as stack:
        folders = [tmp_path / f"worker-{number}" for number in range(ranks)]
        workers = {folder: stack.enter_context(worker(running, folder)) for folder in folders}
        trial = submit(running, "interrupted.py", library, resources={"workers": ranks}, retry={"attempts": 2})
        log = wait_for(running, trial, lambda _, log: "waiting for a stop" in log)
        # Only the worker of the last rank is shut down. The first rank must not take that for the end of the training.
        [leaving] = [folder for folder in folders if f"waiting for a stop: {folder}" in log]
        workers[leaving].terminate()
        workers[leaving].wait()
        stack.enter_context(worker(running, tmp_path / "new"))
        log = wait_for(running, trial, lambda state, _: state == "completed")
        points = document(running, "trial", "metrics", trial)

    # The kill loses the steps since the end of the first epoch. The stop loses none.
    expected = {1: range(1, 8), 2: range(5, 11), 3: range(11, 17)}
    steps = [(int(attempt), int(step)) for attempt, step in re.findall(r"attempt (\d) step (\d+)", log)]
    assert steps == [(attempt, step) for attempt, steps in expected.items() for step in steps], log
    assert re.findall(r"attempt (\d) has the weights of an undisturbed run", log) == ["3"] * ranks
    ends = [(4, 1), (8, 2), (12, 3), (16, 4)]
    assert [(point["step"], point["epoch"]) for point in points if point["key"] == "eval_loss"] == ends
    if library == "lightning":
        assert [(point["value"], point["epoch"]) for point in points if point["key"] == "steps"] == ends


def test_stacks_show_the_rank_for_which_the_others_wait(tmp_path):
    with fleet(tmp_path / "data", "--workers", "3", "--slots", "1") as running:
        trial = submit(running, "stuck.py", resources={"workers": 3})
        wait_for(running, trial, lambda _, log: all(f"step 1 of rank {rank}" in log for rank in range(3)))
        # The ranks need a moment from their last line to the place where they wait.
        expected = [(["0", "1"], "train_step"), (["2"], "next_batch")]
        for _ in range(20):
            text = running.run("trial", "stacks", trial)
            found = [
                (re.findall(r"^rank (\d)", stack, re.M), "".join(re.findall("train_step|next_batch", stack)))
                for stack in text.strip().split("\n\n")
            ]
            if found == expected:
                break
        assert found == expected, text
        assert document(running, "trial", "show", trial)["state"] == "running"
        running.run("sweep", "cancel", "last")


def run_example(tmp_path, name):
    """Runs the command of the manual. Gives the best trial, and a function that runs further commands."""
    [command] = re.findall(rf"`bonfire (run examples/{name}/[^`]+)`", (ROOT / "docs/reference/programs.md").read_text())
    shutil.copytree(ROOT / "examples" / name, tmp_path / "examples" / name)

    def bonfire(*arguments):
        done = subprocess.run([BONFIRE, *arguments], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    bonfire(*command.split())
    sweep = json.loads(bonfire("sweep", "show", "last", "-o", "json"))
    assert {trial["state"] for trial in sweep["trials"]} == {"completed"}
    return sweep["best"], bonfire


def test_the_torchrun_example_keeps_its_weights(tmp_path):
    best, bonfire = run_example(tmp_path, "torchrun")
    assert best["value"] < 0.05
    points = json.loads(bonfire("trial", "metrics", best["trial"], "-o", "json"))
    assert [point["epoch"] for point in points if point["key"] == "val_loss"] == list(range(1, 11))
    assert "runs/last.pt" in bonfire("trial", "artifact", "list", best["trial"])


def test_the_transformers_example_saves_a_model(tmp_path):
    best, bonfire = run_example(tmp_path, "transformers")
    assert best["value"] < 0.65  # guessing gives 0.69
    bonfire("checkpoint", "export", best["trial"], "model")
    assert list(tmp_path.glob("model/**/model.safetensors"))


def test_the_random_forest_example_prints_its_score(tmp_path):
    best, _ = run_example(tmp_path, "random-forest")
    assert 0.85 < best["value"] <= 1
