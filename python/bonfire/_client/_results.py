"""A sweep and its results. Commands of `bonfire` read them; nothing here loads a pickle."""

from __future__ import annotations

import atexit
import html
import json
import shutil
import tempfile
import zipfile
from collections import Counter
from pathlib import Path
from typing import Any, Literal, NamedTuple

from .._runtime._names import keep_pickled_names
from . import _charts, _frames, _summary, _variables
from ._command import Message, render, show_warning
from ._connection import AnyPath, Connection
from ._earlier import Record
from ._progress import Progress
from ._running import Document, Run
from ._space import Choices, arguments_of

CHECKPOINT = "bonfire-checkpoint.zip"
"""Trials in the calling process have no checkpoints, but this artifact."""
_LOG_LINES_MAX = 100


class Result(NamedTuple):
    """The `Sweep` that `run` has waited for is also this tuple: `name, best, trials = bonfire.run(spec)`."""

    sweep: str
    """Its name."""
    best: dict[str, Any] | None
    """Its best trial."""
    trials: list[dict[str, Any]]
    """All its trials."""


class TrialError(RuntimeError):
    """A sweep has failed. The message has the traceback of a trial."""

    def __init__(self, message: str, sweep: Sweep) -> None:
        super().__init__(message)
        self.sweep: Sweep = sweep
        """The sweep, with the logs of its trials."""


class _Current:
    """A field that is read anew until a sweep in the background has ended. Otherwise, an attribute of the sweep hides it."""

    def __set_name__(self, _: type, name: str) -> None:
        self.name = name

    def __get__(self, sweep: Sweep | None, _: object = None) -> Any:
        return self if sweep is None else sweep._now()._converted()[self.name]


def _current() -> Any:
    return _Current()


