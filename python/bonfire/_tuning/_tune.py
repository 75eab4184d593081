"""Tunes a function. It becomes a program as any other, and `bonfire run` does the work."""

from __future__ import annotations

import inspect
import json
import math
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Literal

from .._client import _frames, _inputs, _variables
from .._client._command import plain, to_json
from .._client._connection import AnyPath, Connection
from .._client._earlier import Earlier, Record, Spec, digest
from .._client._progress import Progress
from .._client._results import Sweep, sweep_of
from .._client._running import Document, Run
from .._client._space import Space, paths_of
from .._packing import _differences, _function
from .._runtime._names import keep_pickled_names

Goal = Literal["minimize", "maximize"]
_SPEC = ".bonfire-spec"
# Trials in this process may change variables, as with `results.append(x)`. By the digest after them, the identity before.
_before_trials: dict[str, tuple[str, dict[str, str]]] = {}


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
    resume: bool | Literal["keep"] = True,
    wait: bool = True,
    in_process: bool = False,
    quiet: bool = False,
) -> Sweep:
    """Search for the best keyword arguments of a function.

    An interrupt pauses the sweep, and the same call continues it. Raises `TrialError` if it fails.

    Args:
        function: Returns the value of a trial, or yields one for each epoch.
        space: For each argument a `Range`, a list of choices, or a dictionary of further spaces.
        goal: "minimize" or "maximize", or that for each metric by its name.
        trials: The most trials to run.
        time: The longest time to search, such as "2h".
        epochs: The length of a whole training, for `bonfire.epochs` and the scheduler.
        scheduler: How to stop bad trials early: a kind such as "auto", or `search.scheduler`.
        sampler: How to choose parameters: a kind such as "grid", or `search.sampler`.
        require: Constraints on parameters or metrics, such as "metrics.latency < 20".
        confirm: Repeat the best trials with other seeds, as in `{"trials": 3, "seeds": 5}`.
        parallel: The most trials at once.
        gpu: The GPUs of each process, or its share of one.
        workers: The processes of each trial, for distributed training.
        files: Files and folders that the function reads, relative to the current folder.
        spec: Any other settings, such as `{"resources.memory": "4GiB"}`.
        name: The name of the sweep; by default that of the function.
        coordinator: The address of a fleet; by default, trials run on this machine.
        token_file: The file with your token for that fleet.
        pool: A file with the pools of a cluster, which then provide the workers.
        data: The results folder on this machine; by default `./bonfire-data`.
        resume: With False, start a new sweep even if the same call has made one, as after a change
            of data that is not in `files`. With "keep", go on with that sweep even if what its
            trials have read has changed, or cannot be compared.
        wait: With False, return as soon as the sweep runs.
        in_process: Call the function in this process, one trial after the other: for a debugger,
            or if it cannot be sent.
        quiet: Show only warnings, and no progress.
    """
    if in_process and not wait:
        raise ValueError(
            "in_process=True runs the trials in this call, so it must wait"
        )
    if in_process and pool:
        raise ValueError("in_process=True needs no workers; leave out pool")
    described = Space(space)
    _check_arguments(function, space, described.conditional())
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
    content = _content(settings, spec or {}, described)
    connection, progress = Connection(coordinator, token_file, data), Progress(quiet)
    for key, entry in described.parameters.items():
        if json.dumps([entry.get("min"), entry.get("max")], default=plain) == "[0, 1]":
            progress.warn(
                f"warning: {key} is only 0 or 1; Range(0.0, 1.0) has the numbers between them"
            )
    paths: list[Any] = [files] if isinstance(files, (str, os.PathLike)) else [*files]
    with ExitStack() as resources:
        folder = tempfile.TemporaryDirectory(prefix="bonfire-")
        temporary = Path(resources.enter_context(folder))
        _variables.remove_unused(connection)
        # Added before the variables of this call are stored, so it runs after their lock is released.
        resources.callback(_variables.remove_unused, connection)
        request = _Request(function, described, list(goals), paths, temporary)
        if in_process:
            request.keep_here(content, connection, progress)
        else:
            request.send(content, connection, progress, pool, resources)
        path = _path(temporary)
        run = Run(connection, progress, path, resources.pop_all(), hides_spec=True)

    def work() -> Document:
        return request.continue_or_start(run, resume)

    document = run.complete(work) if wait and not in_process else run.begin(work)
    if in_process and document is None:
        from ._in_process import Trials

        try:
            document = Trials(run, function, described, content).run_all()
        finally:
            request.note_own_changes()
    return sweep_of(run, document, described.choices)


