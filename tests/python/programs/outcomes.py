"""Grids of programs, and the curves and warnings of their sweeps."""

import json
import subprocess

from support.own_checkpoints import commands_in
from support.paths import BONFIRE


def grid(scheduler=None, **parameters):
    parameters = {name: {"values": values} for name, values in parameters.items()}
    search = {"objective": {"metric": "loss"}, "sampler": {"kind": "grid"}, "parameters": parameters}
    return {**search, "scheduler": scheduler} if scheduler else search


def warnings_of(folder, *arguments):
    """The topics of the sweep's warnings. The command must have printed each once, and `sweep show` too."""
    done = subprocess.run([BONFIRE, *arguments, "--quiet"], cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    bonfire = commands_in(folder)
    warnings = json.loads(bonfire("sweep", "show", "last", "-o", "json")).get("warnings", [])
    for warning in warnings:
        assert done.stderr.count(warning["text"]) == 1, done.stderr
        assert warning["text"] in bonfire("sweep", "show", "last")
    return {warning["topic"]: warning["text"] for warning in warnings}


def curve(folder, trial):
    points = json.loads(commands_in(folder)("trial", "metrics", trial, "-o", "json"))
    return [(point["epoch"], point["value"]) for point in points]