class Sweep:
    """A sweep, as it was when `tune`, `run`, `load` or `wait` returned. After `wait=False`, it stays up to date."""

    name: str
    """Its whole name, for `bonfire.load` and for commands such as `bonfire sweep show`."""
    state: str = _current()
    """running, paused, completed, cancelled or failed."""
    best: dict[str, Any] | None = _current()
    """`trial`, `value` and `parameters` of the best trial; None if no trial has a value."""
    trials: list[dict[str, Any]] = _current()
    """All trials, with the fields of `bonfire trial list -o json`."""
    # Pickles do not have these.
    _choices: Choices | None = None
    _run: Run | None = None

    def __init__(
        self,
        connection: Connection,
        document: Document,
        choices: Choices | None = None,
        run: Run | None = None,
    ) -> None:
        self._connection, self._choices, self._run = connection, choices, run
        self.name = document["sweep"]
        self._take(document)

    @property
    def sweep(self) -> str:
        """The same as `name`."""
        return self.name

    def wait(self, quiet: bool = False) -> Sweep:
        """Wait until it has ended or is paused, and return it. An interrupt only ends the waiting.

        Raises `TrialError` if it has failed.

        Args:
            quiet: Show only warnings, and no progress.
        """
        progress = Progress(quiet)
        self._follow(progress)
        if self._document["state"] == "running":
            raise RuntimeError(
                f"nothing runs the trials of {self.name}; continue it with the call that has started it"
            )
        _variables.remove_unused(self._connection)
        return self._report(progress, ("completed", "paused", "cancelled"))

    def pause(self) -> None:
        """Pause it, and wait until its trials have saved. The same `tune` continues it, or `run` with `resume=True`."""
        self._stop("pause")

    def cancel(self) -> None:
        """End it for good. The results and checkpoints so far stay."""
        self._stop("cancel")
        _variables.remove_unused(self._connection)

    def table(self) -> Any:
        """A DataFrame with a row for each trial: its state, value, parameters and last metrics."""
        return self._export()

    def curves(self) -> Any:
        """A DataFrame with all reported values: trial, key, step, epoch, value and time."""
        return self._export("--curves")

    def hyperparameters(self, trial: int | None = None) -> dict[str, Any]:
        """The parameters of a trial as trackers get them; for a built-in model, with all its settings.

        Args:
            trial: The number of a trial; by default the best one.
        """
        document = self._connection.read("trial", "show", self._trial(trial))
        return {**document["parameters"], **document.get("hyperparameters", {})}

    def plot(
        self,
        kind: Literal["history", "curves", "importance"] = "history",
        *,
        metric: str | None = None,
        to: AnyPath | None = None,
    ) -> str:
        """A chart as SVG, which a notebook shows.

        Args:
            kind: `history` has the value of each trial, and the best so far. `curves` has the values
                of all trials by epoch. `importance` shows how much each parameter matters.
            metric: The metric of the curves; by default the objective.
            to: Also write the chart to this file, which ends with `.svg`.
        """
        if kind not in ("history", "curves", "importance"):
            raise ValueError(f"kind is history, curves or importance, not {kind!r}")
        if metric is not None and kind != "curves":
            raise ValueError(f"metric is only for curves; {kind} shows the objective")
        if to is not None and Path(to).suffix.lower() != ".svg":
            raise ValueError(f"to: {to} must end with .svg")
        if kind == "history":
            chart = _charts.history(self._now()._document)
        elif kind == "importance":
            rows = self._connection.read("sweep", "importance", self.name)
            chart = _charts.importance(self.name, rows)
        else:
            with tempfile.TemporaryDirectory() as folder:
                file = Path(folder, "curves.svg")
                options = [f"--file={file}", *([f"--key={metric}"] if metric else [])]
                self._connection.read("sweep", "plot", self.name, *options)
                chart = _charts.Chart(file.read_text("utf-8"))
        if to is not None:
            Path(to).write_text(chart, "utf-8")
        return chart

    def predict(self, rows: Any, trial: int | None = None) -> Any:
        """What `bonfire predict` gives for a built-in model: a DataFrame with the index of the rows.

        Args:
            rows: A DataFrame with the columns that the model was trained on; the label may be missing.
            trial: The number of a trial; by default the best one.
        """
        if not _frames.is_frame(rows):
            raise TypeError(f"rows must be a DataFrame, not {type(rows).__name__}")
        if Record.of(self._document):
            raise TypeError(
                "predict needs a built-in model; load what your function has saved from checkpoint()"
            )
        model = self.name if trial is None else self._trial(trial)
        with tempfile.TemporaryDirectory() as folder:
            file = _frames.write(rows, Path(folder, "rows.parquet"), "rows")
            output = str(Path(folder, "predictions.parquet"))
            try:
                self._connection.read(
                    "predict", model, file, output, show=_show_finding
                )
            except RuntimeError as error:
                raise RuntimeError(str(error).replace(file, "rows")) from None
            return _frames.read_predictions(output).set_axis(rows.index)

    def checkpoint(self, trial: int | None = None, to: AnyPath | None = None) -> Path:
        """Download the checkpoint with the best value of a trial.

        Args:
            trial: The number of a trial; by default the best one.
            to: Where to put the file or folder. By default, it is deleted when this process ends.
        """
        name, target = self._trial(trial), _target(to, "checkpoint")
        document = self._connection.read("trial", "show", name)
        if document["checkpoints"]:
            best = _summary.best_checkpoint(self._document, document)
            self._connection.read("checkpoint", "export", best, str(target))
        elif any(one["name"] == CHECKPOINT for one in document["artifacts"]):
            self._unpack_checkpoint(name, target)
        else:
            raise LookupError(f"{name} has no checkpoint; bonfire.save makes one")
        return target

    def files(self, trial: int | None = None, to: AnyPath | None = None) -> Path:
        """Download the folder with the files that a trial wrote.

        Args:
            trial: The number of a trial; by default the best one.
            to: Where to put the folder. By default, it is deleted when this process ends.
        """
        name, target = self._trial(trial), _target(to, "files")
        try:
            self._connection.read("trial", "artifact", "get", name, ".", str(target))
        except LookupError:
            raise LookupError(
                f"{name} has no files; checkpoint() gives what it passed to bonfire.save"
            ) from None
        return target

    def log(self, trial: int | None = None) -> str:
        """What a trial has printed.

        Args:
            trial: The number of a trial; by default the best one.
        """
        lines = self._connection.read("trial", "logs", self._trial(trial))
        return "".join(f"{line['text']}\n" for line in lines)

    @property
    def url(self) -> str | None:
        """The address of its page, without a token; None if no coordinator is running."""
        if not self._connection.is_served():
            return None
        return f"{self._connection.login().split('#')[0]}sweeps/{self.name}"

    def open(self) -> str:
        """Open its page in the browser, logged in, and return the address without the token."""
        import webbrowser

        root, token = self._connection.login().split("#")
        # Other accounts can read the arguments of a browser, so the token goes through a private file.
        page = Path.home() / ".cache/bonfire/login.html"
        page.parent.mkdir(parents=True, exist_ok=True)
        page.touch(0o600)
        address = json.dumps(f"{root}sweeps/{self.name}#{token}")
        page.write_text(f"<script>location.replace({address})</script>", "utf-8")
        webbrowser.open(page.as_uri())
        return f"{root}sweeps/{self.name}"

    def __getitem__(self, index: Any) -> Any:
        """For unpacking. With `__iter__` or `__len__`, pandas and NumPy would take a sweep for a list."""
        return (self.name, self.best, self.trials)[index]

    def __getstate__(self) -> dict[str, Any]:
        state = {**self._converted(), **vars(self)}
        return {key: state[key] for key in state if key not in ("_choices", "_run")}

    def __repr__(self) -> str:
        rows = _summary.rows(self._now()._document)
        widths = [max(map(len, column)) for column in zip(*rows)]
        lines = ["  ".join(map(str.rjust, row, widths)) for row in rows]
        return "\n".join([self._title(), *lines])

    def _repr_html_(self) -> str:
        cells = _summary.rows(self._now()._document)
        head, *rows = [list(map(html.escape, row)) for row in cells]
        table = f"<tr><th>{'</th><th>'.join(head)}</th></tr>"
        table += "".join(f"<tr><td>{'</td><td>'.join(r)}</td></tr>" for r in rows)
        try:
            url = self.url
        except RuntimeError:
            url = None
        link = "<code>.open()</code> shows its page"
        if url:
            link = f'<a href="{html.escape(url)}" target="_blank">its page</a>'
        return f"<p>{html.escape(self._title())}; {link}</p><table>{table}</table>"

    def _title(self) -> str:
        state, trials = self._document["state"], self._document["trials"]
        return f"{self.name}: {state}, {len(trials)} trials"

    def _is_live(self) -> bool:
        return bool(self._run) and self._document["state"] in ("running", "paused")

    def _now(self) -> Sweep:
        if self._is_live():
            self._take(self._connection.read("sweep", "show", self.name))
        return self

    def _take(self, document: Document) -> None:
        self._document = document
        for name, value in self._converted().items():
            if self._is_live():
                vars(self).pop(name, None)
            else:
                vars(self)[name] = value

    def _converted(self) -> dict[str, Any]:
        """The parameters of a trial are the arguments of the function."""
        document, record = self._document, Record.of(self._document)
        choices = self._choices or _summary.stored_choices(document)
        groups = record.groups if record else []

        def convert(trial: dict[str, Any]) -> dict[str, Any]:
            arguments = arguments_of(trial["parameters"], choices, groups)
            return {**trial, "parameters": arguments}

        best = document["best"] and convert(document["best"])
        trials = list(map(convert, document["trials"]))
        return {"state": document["state"], "best": best, "trials": trials}

    def _follow(self, progress: Progress) -> None:
        """Until the sweep has ended, is paused, or has no workers."""
        if self._run and not self._run.is_over():
            return self._take(self._run.wait(progress))
        if self._run and self._now()._document["state"] == "running":
            self._run.wait(progress)  # raises the error that has ended the command

        has_begun = False

        def show(message: Message) -> None:
            nonlocal has_begun
            is_progress = message["kind"] == "progress"
            has_begun |= is_progress
            (progress.show if is_progress else show_warning)(message)

        # A watch that has begun reconnects by itself.
        call, _ = self._connection.call(
            "sweep", "watch", self.name, show=show, may_repeat=lambda: not has_begun
        )
        if call.document is None:
            raise RuntimeError(call.why_failed())
        return self._take(call.document)

    def _stop(self, action: str) -> None:
        try:
            self._connection.read("sweep", action, self.name)
        except RuntimeError:
            # It may have ended by itself just now.
            self._take(self._connection.read("sweep", "show", self.name))
            if self._document["state"] in ("running", "paused"):
                raise
        self._take(self._connection.read("sweep", "show", self.name))
        trials = self._document["trials"]
        # External trials have no worker, and only their own programs can stop them.
        running = [trial["worker"] for trial in trials if trial["state"] == "running"]
        if any(running) or (not running and self._run and not self._run.is_over()):
            self._follow(Progress(quiet=True))

    def _report(
        self, progress: Progress, expected: tuple[str, ...] = ("completed",)
    ) -> Sweep:
        """Shows how the sweep has ended. Raises an error if its state is not expected."""
        document, trials = self._document, self._document["trials"]
        counts = Counter(trial["state"] for trial in trials)
        metric = (document["objective"] or {}).get("metric")
        progress.show({**document, "counts": counts, "metric": metric}, is_last=True)
        failed = [trial for trial in trials if trial["state"] == "failed"]
        first = f"\n\n{self._describe_failure(failed[0])}" if failed else ""
        if document["state"] not in expected:
            message = f"{self.name} is {document['state']}: {document['reason']}{first}"
            if "objective: value; it reported" in message:
                message += '\n\nTo choose a metric, pass goal={"NAME": "minimize"}.'
            raise TrialError(message, self) if failed else RuntimeError(message)
        if failed:
            count = f"{len(failed)} of {len(trials)}"
            progress.warn(f"warning: {count} trials have failed{first}")
        return self

    def _describe_failure(self, trial: dict[str, Any]) -> str:
        """The end of the log of its last attempt, which has the traceback if there is one."""
        log = self._connection.read("trial", "logs", trial["trial"])
        lines = [line["text"] for line in log if line["attempt"] == log[-1]["attempt"]]
        if len(lines) > _LOG_LINES_MAX:
            hint = f"... sweep.log({trial['number']}) has all"
            lines = [hint, *lines[-_LOG_LINES_MAX:]]
        # The log lacks the reason if the trial was killed from outside, as for its memory.
        reason = _summary.reason_of(trial, self._document)
        lines = [reason if line == trial["reason"] else line for line in lines]
        if reason.partition("\n")[0] not in lines:
            lines.append(reason)
        return "\n".join([f"{trial['trial']} with {trial['parameters']}:", *lines])

    def _trial(self, number: int | None) -> str:
        if number is not None:
            return f"{self.name}/{number}"
        if best := self.best:
            return str(best["trial"])
        # A spec without a search has one trial, and may have no objective.
        if len(self.trials) == 1:
            return f"{self.name}/0"
        raise LookupError(f"no trial of {self.name} has a value")

    def _unpack_checkpoint(self, trial: str, target: Path) -> None:
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as folder:
            file, content = Path(folder, CHECKPOINT), Path(folder, "checkpoint")
            get = ("trial", "artifact", "get", trial, CHECKPOINT, str(file))
            self._connection.read(*get)
            with zipfile.ZipFile(file) as archive:
                archive.extractall(folder)
            if content.is_dir():
                move: Any = shutil.move
                shutil.copytree(content, target, copy_function=move, dirs_exist_ok=True)
            else:
                content.replace(target)

    def _export(self, *options: str) -> Any:
        pandas = _frames.import_pandas()
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "rows.json")
            self._connection.read("sweep", "export", self.name, str(file), *options)
            return pandas.DataFrame(json.loads(file.read_text("utf-8")))


