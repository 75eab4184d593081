"""Tunes a function. It becomes a program as any other, and `bonfire run` does the work."""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from . import _function
from ._progress import Progress
from ._results import AnyPath, Connection, Sweep, with_this_process
from ._space import Choices, describe
from ._sweep import _plain
from ._trial import choice_key

Goal = Literal["minimize", "maximize"]
# Notes and progress lines of `bonfire run`.
_STARTED = re.compile(r"^(\S+) (is submitted to |continues$)")
_REPLACED = re.compile(r"^\S+: \d+( of \d+)? trials|original files|resume it with")
_POLL_SECONDS = 1.0
_NOT_FOUND = 3


class TrialError(RuntimeError):
    """A sweep has failed. The message has the traceback of a trial."""

    def __init__(self, message: str, sweep: Sweep) -> None:
        super().__init__(message)
        self.sweep = sweep


def tune(
    function: Callable[..., object],
    space: Mapping[str, Any],
    *,
    goal: Goal | Mapping[str, Goal],
    trials: int | None = None,
    time: str | None = None,
    epochs: int | None = None,
    scheduler: str | Mapping[str, Any] | None = None,
    sampler: str | Mapping[str, Any] | None = None,
    require: str | Iterable[str] | None = None,
    confirm: Mapping[str, int] | None = None,
    parallel: int | None = None,
    gpu: float | None = None,
    workers: int | None = None,
    files: Iterable[AnyPath] = (),
    spec: Mapping[str, Any] | None = None,
    name: str | None = None,
    coordinator: str | None = None,
    token_file: AnyPath | None = None,
    pool: AnyPath | None = None,
    data: AnyPath | None = None,
    resume: bool = True,
    quiet: bool = False,
) -> Sweep:
    """Search for the best keyword arguments of a function, and wait for the end.

    The function returns its value, or yields one for each epoch. space has a `Range` or a list for
    each argument. gpu and workers are for each trial. files are relative to the current folder.
    spec has any other settings, such as {"resources.memory": "4GiB"}.

    An interrupt pauses the sweep, and the same call continues it, unless resume is False.
    """
    if Path(sys.argv[0]).parent.name == _function.FOLDER:
        raise RuntimeError(
            'a trial has called bonfire.tune; put the call below if __name__ == "__main__":'
        )
    parameters, choices = describe(space)
    _check_arguments(function, parameters)
    goals = goal if isinstance(goal, Mapping) else {"value": goal}
    objectives = [{"metric": metric, "goal": way} for metric, way in goals.items()]
    settings = {
        "kind": "sweep",
        "version": 1,
        "name": name or _default_name(function),
        "search.objective": objectives[0] if len(objectives) == 1 else None,
        "search.objectives": objectives if len(objectives) != 1 else None,
        "search.limit.trials": trials,
        "search.limit.time": time,
        "search.limit.parallel": parallel,
        "search.scheduler": _of_kind(scheduler),
        "search.sampler": _of_kind(sampler),
        "search.require": [require] if isinstance(require, str) else require,
        "search.confirm": confirm,
        "train.epochs": epochs,
        "resources.gpu": gpu,
        "resources.workers": workers,
    }
    content: dict[str, Any] = {}
    _merge(content, settings)
    _merge(content, spec or {})
    if taken := content.keys() & {"command", "files"}:
        raise ValueError(f"spec cannot have {min(taken)}; tune has the keyword files")
    content["search"]["parameters"] = parameters
    connection = Connection(coordinator, token_file, data)
    progress = Progress(quiet)
    for key, entry in parameters.items():
        if json.dumps([entry.get("min"), entry.get("max")], default=_plain) == "[0, 1]":
            progress.warn(
                f"warning: {key} is only 0 or 1; Range(0.0, 1.0) has the numbers between them"
            )
    if "image" not in content and "PATH" not in content.get("env", ()):
        _merge(content, {"resources.labels": {"python3": _function.PYTHON}})
        _check_workers(connection, progress, has_pool=pool is not None)
    named = _function.name_files([files] if isinstance(files, str) else files)
    with tempfile.TemporaryDirectory(prefix="bonfire-") as temporary:
        folder = Path(temporary, "files")
        folder.mkdir()
        passed = [*content.get("env", ()), *content.get("secrets", ())]
        variables = {entry.split("=")[0] for entry in passed}
        sent = _function.pack(
            folder, function, choices, list(goals), named, variables, progress.warn
        )
        # With the fingerprint in the command, --resume only finds sweeps of the same function.
        both = json.dumps([sent, parameters], default=_plain, sort_keys=True)
        fingerprint = hashlib.sha256(both.encode()).hexdigest()[:32]
        content["command"] = ["python3", _function.SCRIPT, f"id-{fingerprint}"]
        content["files"] = [
            ".",
            _function.FOLDER,
            *(n for n in named if (folder / n).is_file()),
        ]
        _link_local_paths(content, folder)
        text = json.dumps(content, default=_plain, ensure_ascii=False, indent=1)
        # A real file would be among the files of the trials.
        (folder / "tune").symlink_to("/dev/stdin")
        options = [f"--pool={os.path.abspath(pool)}"] if pool else []
        run = _Run(connection, progress, folder, text, options)
        document = (run.resume() if resume else None) or run.start()
    return _finish(Sweep(connection, document), document, choices, progress)


