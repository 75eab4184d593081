"""Runs a sweep from Python. The command `bonfire run` does the work."""

from __future__ import annotations

import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from ._command import Call, Message, find_binary, render, show_warning

_PROGRESS_SECONDS = 5


class Result(NamedTuple):
    """A sweep that has ended. Its fields are those of `bonfire sweep show -o json`."""

    sweep: str
    """Its name, for commands such as `bonfire sweep show`."""
    best: dict[str, Any] | None
    """`trial`, `value` and `parameters` of the best trial; None if no trial has a value."""
    trials: list[dict[str, Any]]
    """All trials; `pandas.json_normalize` makes a table of them."""


def run(
    spec: str | os.PathLike[str] | Mapping[str, Any],
    *,
    coordinator: str | None = None,
    token_file: str | os.PathLike[str] | None = None,
    data: str | os.PathLike[str] | None = None,
    workers: int | None = None,
    slots: int | None = None,
    resume: bool = False,
    quiet: bool = False,
) -> Result:
    """Run a sweep and wait for its end. The keywords are the options of `bonfire run`.

    spec is the path of a spec, or its content. Paths in a dictionary are relative to the current
    folder. Raises RuntimeError if the spec is invalid or the sweep does not complete.
    """
    options = {
        "coordinator": coordinator,
        "token-file": token_file,
        "data": data,
        "workers": workers,
        "slots": slots,
    }
    command = [find_binary(), "run"]
    command += [
        f"--{name}={value}" for name, value in options.items() if value is not None
    ]
    command += ["--resume"] * resume
    if isinstance(spec, Mapping):
        text = json.dumps(dict(spec), default=_plain, ensure_ascii=False, indent=1)
        call = Call([*command, "-"], stdin=text, path=_path())
    else:
        call = Call([*command, "--", os.fspath(spec)], path=_path())
    if call.wait(show_warning if quiet else _printer()) != 0:
        raise RuntimeError(_reason(call))
    sweep = call.document
    return Result(sweep["sweep"], sweep["best"], sweep["trials"])


def _plain(value: Any) -> Any:
    """Convert what JSON does not know."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(
        f"a spec cannot contain {value!r}; use numbers, texts, lists and dictionaries"
    )


def _path() -> list[str]:
    """On this machine, `python3` in a spec is then this Python, with its packages."""
    path = os.get_exec_path()
    python = os.path.dirname(sys.executable)
    if os.path.dirname(shutil.which("python3") or "") != python:
        path.insert(0, python)
    return path


def _printer() -> Callable[[Message], None]:
    """Prints what the command would. A notebook only shows what is written to sys.stderr."""
    due = time.monotonic()

    def show(message: Message) -> None:
        nonlocal due
        if message["kind"] == "progress":
            if time.monotonic() < due:
                return
            due = time.monotonic() + _PROGRESS_SECONDS
        print(render(message), file=sys.stderr, flush=True)

    return show


def _reason(call: Call) -> str:
    """Why the command has failed."""
    sweep = call.document
    if sweep is None:
        return call.why_failed()
    reason = f"{sweep['sweep']} is {sweep['state']}: {sweep['reason']}"
    for trial in sweep["trials"]:
        if trial["state"] == "failed":
            return f"{reason}\n{trial['trial']}: {trial['reason']}"
    return reason