class _Completed(Sweep, Result):
    """What `run` returns at the end: it has always been a tuple."""

    # Changed copies, such as those of `_replace` and `dataclasses.asdict`, are plain tuples.
    _make: Any = Result._make

    def __new__(cls, *fields: Any, **named: Any) -> Any:
        return Result(*fields, **named)

    def __reduce__(self) -> tuple[Any, ...]:
        plain = Sweep.__new__(Sweep)
        vars(plain).update(vars(self))
        return as_tuple, (plain,)


def as_tuple(sweep: Sweep) -> Sweep:
    completed = tuple.__new__(_Completed, sweep[:])
    vars(completed).update(vars(sweep))
    return completed


def load(
    name: str = "last",
    *,
    coordinator: str | None = None,
    token_file: AnyPath | None = None,
    data: AnyPath | None = None,
) -> Sweep:
    """An earlier sweep, or one that is running.

    Args:
        name: Its whole name. A `name=` or the name of a function means your newest such sweep.
        coordinator: The address of its fleet.
        token_file: The file with your token for that fleet.
        data: Its results folder, if it is on no fleet; by default `./bonfire-data`.
    """
    connection = Connection(coordinator, token_file, data)
    rows = connection.read("sweep", "list")
    named = [row for row in rows if row["sweep"].rsplit("-", 1)[0] == name]
    if named and name not in (row["sweep"] for row in rows):
        name = _newest_own(connection, named)
    document = connection.read("sweep", "show", name)
    if doubt := _summary.doubt_of_choices(document):
        Progress(quiet=False).warn(f"warning: {doubt}")
    return Sweep(connection, document)


