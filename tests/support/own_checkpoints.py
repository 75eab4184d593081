"""Tunes a script that writes its own checkpoints, and compares it with a run by hand."""

import json
import os
import re
import subprocess

from support.paths import BONFIRE


def commands_in(folder):
    """A function that runs bonfire in a folder, and gives what it prints."""

    def bonfire(*arguments):
        done = subprocess.run([BONFIRE, *arguments], cwd=folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return bonfire


def write_spec(folder, **settings):
    (folder / "tune.yaml").write_text(json.dumps({"kind": "sweep", "version": 1, "name": "test", **settings}))


def write_optimizer(folder):
    """Stands in for PyTorch's global step hook, since importing PyTorch takes seconds."""
    (folder / "torch/optim").mkdir(parents=True)
    (folder / "torch/__init__.py").touch()
    (folder / "torch/optim/optimizer.py").write_text(
        "hooks = []\nregister_optimizer_step_pre_hook = hooks.append\ndef step(): [hook(step) for hook in hooks]\n"
    )


def check_pause_and_kill(folder, script, argument, files):
    """The better of two trials is paused after two epochs, and killed while it saves the fourth. Gives its name."""
    bonfire = commands_in(folder)
    write_spec(
        folder,
        files=[str(script)],
        command=["python3", script.name, argument, "--{*}", "--epochs={epochs}", ["--resume", "{resume}"]],
        env={"MARK": str(folder / "killed"), "EPOCH_SECONDS": "1"},
        metrics={"epoch": r"^epoch (\d+)", "loss": r" loss (\S+)"},
        checkpoint={"files": files},
        search={
            "objective": {"metric": "loss", "goal": "minimize"},
            "sampler": {"kind": "grid"},
            "scheduler": {"kind": "asha", "min": 2, "max": 6, "eta": 3, "pause": True},
            "parameters": {"lr": {"values": [0.05, 0.3, 0.4]}},
        },
    )
    bonfire("run", "tune.yaml", "--quiet", "--workers=1", "--slots=1")
    best = json.loads(bonfire("sweep", "show", "last", "-o", "json"))["best"]
    log = bonfire("trial", "logs", best["trial"])
    assert (folder / "killed").exists(), log
    assert re.findall(r"restored \S+ of step (\d+)", log) == ["2", "3"], log

    (folder / "by-hand").mkdir()
    command = ["python3", script, argument, "--lr=0.05", "--epochs=6"]
    variables = {**os.environ, "MARK": str(folder / "killed")}
    expected = subprocess.check_output(command, cwd=folder / "by-hand", env=variables, text=True)
    losses = [float(loss) for loss in re.findall(r" loss (\S+)", expected)]
    assert losses.index(min(losses)) == 1
    assert (best["parameters"], best["value"]) == ({"lr": 0.05}, min(losses))
    points = json.loads(bonfire("trial", "metrics", best["trial"], "-o", "json"))
    assert [point["value"] for point in points if point["key"] == "loss"] == losses, log
    assert re.findall(r"best weight \S+", log) == re.findall(r"best weight \S+", expected), log
    saved = json.loads(bonfire("checkpoint", "list", "best", "-o", "json"))
    assert sorted((one["epoch"], one["value"]) for one in saved) == [(2, losses[1]), (6, losses[5])]
    return best["trial"]
