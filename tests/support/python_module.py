"""The module `bonfire` of this checkout, for tests and for the scripts that they start."""

import importlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.paths import BONFIRE, MODULE

GRID = {"goal": "minimize", "sampler": "grid"}
PATH = os.pathsep.join([str(Path(BONFIRE).parent), str(Path(sys.executable).parent), os.environ["PATH"]])
VARIABLES = {**os.environ, "PATH": PATH, "PYTHONPATH": str(MODULE)}


@pytest.fixture
def bonfire(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    folders = [str(Path(BONFIRE).parent), str(Path(sys.executable).parent)]
    monkeypatch.setenv("PATH", os.pathsep.join(folders), prepend=os.pathsep)
    monkeypatch.syspath_prepend(MODULE)
    return importlib.import_module("bonfire")


def script(text, python=sys.executable, **variables):
    Path("main.py").write_text(text)
    environment = {**os.environ, "PYTHONPATH": str(MODULE), **variables}
    done = subprocess.run([python, "main.py"], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def values(sweep):
    return sorted(trial["value"] for trial in sweep.trials if trial["state"] == "completed")


def command(*arguments):
    return json.loads(subprocess.check_output([BONFIRE, *arguments, "-o", "json"]))
