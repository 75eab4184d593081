"""A restart does not change who wins: the mark for extra training, and `checkpoint.resume: false`."""

import json
import subprocess

import pytest

from outcomes import grid, warnings_of
from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import BONFIRE

# The weights are the number of their steps. The trial with the lower rate is killed once, in its fourth epoch.
SCRIPT = """import bonfire, os, sys
from torch.optim.optimizer import step
lr, batches = float(sys.argv[1]), int(sys.argv[2])
done, w = map(int, open("last").read().split()) if os.path.exists("last") else (0, 0)
for epoch in EPOCHS:
    for _ in range(batches): STEP; w += 1
    print("epoch", epoch, "loss", (1 - lr) ** w)
    if epoch == 4 and lr == 0.1 and not os.path.exists(MARK): open(MARK, "w").close(); os.kill(os.getpid(), 9)
    SAVE
"""
WRITES = 'open("last", "w").write(f"{epoch} {w}")'
CONTINUES = "range(done + 1, 7)"
TRAINS_MORE = "range(done + 1, done + 7)"


def write_project(folder, epochs, has_optimizer=True, batches=(2,), **checkpoint):
    """Without an optimiser, the script hands its checkpoints in."""
    write_optimizer(folder)
    script = SCRIPT.replace("EPOCHS", epochs).replace("MARK", repr(str(folder / "killed")))
    if has_optimizer:
        script = script.replace("STEP", "step()").replace("SAVE", WRITES)
        checkpoint["files"] = "last"
    else:
        script = script.replace("STEP", "pass").replace("SAVE", f'{WRITES}; bonfire.save("last")')
        script = script.replace('print("epoch", epoch, "loss", ', "bonfire.log(epoch=epoch, loss=")
        script = script.replace(
            'open("last").read().split()) if os.path.exists("last")',
            "open(bonfire.resume).read().split()) if bonfire.resume",
        )
    (folder / "train.py").write_text(script)
    settings = {"metrics": {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"}} if has_optimizer else {}
    if checkpoint:
        settings["checkpoint"] = checkpoint
    search = grid(lr=[0.1, 0.11], batches=list(batches))
    write_spec(folder, command=["python3", "train.py", "{lr}", "{batches}"], search=search, **settings)


def sweep_and_restarted_trial(folder):
    sweep = json.loads(commands_in(folder)("sweep", "show", "last", "-o", "json"))
    (restarted,) = [trial for trial in sweep["trials"] if trial["attempts"] == 2]
    return sweep, restarted


def exported_steps(folder, trial):
    commands_in(folder)("checkpoint", "export", trial, "exported", "--best")
    path = folder / "exported"
    return int((path / "last" if path.is_dir() else path).read_text().split()[1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("epochs", "has_optimizer", "mark"),
    [
        (TRAINS_MORE, True, "18 steps instead of 12"),
        ("range(1, 7)", True, "18 steps instead of 12"),
        (TRAINS_MORE, False, "9 evaluations instead of 6"),
    ],
)
def test_training_that_a_restart_has_added_is_marked_and_does_not_count(tmp_path, epochs, has_optimizer, mark):
    write_project(tmp_path, epochs, has_optimizer)
    warnings_of(tmp_path, "run", "tune.yaml")
    sweep, restarted = sweep_and_restarted_trial(tmp_path)
    assert [trial for trial in sweep["trials"] if "extra_training" in trial] == [restarted]
    assert restarted["trained"]["steps"] == (18 if has_optimizer else None)
    bonfire = commands_in(tmp_path)
    assert f"{restarted['trial']} trained longer after a restart: {mark}" in bonfire("sweep", "show", "last")
    assert mark in bonfire("trial", "show", restarted["trial"])
    # If the epochs begin again, only the training before the restart is known to be fair.
    steps = 12 if epochs == TRAINS_MORE else 6
    assert (sweep["best"]["parameters"]["lr"], restarted["value"]) == (0.11, 0.9**steps)
    assert exported_steps(tmp_path, "best") == 12


def test_an_honest_restart_is_not_marked_and_each_checkpoint_has_its_steps(tmp_path):
    write_project(tmp_path, CONTINUES, batches=(3, 2))
    assert warnings_of(tmp_path, "run", "tune.yaml", "--slots=1") == {}
    sweep, restarted = sweep_and_restarted_trial(tmp_path)
    assert not any("extra_training" in trial for trial in sweep["trials"])
    shown = json.loads(commands_in(tmp_path)("checkpoint", "show", restarted["trial"], "-o", "json"))
    counted = {"steps": exported_steps(tmp_path, restarted["trial"]), "evaluations": 6, "epochs": 6}
    assert shown["contents"]["trained"] == restarted["trained"] == counted


def test_without_resuming_a_killed_trial_gains_nothing(tmp_path):
    write_project(tmp_path, TRAINS_MORE, resume=False)
    assert warnings_of(tmp_path, "run", "tune.yaml") == {}
    sweep, restarted = sweep_and_restarted_trial(tmp_path)
    assert sweep["best"]["parameters"]["lr"] == 0.11
    assert restarted["value"] == 0.9**12
    assert exported_steps(tmp_path, restarted["trial"]) == 12

    for refused in (
        ["trial", "fork", "best", "--epochs", "9"],
        ["trial", "resume", "best", "--epochs", "9"],
        ["run", "tune.yaml", "--from-checkpoint", "exported"],
        ["validate", "tune.yaml", "--set", "workdir=here"],
        ["validate", "tune.yaml", "--set", "search.scheduler={kind: asha, min: 2, max: 6, pause: true}"],
    ):
        done = subprocess.run([BONFIRE, *refused], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode != 0 and "checkpoint.resume" in done.stderr, done.stderr


def test_without_resuming_a_failed_restart_does_not_cost_the_weights(tmp_path):
    write_project(tmp_path, f"sys.exit(1) if os.path.exists(MARK) and lr == 0.1 else {CONTINUES}", resume=False)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    failed = json.loads(bonfire("trial", "show", "last/0", "-o", "json"))
    assert (failed["state"], failed["value"], failed["checkpoints"]) == ("failed", None, [])
    assert exported_steps(tmp_path, failed["earlier_checkpoint"]["checkpoint"]) == 6
    export = [BONFIRE, "checkpoint", "export", "last/0", "newest"]
    done = subprocess.run(export, cwd=tmp_path, capture_output=True, text=True)
    assert failed["earlier_checkpoint"]["checkpoint"] in done.stderr
