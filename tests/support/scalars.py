"""Compares the metrics of trials with what TensorBoard's own reader finds in their event files."""

import functools
import json
import math
import os
import subprocess

import numpy

from support.paths import ROOT

SCRIPTS = ROOT / "tests/support/event_files"


@functools.cache
def python(requirements="tests/support/event_files"):
    """A Python with the packages of that folder. They would change which logger other tests' libraries use."""
    command = [ROOT / "scripts/python.sh", "-c", "import sys; print(sys.executable)"]
    return subprocess.check_output(command, env={**os.environ, "BONFIRE_PYTHON": requirements}, text=True).strip()


def read(*folders):
    """For each folder, the steps and values by `RUN:TAG`."""
    return json.loads(subprocess.check_output([python(), SCRIPTS / "read.py", *folders]))


def check_metrics(bonfire, trial, scalars, names):
    """`names`: the metric for each `RUN:TAG`. The trial must have no others."""

    def shown(value):
        """JSON has null for NaN and infinity."""
        return numpy.float32(value) if value is not None and math.isfinite(value) else None

    found = {}
    for point in json.loads(bonfire("trial", "metrics", trial, "-o", "json")):
        found.setdefault(point["key"], []).append((point["step"], shown(point["value"])))
    expected = {name: [(step, shown(value)) for step, value in scalars[tag]] for tag, name in names.items()}
    assert found == expected, trial
