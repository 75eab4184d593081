"""Tunes a function. It becomes a program as any other, and `bonfire run` does the work."""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Literal

from . import _function
from ._command import NOT_FOUND, Call, Message, is_warning, render
from ._progress import Progress
from ._results import AnyPath, Connection, Sweep
from ._space import Choices, describe
from ._sweep import _plain
from ._trial import choice_key

Goal = Literal["minimize", "maximize"]
_SPEC = ".bonfire-spec"
_LOG_LINES_MAX = 100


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
        # Paths are relative to the spec, so it lies among the files of the trials. They do not get it.
        (folder / _SPEC).write_text(text, "utf-8")
        Path(temporary, ".bonfireignore").write_text(_SPEC)
        options = [f"--pool={os.path.abspath(pool)}"] if pool else []
        run = _Run(connection, progress, folder, options)
        document = (run.resume() if resume else None) or run.start()
    return _finish(connection, document, choices, progress)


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
    if files := content.get("data", {}).get("files"):
        content["data"]["files"] = _absolute_sources(files)
    image = Path(content.get("image", ""))
    if image.is_file() and not image.is_absolute():
        (folder / image.name).symlink_to(image.absolute())
        content["image"] = image.name


def _absolute_sources(files: Any) -> Any:
    """Makes the paths in data.files absolute. URLs and names of datasets stay."""
    if isinstance(files, Mapping):
        return {name: _absolute_sources(source) for name, source in files.items()}
    text = str(files)
    is_path = os.path.exists(text) or ("/" in text and "://" not in text)
    return os.path.abspath(text) if is_path else files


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
        options: list[str],
    ) -> None:
        self.connection, self.progress = connection, progress
        self.folder, self.options = folder, options
        self.name: str | None = None
        self.shown: set[str] = set()

    def resume(self) -> dict[str, Any] | None:
        """The sweep of the same call at its end; None if a new one is needed."""
        call = self._call("--resume")
        document: dict[str, Any] | None = call.document
        if document is None:
            error = call.error or {}
            if (
                error.get("exit_code") == NOT_FOUND
                or error.get("cause") == "lower_limits"
            ):
                return None
            raise _error(call)
        if self.name is None:
            if document["state"] != "completed":
                return None
            self.progress.note(
                f"{document['sweep']} has already done this; resume=False runs it again"
            )
        return document

    def start(self) -> dict[str, Any]:
        call = self._call()
        if call.document is None:
            raise _error(call)
        return dict(call.document)

    def _call(self, *options: str) -> Call:
        arguments = ["run", *self.options, *options, str(self.folder / _SPEC)]
        # After this process, the command acts as if its terminal was closed.
        call = Call(
            [*self.connection.command, *arguments],
            path=self._path(),
            orphan_signal=signal.SIGHUP,
        )
        try:
            call.wait(self._show)
        except BaseException:
            if call.document and call.document["state"] == "paused":
                name = call.document["sweep"]
                self.progress.note(f"{name} is paused; the same call continues it")
            raise
        return call

    def _path(self) -> list[str]:
        """For workers on this machine, python3 is this Python."""
        python = Path(sys.executable).with_name("python3")
        if not (python.exists() and python.samefile(sys.executable)):
            python = self.folder.with_name("python3")
            python.unlink(missing_ok=True)
            python.symlink_to(sys.executable)
        return [str(python.parent), *os.get_exec_path()]

    def _show(self, message: Message) -> None:
        kind, text = message["kind"], _render(message)
        if kind in ("submitted", "resumed"):
            self.name = message["sweep"]
        if kind in ("warning", "notice"):
            # If there is nothing to resume, the second call finds the same.
            if text in self.shown:
                return
            self.shown.add(text)
        if kind == "progress":
            self.progress.show(message)
        elif is_warning(message):
            self.progress.warn(text)
        elif kind != "hint":  # hints are about commands that the user has not typed
            self.progress.note(text)


def _render(message: Message) -> str:
    """Leaves out lines and columns, which are those of a spec that the user has never seen."""
    problems = [
        f"{problem['key']}: {problem['text']}" if problem["key"] else problem["text"]
        for problem in message.get("problems", ())
    ]
    if problems:
        message = {**message, "text": "\n".join(problems), "details": ""}
    return render(message)


def _error(call: Call) -> RuntimeError:
    return RuntimeError(_render(call.error) if call.error else call.why_failed())


def _finish(
    connection: Connection,
    document: dict[str, Any],
    choices: Choices,
    progress: Progress,
) -> Sweep:
    sweep = Sweep(connection, document)
    counts = Counter(trial["state"] for trial in sweep.trials)
    metric = document["objective"]["metric"]
    progress.show({**document, "counts": counts, "metric": metric}, is_last=True)
    for trial in [*sweep.trials, *filter(None, [sweep.best])]:
        for name in trial["parameters"].keys() & choices.keys():
            label = trial["parameters"][name]
            trial["parameters"][name] = choices[name].get(choice_key(label), label)
    failed = [trial for trial in sweep.trials if trial["state"] == "failed"]
    first = f"\n\n{_describe_failure(connection, failed[0])}" if failed else ""
    if sweep.state != "completed":
        message = f"{sweep.name} is {sweep.state}: {document['reason']}{first}"
        raise TrialError(message, sweep) if failed else RuntimeError(message)
    if failed:
        count = f"{len(failed)} of {len(sweep.trials)}"
        progress.warn(f"warning: {count} trials have failed{first}")
    return sweep


def _describe_failure(connection: Connection, trial: dict[str, Any]) -> str:
    """The end of the log of its last attempt, which has the traceback if there is one."""
    log = connection.read("trial", "logs", trial["trial"])
    lines = [line["text"] for line in log if line["attempt"] == log[-1]["attempt"]]
    if len(lines) > _LOG_LINES_MAX:
        lines = [f"... sweep.log({trial['number']}) has all", *lines[-_LOG_LINES_MAX:]]
    # The log lacks the reason if the trial was killed from outside, as for its memory.
    reason = trial["reason"] or ""
    if reason.partition("\n")[0] not in lines:
        lines.append(reason)
    return "\n".join([f"{trial['trial']} with {trial['parameters']}:", *lines])
