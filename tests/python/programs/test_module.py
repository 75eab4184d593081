"""The module `bonfire` in a script that is started by hand, and in a trial."""

import json
import subprocess
import sys
from pathlib import Path

from support.paths import MODULE


def run(script, **variables):
    """What a script prints that has the module and these environment variables."""
    environment = {"PYTHONPATH": str(MODULE), "PATH": "/usr/bin:/bin", **variables}
    done = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else done.stderr


def test_a_script_runs_by_hand():
    script = """
import bonfire
assert bonfire.params.get("lr", 0.5) == 0.5 and bonfire.resume is None and bonfire.data is None
assert not bonfire.should_stop()
for epoch in range(1, bonfire.epochs(default=2) + 1):
    bonfire.log(epoch=epoch, **{"valid.loss": 1 / 3})
bonfire.save("model", epoch=2)
"""
    assert run(script) == "epoch 1  valid.loss 0.333333\nepoch 2  valid.loss 0.333333\nepoch 2  checkpoint model\n"


def test_the_seed_is_that_of_the_trial_or_the_default(tmp_path):
    (tmp_path / "params").write_text('{"seed": 19}')
    script = "import bonfire; print(bonfire.seed)"
    assert (run(script), run(script, BONFIRE_PARAMS=str(tmp_path / "params"))) == ("17\n", "19\n")


def test_a_missing_parameter_says_what_to_do():
    assert "bonfire.params.get('lr', DEFAULT)" in run("import bonfire; bonfire.params['lr']")


def test_the_number_of_epochs_needs_a_plan_or_a_default():
    assert "set train.epochs in the spec" in run("import bonfire; bonfire.epochs()")


def test_a_trial_reports_and_saves(tmp_path):
    names = {"BONFIRE_METRICS": "metrics", "BONFIRE_SAVES": "saves", "BONFIRE_STOP": "stop", "BONFIRE_PARAMS": "params"}
    variables = {name: str(tmp_path / file) for name, file in names.items()}
    (tmp_path / "params").write_text('{"parameters": {"lr": 0.1}, "epochs": 3}')
    (tmp_path / "model").mkdir()
    (tmp_path / "model" / "weights").write_text("1")
    script = f"""
import numpy, os, signal, bonfire
assert bonfire.params["lr"] == 0.1 and bonfire.epochs(default=9) == bonfire.epochs() == 3
bonfire.log(step=5, loss=numpy.float32(0.5), hits=numpy.array([2]).sum())
bonfire.save({str(tmp_path / "model")!r}, epoch=1)
assert not bonfire.should_stop()
os.kill(os.getpid(), signal.SIGTERM)
assert bonfire.should_stop()
"""
    assert run(script, **variables) == ""
    lines = [json.loads(line) for line in (tmp_path / "metrics").read_text().splitlines()]
    assert lines[0] == {"step": 5, "loss": 0.5, "hits": 2.0}
    saved = Path(lines[1]["checkpoint"])
    assert saved.parents[1] == tmp_path / "saves" and (saved / "weights").read_text() == "1"


def test_only_the_first_of_several_processes_reports(tmp_path):
    metrics = tmp_path / "metrics"
    script = "import bonfire; bonfire.log(loss=1); bonfire.save('none')"
    assert run(script, BONFIRE_METRICS=str(metrics), RANK="1") == ""
    assert not metrics.exists()


def test_values_that_are_not_numbers_are_skipped(tmp_path):
    metrics = tmp_path / "metrics"
    script = """
import numpy, sys, bonfire
sys.stderr = sys.stdout
for step in (1, 2):
    bonfire.log(**{"stage": "warm-up", "loss": 0.5, "lr": None, "image": numpy.eye(2), "epoch": 1}, step=step)
"""
    notes = run(script, BONFIRE_METRICS=str(metrics)).splitlines()
    assert notes == [
        f"bonfire.log: {name} is skipped, because it is not a single number" for name in ("stage", "image")
    ]
    lines = [json.loads(line) for line in metrics.read_text().splitlines()]
    assert lines == [{"epoch": 1, "step": step, "loss": 0.5} for step in (1, 2)]


def test_a_callback_does_not_complete_a_trial_after_a_foreign_sigterm(tmp_path):
    script = "import bonfire, signal; bonfire.should_stop(); signal.raise_signal(15); "
    script += "bonfire._runtime._stopping.exit_stopped()"
    assert "did not come from bonfire" in run(script, BONFIRE_STOP=str(tmp_path / "stop"))
    (tmp_path / "stop").touch()
    assert run(script, BONFIRE_STOP=str(tmp_path / "stop")) == ""