class _Request:
    """The spec and the files of one call. temporary: an empty folder for them."""

    spec: Spec
    record: Record
    inputs: _inputs.Inputs

    def __init__(
        self,
        function: Callable[..., object],
        space: Space,
        metrics: list[str],
        files: list[AnyPath],
        temporary: Path,
    ) -> None:
        self.function, self.space, self.metrics = function, space, metrics
        self.files, self.temporary = files, temporary
        self.folder = temporary / "files"
        self.folder.mkdir()
        # Paths are relative to the spec, so it lies among the files of the trials. They do not get it.
        (temporary / ".bonfireignore").write_text(_SPEC)
        self.options: list[str] = []
        self.may_resume = True

    def send(
        self,
        content: Spec,
        connection: Connection,
        progress: Progress,
        pool: AnyPath | None,
        resources: ExitStack,
    ) -> None:
        if "image" not in content and "PATH" not in content.get("env", ()):
            _merge(content, {"resources.labels": {"python3": _function.PYTHON}})
            _check_workers(connection, progress, has_pool=pool is not None)
        content = _frames.with_files(content, self.temporary)
        packed = _function.pack(
            self.folder,
            self.function,
            self.space.choices,
            self.metrics,
            self.files,
            content,
            progress.warn,
            nested=paths_of(self.space.parameters, self.space.groups),
            local=None
            if connection.is_remote or pool
            else (connection.data, resources),
            journals=_inputs.journals(connection),
        )
        _merge(content, packed.settings)
        # With this in the command, --resume only finds sweeps of the same function.
        both = digest([packed.digest, self.space.parameters])
        content["command"] = ["python3", _function.SCRIPT, f"id-{both}"]
        content["files"] = packed.files
        _link_local_paths(content, self.folder)
        record = Record.new(packed.parts, content, self.space)
        self.spec, self.inputs = content, packed.inputs
        self.record = record._replace(
            variables=packed.variables, has_journal=not connection.is_remote
        )
        self.may_resume = packed.may_resume
        self.options = [f"--pool={os.path.abspath(pool)}"] if pool else []

    def keep_here(
        self, content: Spec, connection: Connection, progress: Progress
    ) -> None:
        from ._in_process import external_spec

        self.spec = external_spec(content, progress.warn)
        train, now = content.get("train", {}), self._identify()
        self.identity = _before_trials.get(now[0], now[:2])
        whole, parts, self.inputs = self.identity[0], dict(self.identity[1]), now[2]
        self.inputs.unknown.extend(
            f"{name} (trials change it)"
            for name in parts
            if parts[name] != now[1].get(name)
        )
        for problem in _differences.frozen_values(parts):
            progress.warn(f"warning: {problem}")
        # The spec has no place for these.
        parts.update((f"the setting train.{key}", digest(train[key])) for key in train)
        both = digest([whole, self.space.parameters, train])
        _merge(self.spec, {"tracking.tags": {"bonfire.function": both}})
        compared = {key: content[key] for key in self.spec.keys() & content.keys()}
        parts["in_process"] = digest(True)
        self.record = Record.new(parts, compared, self.space)
        if not connection.is_remote:
            self.record = self.record._replace(has_journal=True)

    def note_own_changes(self) -> None:
        """Lets the same call find its sweep, whatever its trials in this process have changed."""
        with suppress(OSError):  # one of its files is gone
            _before_trials[self._identify()[0]] = self.identity

    def _identify(self) -> tuple[str, dict[str, str], _inputs.Inputs]:
        choices = self.space.choices
        return _function.identify(self.function, choices, self.metrics, self.files)

    def continue_or_start(self, run: Run, resume: bool | Literal["keep"]) -> Document:
        sweep = self._continue_or_start(run, resume)
        for doubt in _inputs.mixture(sweep, _inputs.journals(run.connection)):
            run.progress.warn(f"warning: {doubt}; resume=False starts a new sweep")
        return sweep

    def _continue_or_start(self, run: Run, resume: bool | Literal["keep"]) -> Document:
        record = self.record._replace(versions=self.inputs.versions)
        earlier = Earlier(run, self.spec["name"], record) if resume else None
        if earlier and (document := self._continue(earlier, resume == "keep")):
            return document

        def on_submitted(name: str) -> None:
            # An empty journal says that nothing was read, and a missing one that it was lost.
            if journals := _inputs.journals(run.connection):
                journals.mkdir(exist_ok=True)
                (journals / name).touch()
            if earlier:
                earlier.explain(name)

        run.on_submitted = on_submitted
        arguments = self._write(record.add_to(self.spec))
        return run.result(run.call(arguments))

    def _continue(self, earlier: Earlier, is_kept: bool) -> Document | None:
        for record in earlier.records():
            name = earlier.newest(record)
            if not is_kept and (obstacle := self._why_outdated(earlier.run, name)):
                earlier.obstacle = obstacle
                return None
            if document := earlier.resume(self._write(record.add_to(self.spec))):
                return document
        return None

    def _why_outdated(self, run: Run, name: str) -> str | None:
        """Why an ended sweep cannot stand for this call. One that has not ended never starts over by itself."""
        sweep = run.connection.read("sweep", "show", name)
        why = _inputs.why_outdated(sweep, self.inputs, _inputs.journals(run.connection))
        epochs = (Record.of(sweep) or self.record).epochs or math.inf
        if not self.may_resume and (self.record.epochs or 0) > epochs:
            why = f"the function does not load bonfire.resume, so the trials of {name} cannot get more epochs"
        if why and sweep["state"] in ("running", "paused"):
            raise RuntimeError(
                f"{why}. That sweep has not ended: "
                'resume="keep" continues it all the same, and resume=False starts a new one'
            )
        return why

    def _write(self, spec: Spec) -> list[str]:
        """Returns the arguments of `bonfire run`."""
        (self.folder / _SPEC).write_text(to_json(spec), "utf-8")
        return [*self.options, str(self.folder / _SPEC)]


