"""What a run says about 16 bits on this processor."""

import json
import subprocess
from pathlib import Path

import pytest

from support.members import write_spec
from support.paths import BONFIRE, ROOT

DIGITS = ROOT / "configs" / "data" / "digits.csv"


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["f32", "bf16", "f16"])
def test_a_run_and_its_trial_say_if_16_bits_gain_nothing(tmp_path, precision):
    def bonfire(*arguments):
        done = subprocess.run([BONFIRE, *arguments], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done

    spec = {"kind": "sweep", "version": 1, "name": "digits", "task": "classification", "model": {"kind": "mlp"}}
    spec |= {"data": {"dataset": str(DIGITS), "label": "label"}, "train": {"epochs": 1, "precision": precision}}
    (tmp_path / "digits.yaml").write_text(json.dumps(spec))
    has_bf16 = "avx512_bf16" in Path("/proc/cpuinfo").read_text()
    gains_nothing = {"f32": False, "bf16": not has_bf16, "f16": True}[precision]
    note = f"train.precision: {precision} gains nothing"
    assert (note in bonfire("run", "digits.yaml").stderr) == gains_nothing
    assert (note in bonfire("trial", "logs", "last/0").stdout) == gains_nothing


def test_an_overflow_in_f16_points_to_the_other_precisions(tmp_path):
    model = {"hidden": [256], "layers": 6}
    spec = write_spec(tmp_path, 200, 16, model, train={"epochs": 3, "precision": "f16"}, optimizer={"lr": 1})
    done = subprocess.run([BONFIRE, "run", spec], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 1
    assert "set train.precision to bf16 or f32" in done.stdout + done.stderr
