"""The results of a sweep. Commands of `bonfire` read them; nothing here loads a pickle."""

from __future__ import annotations

import atexit
import html
import importlib
import json
import os
import shutil
import signal
import socket
import tempfile
from pathlib import Path
from typing import Any, Union

from ._command import NOT_FOUND, Call, find_binary, show_warning

AnyPath = Union[str, "os.PathLike[str]"]
_ROWS_SHOWN = 10


class Connection:
    """Where sweeps are: on a fleet, or in a data directory."""

    def __init__(
        self, coordinator: str | None, token_file: AnyPath | None, data: AnyPath | None
    ) -> None:
        self.is_remote = bool(coordinator or os.environ.get("BONFIRE_COORDINATOR"))
        # Absolute, because the current folder may change.
        self.data = Path(data or "bonfire-data").absolute()
        self.command = [find_binary()]
        if coordinator:
            self.command.append(f"--coordinator={coordinator}")
        if token_file:
            self.command.append(f"--token-file={os.path.abspath(token_file)}")
        if data or not self.is_remote:
            self.command.append(f"--data={self.data}")

    def read(self, *arguments: str) -> Any:
        """The document that a command prints. Raises LookupError if what it names does not exist."""
        call = Call([*self.command, *arguments])
        if code := call.wait(show_warning):
            kind = LookupError if code == NOT_FOUND else RuntimeError
            raise kind(call.why_failed())
        return call.document

    def is_served(self) -> bool:
        """Whether a coordinator runs without a command of this module."""
        if self.is_remote:
            return True
        try:
            host, port = (self.data / "address").read_text().strip().rsplit(":", 1)
            socket.create_connection((host.strip("[]"), int(port)), 1).close()
        except (OSError, ValueError):
            return False
        return True

    def login(self) -> str:
        """The address of the web interface, with the token. Serves it until this process ends, if nobody else does."""
        call = Call([*self.command, "open", "--print"], orphan_signal=signal.SIGTERM)
        _servers[:] = [*(one for one in _servers if one.process.poll() is None), call]
        for message in call.messages():
            if message["kind"] == "result":
                call.close()
                return str(message["text"])
            show_warning(message)
        call.wait(show_warning)
        raise RuntimeError(call.why_failed())


_servers: list[Call] = []


class Sweep:
    """A sweep, as it was when `tune` returned or `load` was called."""

    def __init__(self, connection: Connection, document: dict[str, Any]) -> None:
        self._connection = connection
        self._document = document
        self.name: str = document["sweep"]
        """Its whole name, for `bonfire.load` and for commands such as `bonfire sweep show`."""
        self.state: str = document["state"]
        """running, paused, completed, cancelled or failed."""
        self.best: dict[str, Any] | None = document["best"]
        """`trial`, `value` and `parameters` of the best trial; None if no trial has a value."""
        self.trials: list[dict[str, Any]] = document["trials"]
        """All trials, with the fields of `bonfire trial list -o json`."""

    def table(self) -> Any:
        """A DataFrame with a row for each trial: its state, value, parameters and last metrics."""
        return self._export()

    def curves(self) -> Any:
        """A DataFrame with all reported values: trial, key, step, epoch, value and time."""
        return self._export("--curves")

    def checkpoint(self, trial: int | None = None, to: AnyPath | None = None) -> Path:
        """Download the best checkpoint of a trial, by default of the best trial.

        Without `to`, the file or folder is deleted when this process ends.
        """
        name, target = self._trial(trial), _target(to, "checkpoint")
        saved = self._connection.read("trial", "show", name)["checkpoints"]
        if not saved:
            raise LookupError(f"{name} has no checkpoint; bonfire.save makes one")
        best = ["--best"] * any(one["value"] is not None for one in saved)
        self._connection.read("checkpoint", "export", name, str(target), *best)
        return target

    def files(self, trial: int | None = None, to: AnyPath | None = None) -> Path:
        """Download the folder with the files that a trial wrote. Otherwise like `checkpoint`."""
        name, target = self._trial(trial), _target(to, "files")
        try:
            self._connection.read("trial", "artifact", "get", name, ".", str(target))
        except LookupError:
            raise LookupError(
                f"{name} has no files; checkpoint() gives what it passed to bonfire.save"
            ) from None
        return target

    def log(self, trial: int | None = None) -> str:
        """What a trial has printed, by default the best one."""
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
        webbrowser.open(f"{root}sweeps/{self.name}#{token}")
        return f"{root}sweeps/{self.name}"

    def __repr__(self) -> str:
        rows = self._rows()
        widths = [max(map(len, column)) for column in zip(*rows)]
        lines = ["  ".join(map(str.rjust, row, widths)) for row in rows]
        return "\n".join([self._title(), *lines])

    def _repr_html_(self) -> str:
        head, *rows = [list(map(html.escape, row)) for row in self._rows()]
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
        return f"{self.name}: {self.state}, {len(self.trials)} trials"

    def _rows(self) -> list[list[str]]:
        """The names of the columns, and the best trials."""
        objective, winner = self._document["objective"], (self.best or {}).get("trial")
        sign = -1 if objective["goal"] == "maximize" else 1

        def rank(trial: dict[str, Any]) -> tuple[Any, ...]:
            is_out = trial.get("feasible") is False or trial.get("pareto") is False
            value = trial["value"]
            return trial["trial"] != winner, value is None, is_out, sign * (value or 0)

        trials = sorted(self.trials, key=rank)[:_ROWS_SHOWN]
        names = sorted({name for trial in trials for name in trial["parameters"]})
        metrics = [o["metric"] for o in self._document.get("objectives") or [objective]]
        rows = [["trial", *metrics, "epochs", "state", *names]]
        for trial in trials:
            values = trial.get("values") or [trial["value"], *[None] * len(metrics[1:])]
            row = [trial["number"], *values, trial["epochs"], trial["state"]]
            row += [trial["parameters"].get(name, "") for name in names]
            rows.append([f"{c:.6g}" if isinstance(c, float) else str(c) for c in row])
        return rows

    def _trial(self, number: int | None) -> str:
        if number is not None:
            return f"{self.name}/{number}"
        if self.best is None:
            raise LookupError(f"no trial of {self.name} has a value")
        return str(self.best["trial"])

    def _export(self, *options: str) -> Any:
        try:
            pandas = importlib.import_module("pandas")
        except ImportError:
            raise ImportError("a DataFrame needs pandas; .trials does not") from None
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "rows.json")
            self._connection.read("sweep", "export", self.name, str(file), *options)
            return pandas.DataFrame(json.loads(file.read_text("utf-8")))


def _target(path: AnyPath | None, name: str) -> Path:
    if path is not None:
        return Path(path).absolute()
    folder = tempfile.mkdtemp(prefix="bonfire-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder, name)


def load(
    name: str = "last",
    *,
    coordinator: str | None = None,
    token_file: AnyPath | None = None,
    data: AnyPath | None = None,
) -> Sweep:
    """An earlier sweep, by its whole name, or the newest one with this `name=` or function name."""
    connection = Connection(coordinator, token_file, data)
    names = [row["sweep"] for row in connection.read("sweep", "list")]
    if name not in names:
        name = [name, *(one for one in names if one.rsplit("-", 1)[0] == name)][-1]
    return Sweep(connection, connection.read("sweep", "show", name))