def _check_arguments(function: Callable[..., object], space: dict[str, Any]) -> None:
    if inspect.iscoroutinefunction(function):
        raise TypeError(
            "tune needs a function that is not async; call asyncio.run in it"
        )
    try:
        inspect.signature(function).bind(**space)
    except ValueError:
        pass  # it has no signature
    except TypeError as error:
        names = ", ".join(space)
        raise TypeError(
            f"the function must take the keyword arguments {names}: {error}"
        ) from None


def _default_name(function: Callable[..., object]) -> str:
    name = getattr(getattr(function, "func", function), "__name__", "")
    return re.sub(r"^_+|[^A-Za-z0-9_]", "", name)[:60] or "function"


def _of_kind(value: str | Mapping[str, Any] | None) -> Mapping[str, Any] | None:
    return {"kind": value} if isinstance(value, str) else value


def _merge(into: dict[str, Any], settings: Mapping[str, Any], top: bool = True) -> None:
    """Keys at the top may be paths with dots."""
    for path, value in settings.items():
        if value is None:
            continue
        *above, key = path.split(".") if top else [path]
        target = into
        for part in above:
            target = target.setdefault(part, {})
        if isinstance(value, Mapping):
            _merge(target.setdefault(key, {}), value, top=False)
        else:
            target[key] = value


def _link_local_paths(content: dict[str, Any], folder: Path) -> None:
    """Paths in the spec are relative to the current folder, and not to the temporary one."""
    dataset = content.get("data", {}).get("dataset")
    if dataset and (os.path.exists(dataset) or "*" in str(dataset)):
        content["data"]["dataset"] = os.path.abspath(dataset)
    image = Path(content.get("image", ""))
    if image.is_file() and not image.is_absolute():
        (folder / image.name).symlink_to(image.absolute())
        content["image"] = image.name


def _check_workers(connection: Connection, progress: Progress, has_pool: bool) -> None:
    """Names the workers that get no trials because of their Python."""
    if has_pool or not connection.is_served():
        return
    fleet = connection.read("fleet", "status")
    workers = [w for w in fleet["workers"] if w["labels"].get("programs") == "yes"]
    versions = {w["worker"]: w["labels"].get("python3") for w in workers}
    others = [
        f"{worker} has {f'Python {version}' if version else 'no known python3'}"
        for worker, version in versions.items()
        if version != _function.PYTHON
    ]
    if not others:
        return
    problem = f"the function needs Python {_function.PYTHON}, but {', '.join(others)}"
    if len(others) == len(versions) and not fleet.get("pools"):
        raise RuntimeError(f"{problem}; start workers with it as python3 in their PATH")
    progress.warn(f"warning: {problem}; these workers get no trials")


