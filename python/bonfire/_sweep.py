"""Runs a sweep from Python. The command `bonfire run` does the work."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

_ERROR_LINES_MAX = 20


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
    command = [_binary(), "run", "--output=json"]
    command += [
        f"--{name}={value}" for name, value in options.items() if value is not None
    ]
    command += ["--resume"] * resume + ["--quiet"] * quiet
    if isinstance(spec, Mapping):
        text = json.dumps(dict(spec), default=_plain, ensure_ascii=False, indent=1)
        with _link_to_stdin() as path:
            code, output, errors = _wait([*command, path], text)
    else:
        code, output, errors = _wait([*command, "--", os.fspath(spec)], "")
    if code != 0:
        raise RuntimeError(_reason(code, output, errors))
    sweep = json.loads(output)
    return Result(sweep["sweep"], sweep["best"], sweep["trials"])


def _binary() -> str:
    # pip puts it beside this Python's other scripts. In a notebook, that folder may not be on PATH.
    folders = [sysconfig.get_path("scripts")]
    user = sysconfig.get_paths(f"{os.name}_user")
    if __file__.startswith((user["purelib"], user["platlib"])):
        folders.insert(0, user["scripts"])
    found = shutil.which("bonfire", path=os.pathsep.join(folders + os.get_exec_path()))
    if found is None:
        raise FileNotFoundError(
            f"the command bonfire is neither in {folders[0]} nor on PATH; "
            "install the package bonfire-train, or add the folder of the command to PATH"
        )
    return found


@contextmanager
def _link_to_stdin() -> Iterator[str]:
    """A path in the current folder, so that the paths in the spec are relative to that.

    A real file would be uploaded as a new version of the files, and `setup` would run again.
    """
    link = os.path.abspath(f".spec-{os.urandom(4).hex()}")
    os.symlink("/dev/stdin", link)
    try:
        yield os.path.basename(link)
    finally:
        os.unlink(link)


def _plain(value: Any) -> Any:
    """Convert what JSON does not know."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(
        f"a spec cannot contain {value!r}; use numbers, texts, lists and dictionaries"
    )


def _wait(command: list[str], stdin: str) -> tuple[int, str, str]:
    """Run the command. Returns its exit code, its output, and the last lines of its stderr."""
    # On this machine, `python3` in a spec is then this Python, with its packages.
    path = os.get_exec_path()
    python = os.path.dirname(sys.executable)
    if os.path.dirname(shutil.which("python3") or "") != python:
        path.insert(0, python)
    errors: deque[str] = deque(maxlen=_ERROR_LINES_MAX)
    with tempfile.TemporaryFile("w+", encoding="utf-8") as output:
        process = subprocess.Popen(
            command,
            env={**os.environ, "PATH": os.pathsep.join(path)},
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        )

        def show_progress() -> None:
            # A notebook only shows what is written to sys.stderr.
            for line in process.stderr or ():
                errors.append(line)
                print(line, end="", file=sys.stderr, flush=True)

        with process:
            try:
                assert process.stdin is not None
                # If the command has already ended, its stderr says why.
                with suppress(BrokenPipeError), process.stdin:
                    process.stdin.write(stdin)
                show_progress()
            except KeyboardInterrupt:
                # Terminals and Jupyter interrupt the command, too. It ignores a signal that follows at once.
                process.terminate()
                show_progress()
                process.wait()
                raise
            except BaseException:
                process.terminate()
                raise
        output.seek(0)
        return process.returncode, output.read(), "".join(errors)


def _reason(code: int, output: str, errors: str) -> str:
    """Why the command has failed."""
    try:
        sweep = json.loads(output)
        reason = f"{sweep['sweep']} is {sweep['state']}: {sweep['reason']}"
    except (ValueError, KeyError):
        return errors.strip() or output.strip() or f"bonfire ended with code {code}"
    for trial in sweep["trials"]:
        if trial["state"] == "failed":
            return f"{reason}\n{trial['trial']}: {trial['reason']}"
    return reason
