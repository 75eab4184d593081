"""Scripts that were not written for bonfire: their checkpoints, their setup and their errors."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from outcomes import grid, warnings_of
from support.fleet import fleet
from support.own_checkpoints import check_pause_and_kill, commands_in, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("style", ["open", "append", "folder", "save-first"])
def test_a_script_that_saves_slowly_survives_a_pause_and_a_kill(tmp_path, style):
    trial = check_pause_and_kill(tmp_path, Path(__file__).with_name("slow_saver.py"), style, ["out/last", "out/best"])
    commands_in(tmp_path)("checkpoint", "export", trial, "--best", "exported")
    path = tmp_path / "exported"
    parts = sorted(path.iterdir()) if style == "folder" else [path]
    assert json.loads("".join(part.read_text() for part in parts))["epoch"] == 2


def test_a_pattern_without_a_match_gives_a_warning(tmp_path):
    bonfire = commands_in(tmp_path)
    write_spec(tmp_path, files=[], command=["touch", "model.pt"], checkpoint={"files": "*.ckpt"})
    assert "*.ckpt" in warnings_of(tmp_path, "run", "tune.yaml")["no-checkpoint"]
    assert "wrote nothing that matches checkpoint.files: *.ckpt" in bonfire("trial", "logs", "last")


def test_a_retry_completes_a_trial_only_with_a_value(tmp_path):
    # Both cases have nothing left to train at their second start, but one evaluates its checkpoint again.
    script = "if [ ! -f last ] || [ {case} = evaluates ]; then echo loss 1; fi; [ -f last ] || echo weights > last"
    search = grid(case=["evaluates", "ends"])
    spec = {"command": ["sh", "-c", script], "checkpoint": {"files": "last"}, "search": search}
    (tmp_path / "notes.txt").touch()
    write_spec(tmp_path, **spec, metrics={"loss": r"lsos (\S+)"})
    first = subprocess.run([BONFIRE, "run", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    assert "start anew" in first.stdout and "sweep retry" not in first.stdout, first
    write_spec(tmp_path, **spec, metrics={"loss": r"loss (\S+)"})
    retry = subprocess.run([BONFIRE, "sweep", "retry", "last", "-ojson"], cwd=tmp_path, capture_output=True, text=True)
    sweep = json.loads(retry.stdout)
    evaluates, ends = sweep["trials"]
    assert (evaluates["state"], evaluates["value"], ends["state"]) == ("completed", 1, "failed")
    assert "nothing left to train" in ends["reason"] and "earlier epochs" in retry.stderr
    assert "no-checkpoint" not in retry.stdout
    commands_in(tmp_path)("checkpoint", "export", ends["trial"], "kept")
    assert (tmp_path / "kept").read_text() == "weights\n"


@pytest.mark.slow
def test_setup_follows_its_variables_and_serves_the_commands_of_the_worker(tmp_path, monkeypatch):
    """pytest stands for a command such as torchrun."""
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    bonfire = commands_in(tmp_path)
    (tmp_path / "test_it.py").write_text("import corpus\ndef test_it(): print('trains on', corpus.name)")
    setup = 'cd "$VIRTUAL_ENV"/lib/*/site-packages && echo "name = \'$CORPUS\'" > corpus.py'
    write_spec(tmp_path, files=["test_it.py"], command=["pytest", "-s", "test_it.py"], env=["CORPUS"], setup=setup)
    for corpus, runs_setup in [("small", True), ("large", True), ("small", False)]:
        monkeypatch.setenv("CORPUS", corpus)
        bonfire("run", "tune.yaml", "--quiet")
        log = bonfire("trial", "logs", "last")
        assert (f"trains on {corpus}" in log, "setup: " in log) == (True, runs_setup), log


def test_the_reason_is_the_exception_and_not_what_follows_it(tmp_path):
    script = "import atexit; atexit.register(print, 'set the environment variable FULL_ERROR'); int('odd')"
    write_spec(tmp_path, files=[], command=["python3", "-c", script])
    done = subprocess.run([BONFIRE, "run", "tune.yaml", "-o", "json"], cwd=tmp_path, capture_output=True)
    reason = json.loads(done.stdout)["trials"][0]["reason"]
    assert reason.splitlines()[0].endswith("exit code 1: ValueError: invalid literal for int() with base 10: 'odd'")


def test_a_checkpoint_of_an_epoch_without_an_evaluation_has_no_value(tmp_path):
    bonfire = commands_in(tmp_path)
    script = """for epoch in 1 2 3 4 5; do echo Epoch $epoch; sleep 2
        case $epoch in 1) echo loss 0.2;; 4) echo $epoch >last;; 5) echo loss 0.9;; esac; [ $epoch != 4 ] || sleep 2
    done"""
    write_spec(
        tmp_path,
        files=[],
        command=["sh", "-c", script],
        metrics={"epoch": r"Epoch (\d+)", "loss": r"loss (\S+)"},
        checkpoint={"files": "last"},
        search={"objective": {"metric": "loss"}},
    )
    bonfire("run", "tune.yaml", "--quiet")
    assert [one["value"] for one in json.loads(bonfire("checkpoint", "list", "last", "-o", "json"))] == [None]
    done = subprocess.run([BONFIRE, "checkpoint", "export", "best", "out", "--best"], cwd=tmp_path, capture_output=True)
    assert b"was saved with an evaluation" in done.stderr


def test_a_first_checkpoint_that_is_saved_at_the_signal_counts_behind_a_shell(tmp_path):
    (tmp_path / "train.sh").write_text(
        "[ ! -e last.pt ] || exec cat last.pt\n"
        "trap 'echo saving; echo weights >last.pt; exit' TERM\n"
        "echo training; while :; do sleep 0.1; done\n"
    )
    command = ["sh", "-c", "sh train.sh | tee log; echo next"]
    spec = {"kind": "sweep", "version": 1, "name": "a", "command": command}
    (tmp_path / "a.yaml").write_text(json.dumps({**spec, "checkpoint": {"files": "last.pt"}}))
    with fleet(tmp_path / ".fleet") as running:

        def log():
            return running.run("trial", "logs", "last/0")

        running.run("sweep", "submit", str(tmp_path / "a.yaml"))
        wait_until(lambda: "a-" in running.run("trial", "list", "last") and "] training" in log())
        running.run("sweep", "pause", "last")
        wait_until(lambda: json.loads(running.run("trial", "show", "last/0", "-o", "json"))["state"] == "paused")
        assert "] next" not in log()
        running.run("sweep", "resume", "last")
        wait_until(lambda: "] weights" in log(), details=log)
