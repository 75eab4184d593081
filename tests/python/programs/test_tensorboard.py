"""Metrics from event files. tests/soak/tensorboard/test_libraries.py has PyTorch, Lightning and Keras."""

import json
import os
import subprocess

import pytest

from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE
from support.scalars import SCRIPTS, check_metrics, python, read

EARLIER = """import tensorboardX
with tensorboardX.SummaryWriter("earlier") as writer:
    writer.add_scalar("Loss/val", -1e9, 1)
"""


@pytest.mark.slow
def test_the_metrics_are_those_that_tensorboard_reads(tmp_path):
    project, seeds = tmp_path / "project", list(range(int(os.environ.get("BONFIRE_EVENT_SEEDS", "4"))))
    project.mkdir()
    (project / "write.py").write_text((SCRIPTS / "write.py").read_text())
    subprocess.run([python(), "-c", EARLIER], cwd=project, check=True)
    search = {
        "objective": {"metric": "Loss/val", "goal": "minimize"},
        "sampler": {"kind": "grid"},
        "parameters": {"n": {"values": seeds}},
    }
    write_spec(project, command=[python(), "write.py", "{n}", str(tmp_path)], metrics="tensorboard", search=search)
    bonfire = commands_in(project)
    sweep = json.loads(bonfire("run", "tune.yaml", "-o", "json"))
    assert "warnings" not in sweep and len(sweep["trials"]) == len(seeds)
    folders = [tmp_path / str(trial["parameters"]["n"]) for trial in sweep["trials"]]
    for trial, scalars in zip(sweep["trials"], read(*folders), strict=True):
        check_metrics(bonfire, trial["trial"], scalars, {".:Loss/val": "Loss/val", ".:Loss/train": "Loss/train"})
        best = min(value for _, value in scalars[".:Loss/val"])
        assert (trial["epochs"], trial["value"]) == (4, pytest.approx(best))


# It never flushes its writer.
RESUMING = """import os, sys, time, tensorboardX
writer = tensorboardX.SummaryWriter("logs")
for epoch in range(int(open("last").read()) + 1 if os.path.exists("last") else 0, 3):
    time.sleep(1)
    writer.add_scalar("loss", float(sys.argv[1]) + [3, 1, 2][epoch], epoch)
    with open("last", "w") as file:
        file.write(str(epoch))
"""


def test_a_script_that_never_flushes_is_paused_and_has_its_best_checkpoint(tmp_path):
    (tmp_path / "train.py").write_text(RESUMING)
    search = {
        "objective": {"metric": "loss"},
        "sampler": {"kind": "grid"},
        "scheduler": {"kind": "asha", "min": 1, "max": 3, "eta": 3, "pause": True},
        "parameters": {"x": {"values": [0, 10, 20]}},
    }
    command, checkpoint = [python(), "train.py", "{x}"], {"files": "last"}
    write_spec(tmp_path, command=command, metrics="tensorboard", checkpoint=checkpoint, search=search)
    bonfire = commands_in(tmp_path)
    sweep = json.loads(bonfire("run", "tune.yaml", "-o", "json", "--slots=3"))
    best = json.loads(bonfire("trial", "show", "best", "-o", "json"))
    assert (best["value"], best["epochs"], best["attempts"], sweep.get("warnings")) == (1, 3, 2, None)
    points = json.loads(bonfire("trial", "metrics", "best", "-o", "json"))
    assert [(point["epoch"], point["value"]) for point in points] == [(1, 3), (2, 1), (3, 2)]
    bonfire("checkpoint", "export", "best", "exported", "--best")
    assert (tmp_path / "exported").read_text() == "1"


@pytest.mark.parametrize(
    ("file", "settings", "advice"),
    [
        ("events.out.tfevents.1", {"search": {"objective": {"metric": "loss"}}}, "set metrics: tensorboard"),
        ("run-a1.wandb", {}, "logs to W&B"),
        ("model.pt", {"metrics": "tensorboard"}, "no event file"),
    ],
)
def test_a_program_that_reports_nothing_gets_advice(tmp_path, file, settings, advice):
    write_spec(tmp_path, files=[], command=["touch", file], **settings)
    done = subprocess.run([BONFIRE, "run", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    assert advice in done.stdout + done.stderr
