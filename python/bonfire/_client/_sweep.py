"""Runs a spec from Python. The command `bonfire run` does the work."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .._runtime._names import keep_pickled_names
from . import _frames
from ._command import to_json
from ._connection import AnyPath, Connection
from ._pipeline import pipeline_of
from ._progress import Progress
from ._results import Result, Sweep, as_tuple, sweep_of
from ._running import Document, Run

# Pickles of earlier versions look for `Result` here.
__all__ = ["Result", "run"]


def run(
    spec: AnyPath | Mapping[str, Any],
    *,
    coordinator: str | None = None,
    token_file: AnyPath | None = None,
    data: AnyPath | None = None,
    workers: int | None = None,
    slots: int | None = None,
    resume: bool = False,
    rerun: Iterable[str] = (),
    keep: Iterable[str] = (),
    wait: bool = True,
    quiet: bool = False,
) -> Sweep | Any:
    """Run a spec, as `bonfire run` does. Returns a `Sweep`, or a `Pipeline` for a file with several specs or with variants.

    Raises RuntimeError if the spec is invalid or the sweep does not complete.

    Args:
        spec: The path of a spec, or a dictionary with its keys. Paths in a dictionary are relative
            to the current folder, and `data.dataset`, `data.valid` and `data.test` may be DataFrames.
        coordinator: The address of a fleet; by default, trials run on this machine.
        token_file: The file with your token for that fleet.
        data: The results folder on this machine; by default `./bonfire-data`.
        workers: The number of workers to start on this machine.
        slots: The number of trials that each of them runs at once; by default its cores.
        resume: Continue the newest sweep of this spec.
        rerun: Like `resume`, but the steps or the spec with these names run again in any case.
        keep: Like `resume`, but these keep their results if it is not known whether they are up to date.
        wait: With False, return as soon as the sweep runs.
        quiet: Show only warnings, and no progress.
    """
    connection = Connection(coordinator, token_file, data)
    options = {"workers": workers, "slots": slots}
    arguments = [f"--{name}={n}" for name, n in options.items() if n is not None]
    arguments += ["--resume"] * resume
    for flag, names in {"rerun": rerun, "keep": keep}.items():
        listed = [names] if isinstance(names, str) else names
        arguments += [f"--{flag}={name}" for name in listed]
    with ExitStack() as resources:
        if isinstance(spec, Mapping):
            folder = tempfile.TemporaryDirectory(prefix="bonfire-")
            files = Path(resources.enter_context(folder))
            text, source = to_json(_frames.with_files(spec, files)), ["-"]
        else:
            text, source = "", ["--", os.fspath(spec)]
        progress = Progress(quiet)
        calls = Run(
            connection, progress, _path(), resources.pop_all(), hides_spec=False
        )

    def work() -> Document:
        return calls.result(calls.call([*arguments, *source], text))

    result = calls.complete(work) if wait else calls.begin(work)
    if calls.steps or (result is not None and "steps" in result):
        return pipeline_of(calls, result)
    sweep = sweep_of(calls, result, {})
    return as_tuple(sweep) if wait else sweep


def _path() -> list[str]:
    """On this machine, `python3` in a spec is then this Python, with its packages."""
    path = os.get_exec_path()
    python = os.path.dirname(sys.executable)
    if os.path.dirname(shutil.which("python3") or "") != python:
        path.insert(0, python)
    return path


keep_pickled_names(__name__)