def _newest_own(connection: Connection, rows: list[Document]) -> str:
    """In a team, many sweeps have the name `objective`."""
    owners = {row.get("owner") for row in rows}
    if owners == {None}:
        return str(rows[-1]["sweep"])
    # That is the caller, unless the caller has no sweep yet.
    me = connection.read("sweep", "show", "last").get("owner")
    row = [rows[-1], *(row for row in rows if row.get("owner") == me)][-1]
    if owners != {me} and row.get("owner"):
        Progress(quiet=False).note(f"note: {row['sweep']} is a sweep of {row['owner']}")
    return str(row["sweep"])


def sweep_of(run: Run, document: Document | None, choices: Choices) -> Sweep:
    """What `tune` and `run` return. document: the sweep at its end; None if it is running."""
    if document is not None:
        return Sweep(run.connection, document, choices)._report(run.progress)
    document = run.connection.read("sweep", "show", str(run.name))
    return Sweep(run.connection, document, choices, run)


def _show_finding(message: Message) -> None:
    """Such as a category that the model has never seen."""
    if message["kind"] in ("note", "notice"):
        Progress(quiet=False).note(render(message))
    else:
        show_warning(message)


def _target(path: AnyPath | None, name: str) -> Path:
    if path is not None:
        return Path(path).absolute()
    folder = tempfile.mkdtemp(prefix="bonfire-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder, name)


keep_pickled_names(__name__)