def _content(settings: Spec, others: Mapping[str, Any], space: Space) -> Spec:
    content: Spec = {}
    _merge(content, settings)
    _merge(content, others)
    if taken := content.keys() & {"command", "files"}:
        raise ValueError(f"spec cannot have {min(taken)}; tune has the keyword files")
    search = content["search"]
    search["parameters"] = space.parameters
    if isinstance(search.get("start"), (list, tuple)):
        search["start"] = [
            space.with_labels(point) if isinstance(point, Mapping) else point
            for point in search["start"]
        ]
    return content


def _signature(function: Callable[..., object]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # Annotations may have names that only a type checker knows.
        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def _check_arguments(
    function: Callable[..., object], space: Mapping[str, Any], conditional: list[str]
) -> None:
    if inspect.iscoroutinefunction(function):
        raise TypeError(
            "tune needs a function that is not async; call asyncio.run in it"
        )
    try:
        signature = _signature(function)
    except ValueError:
        return  # it has none
    arguments = signature.parameters
    required = [
        name
        for name, one in arguments.items()
        if one.default is one.empty
        and one.kind not in (one.VAR_KEYWORD, one.VAR_POSITIONAL)
    ]
    if "trial" in required and "trial" not in space:
        raise TypeError(
            "there is no trial object; make each suggest_* an argument of the function, and put its range into the space"
        )
    try:
        signature.bind_partial(**space)
    except TypeError as error:
        names = ", ".join(space)
        raise TypeError(
            f"the space has the keyword arguments {names}, but the function cannot take them all: {error}"
        ) from None
    for name in required:
        if name not in space:
            raise TypeError(
                f"the function needs the argument {name}; add {name} to the space, or give it a default"
            )
        if name in conditional:
            raise TypeError(
                f"only trials that meet its `when` get the argument {name}; give it a default, such as {name}=None"
            )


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


def _path(temporary: Path) -> list[str]:
    """For workers on this machine, python3 is this Python."""
    python = Path(sys.executable).with_name("python3")
    if not (python.exists() and python.samefile(sys.executable)):
        python = temporary / "python3"
        python.symlink_to(sys.executable)
    return [str(python.parent), *os.get_exec_path()]


keep_pickled_names(__name__)