class _Run:
    """Calls of `bonfire run` for one spec."""

    def __init__(
        self,
        connection: Connection,
        progress: Progress,
        folder: Path,
        spec: str,
        options: list[str],
    ) -> None:
        self.connection, self.progress = connection, progress
        self.folder, self.options = folder, options
        self.spec = spec
        self.name: str | None = None
        self.notes: list[str] = []

    def resume(self) -> dict[str, Any] | None:
        """The sweep of the same call at its end; None if a new one is needed."""
        code, document = self._call("--resume")
        if document is None:
            if code == _NOT_FOUND or "not lowered" in "".join(self.notes):
                return None
            raise self._error()
        if self.name is None:
            if document["state"] != "completed":
                return None
            self.progress.note(
                f"{document['sweep']} has already done this; resume=False runs it again"
            )
        return document

    def start(self) -> dict[str, Any]:
        document = self._call()[1]
        if document is None:
            raise self._error()
        return document

    def _error(self) -> RuntimeError:
        # Lines and columns are those of a spec that the user has never seen.
        text = re.sub(
            rf"{re.escape(str(self.folder))}/tune[:\d]* ?", "", "\n".join(self.notes)
        )
        return RuntimeError(text.strip() or "bonfire run has ended without a result")

    def _call(self, *options: str) -> tuple[int, dict[str, Any] | None]:
        self.notes = []
        command = [*self.connection.command, "run", "--output=json"]
        command += [*self.options, *options, str(self.folder / "tune")]
        errors, output = (
            self.folder.with_name("errors"),
            self.folder.with_name("output"),
        )
        with errors.open("w") as stderr, output.open("w") as stdout:
            process = subprocess.Popen(
                command,
                env={**os.environ, "PATH": self._path()},
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=stderr,
                # It gets each interrupt once, from here. After this process, it acts as if its terminal was closed.
                start_new_session=True,
                preexec_fn=with_this_process(signal.SIGHUP),  # noqa: PLW1509, it only makes a system call
            )
        with errors.open(encoding="utf-8", errors="replace") as lines:
            try:
                assert process.stdin is not None
                with suppress(BrokenPipeError), process.stdin:
                    process.stdin.write(self.spec.encode())
                self._follow(process, lines)
            except BaseException:
                self._pause(process)
                raise
        text = output.read_text("utf-8")
        return process.returncode, json.loads(text) if text.strip() else None

    def _path(self) -> str:
        """For workers on this machine, python3 is this Python."""
        python = Path(sys.executable).with_name("python3")
        if not (python.exists() and python.samefile(sys.executable)):
            python = self.folder.with_name("python3")
            python.unlink(missing_ok=True)
            python.symlink_to(sys.executable)
        return os.pathsep.join([str(python.parent), *os.get_exec_path()])

    def _follow(self, process: subprocess.Popen[bytes], lines: Iterable[str]) -> None:
        due = time.monotonic()
        while True:
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.1)
            for line in map(str.rstrip, lines):
                if started := _STARTED.match(line):
                    self.name = started[1]
                if not _REPLACED.search(line):
                    self.notes.append(line)
                    if self.name:
                        self.progress.note(line)
            if process.returncode is not None:
                return
            began = time.monotonic()
            if self.name and began >= due and not self.progress.is_quiet:
                with suppress(RuntimeError, LookupError):  # `run` reports what is wrong
                    self.progress.show(self.connection.read("sweep", "show", self.name))
                # The document of a large sweep takes time from its trials.
                due = began + max(_POLL_SECONDS, 10 * (time.monotonic() - began))

    def _pause(self, process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        try:
            if self.name:
                self.progress.note("pausing; interrupt again to stop without saving")
            process.wait()
        except KeyboardInterrupt:
            process.kill()
            process.wait()
            raise
        if self.name:
            self.progress.note(f"{self.name} is paused; the same call continues it")


def _finish(
    sweep: Sweep, document: dict[str, Any], choices: Choices, progress: Progress
) -> Sweep:
    progress.show(document, is_last=True)
    for trial in [*sweep.trials, *filter(None, [sweep.best])]:
        for name in trial["parameters"].keys() & choices.keys():
            label = trial["parameters"][name]
            trial["parameters"][name] = choices[name].get(choice_key(label), label)
    failed = [trial for trial in sweep.trials if trial["state"] == "failed"]
    first = f"\n\n{_describe_failure(sweep, failed[0])}" if failed else ""
    if sweep.state != "completed":
        message = f"{sweep.name} is {sweep.state}: {document['reason']}{first}"
        raise TrialError(message, sweep) if failed else RuntimeError(message)
    if failed:
        count = f"{len(failed)} of {len(sweep.trials)}"
        progress.warn(f"warning: {count} trials have failed{first}")
    return sweep


def _describe_failure(sweep: Sweep, trial: dict[str, Any]) -> str:
    log = sweep.log(trial["number"])
    start = log.find("Traceback (most recent call last):")
    text = log[start:].rsplit("\nthe command failed", 1)[0]
    reason = text.strip() if start >= 0 else trial["reason"]
    return f"{trial['trial']} with {trial['parameters']}:\n{reason}"
