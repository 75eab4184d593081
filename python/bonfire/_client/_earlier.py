"""Finds the sweep that a call of `tune` continues, or says how the call differs from the earlier ones.

Each sweep has a record of its call in a tag. Whether it can continue is left to `bonfire run --resume`.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from ._command import NOT_FOUND, to_json
from ._running import Document, Run
from ._space import Literals, Space

Spec = dict[str, Any]
TAG = "bonfire.call"
_PARTS_MAX = 60
_NAMES_SHOWN_MAX = 6
# What applies if a call no longer sets these.
_STEERING = {"search.limit.parallel": "none", "resources.priority": 0}
# A sweep may continue with other values of these. Paths of data may differ too, if the rows do not.
_NOT_COMPARED = {
    *("search.parameters", "search.limit", "search.confirm", "search.scheduler.max"),
    *("resources.priority", "resources.preempt", "resources.preemptible"),
    "resources.labels.python3",  # it is among what is sent
    *("train.epochs", "data.dataset", "data.valid", "data.files", "command", "files"),
}


class Record(NamedTuple):
    parts: dict[str, str]
    """Short digests, by names such as "the variable x". The spec has the digest of all."""
    groups: list[str]
    """The arguments that are nested spaces."""
    steered: list[str]
    """Those of `_STEERING` that the call has set."""
    epochs: int | None
    """Those of the first call."""
    variables: str = ""
    """The folder with its large variables; see `_stored.py`."""
    inputs: dict[str, int] | None = None
    """Only version 0.3.0 has set this. Its sweeps need it in their tag to continue."""
    literals: Literals | None = None
    versions: dict[str, str] | None = None
    """See `Inputs.versions`."""
    has_journal: bool | None = None
    """With False, its trials tell only in a warning what they read. With None, they do not tell."""

    @staticmethod
    def of(sweep: Document) -> Record | None:
        """None for sweeps of a spec, and those of versions before 0.3.0."""
        try:
            found = json.loads(sweep["tags"][TAG])
            return Record(**{key: found[key] for key in Record._fields if key in found})
        except (KeyError, TypeError, ValueError):
            return None

    @staticmethod
    def new(sent: Mapping[str, str], spec: Spec, described: Space) -> Record:
        space = spec["search"]["parameters"]
        parts = {f"the space of {name}": digest(space[name]) for name in space}
        parts.update((f"the setting {key}", digest(v)) for key, v in _settings(spec))
        # Files come last, since there may be thousands.
        parts.update(sorted(sent.items(), key=lambda p: (p[0][:8] == "the file", p)))
        listed = list(parts.items())
        if rest := listed[_PARTS_MAX:]:
            listed[_PARTS_MAX:] = [("a further file or variable", digest(rest))]
        steered = [path for path in _STEERING if _get(spec, path) is not None]
        short = {name: text[:8] for name, text in listed}
        epochs = json.loads(to_json(_get(spec, "train.epochs")))
        return Record(
            short, described.groups, steered, epochs, literals=described.literals()
        )

    def add_to(self, spec: Spec) -> Spec:
        copy: Spec = json.loads(to_json(spec))
        tags = copy.setdefault("tracking", {}).setdefault("tags", {})
        # A sweep only continues with the very same tag, and version 0.3.0 wrote fewer fields.
        fields = {
            k: v
            for k, v in self._asdict().items()
            if v is not None or k in ("epochs", "inputs")
        }
        tags[TAG] = json.dumps(fields, separators=(",", ":"), sort_keys=True)
        for path in self.steered:
            if path in _STEERING and _get(copy, path) is None:
                *above, key = path.split(".")
                group = copy
                for name in above:
                    group = group.setdefault(name, {})
                group[key] = _STEERING[path]
        return copy


class Earlier:
    """The sweeps with the name of a call, newest first."""

    def __init__(self, run: Run, name: str, record: Record) -> None:
        self.run, self.record = run, record
        connection = run.connection
        exists = connection.is_remote or (connection.data / "format").exists()
        rows = connection.read("sweep", "list") if exists else []
        self.rows = [r for r in reversed(rows) if r["sweep"].rsplit("-", 1)[0] == name]
        self.obstacle: str | None = None
        """Why the sweep of the same call cannot continue."""

    def records(self) -> list[Record]:
        """Those of the same call."""
        found: list[Record] = []
        for record in map(Record.of, self.rows):
            if record and record.parts == self.record.parts and record not in found:
                found.append(record)
        return found

    def newest(self, record: Record) -> str:
        """The name of the newest sweep with this record."""
        return str(next(r["sweep"] for r in self.rows if Record.of(r) == record))

    def resume(self, arguments: list[str]) -> Document | None:
        """The sweep of a spec at its end; None if a new one is needed."""
        call = self.run.call(["--resume", *arguments])
        error = call.error or {}
        if error.get("cause") == "lower_limits":
            self.obstacle = error["text"]
            return None
        if error.get("exit_code") == NOT_FOUND and self.run.name is None:
            return None
        document = self.run.result(call)
        if self.run.name is None:
            name, state = document["sweep"], document["state"]
            if state != "completed":
                self.obstacle = f"{name} is {state}"
                if state == "failed" and not self.record.variables:
                    self.obstacle += (
                        f"; `bonfire sweep resume {name}` continues that one"
                    )
                return None
            self.run.progress.note(
                f"{name} has already done this; resume=False runs it again"
            )
        return document

    def explain(self, name: str) -> None:
        """Says why the sweep with this name has been started, although there are earlier ones."""
        rows = self.rows
        if any(row.get("owner") for row in rows):
            owner = self.run.connection.read("sweep", "show", name).get("owner")
            rows = [row for row in rows if row.get("owner") == owner]
        if not rows:
            return
        recorded = [(row, found) for row in rows if (found := Record.of(row))]
        changes = [(row, self._changes(record)) for row, record in recorded]
        row, changed = min(changes, key=lambda c: len(c[1]), default=(rows[0], None))
        if self.obstacle:
            reason = self.obstacle
        elif changed is None:
            reason = f"{row['sweep']} is from a spec or an earlier version, and differs from this call"
        elif changed:
            if rest := changed[_NAMES_SHOWN_MAX + 1 :]:
                changed[_NAMES_SHOWN_MAX:] = [f"{len(rest) + 1} more"]
            reason = f"this has changed since {row['sweep']}: {', '.join(changed)}"
        else:
            reason = f"{row['sweep']} has other data, another search.confirm or settings from an edit"
        progress = self.run.progress
        # Work that is left unfinished is worth a word even with quiet.
        is_open = row["state"] in ("running", "paused")
        say: Callable[[str], None] = progress.warn if is_open else progress.note
        say(f"{name} is a new sweep, because {reason}")

    def _changes(self, record: Record) -> list[str]:
        new, old = self.record.parts, record.parts
        return [name for name in {**new, **old} if new.get(name) != old.get(name)]


def digest(value: Any) -> str:
    return hashlib.sha256(to_json(value, sort_keys=True).encode()).hexdigest()[:32]


def _settings(group: Mapping[str, Any], above: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in sorted(group.items()):
        if above + key in _NOT_COMPARED:
            continue
        if isinstance(value, Mapping) and above.count(".") < 2:
            yield from _settings(value, f"{above}{key}.")
        else:
            yield above + key, value


def _get(spec: Any, path: str) -> Any:
    for key in path.split("."):
        spec = spec.get(key) if isinstance(spec, Mapping) else None
    return spec
