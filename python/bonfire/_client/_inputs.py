"""Whether the inputs of a stored sweep are still the same, as far as the digest of its call does not cover them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from .._runner import _opened
from ._connection import Connection
from ._earlier import Record
from ._running import Document

_NAMES_SHOWN_MAX = 6


class Inputs(NamedTuple):
    """What the caller knows of the inputs of its function."""

    compared: set[Path]
    """The files whose content is in the digest."""
    unknown: list[str]
    """What cannot be compared, such as "the variable x"."""
    versions: dict[str, str]
    """Those of the packages that the function uses."""


def journals(connection: Connection) -> Path | None:
    """The folder with a journal for each sweep; see `_runner/_opened.py`."""
    return None if connection.is_remote else connection.data / "opened"


def why_outdated(sweep: Document, inputs: Inputs, folder: Path | None) -> str | None:
    """Why the values in a sweep may not be those of the present call. folder: that of `journals`."""
    name, record = sweep["sweep"], Record.of(sweep)
    changed, unknown = set(), set(inputs.unknown)
    for path, stamp in _entries(record, folder and folder / name):
        if stamp == _opened.UNKNOWN:
            unknown.add(path)
        elif _opened.has_changed(path, stamp) and Path(path) not in inputs.compared:
            changed.add(path)
    for package, version in ((record.versions if record else None) or {}).items():
        if inputs.versions.get(package) != version:
            changed.add(f"the version of {package}")
    for warning in sweep.get("warnings", ()):
        if warning["topic"] == _opened.TOPIC:
            unknown.add(warning["text"].removeprefix(_opened.CANNOT_COMPARE))
    if changed:
        verb = "has" if len(changed) == 1 else "have"
        return f"{_listed(changed)} {verb} changed since {name} began"
    if unknown:
        return f"the values of {name} may be outdated, because {_opened.CANNOT_COMPARE}{_listed(unknown)}"
    return None


def mixture(sweep: Document, folder: Path | None) -> Iterator[str]:
    """A warning if the trials of this sweep have read different versions of a file."""
    entries = _entries(Record.of(sweep), folder and folder / sweep["sweep"])
    versions = Counter(
        (path, stamp.startswith(_opened.LINK))
        for path, stamp in entries
        if stamp != _opened.MISSING
    )
    if mixed := {path for (path, _), count in versions.items() if count > 1}:
        yield f"the trials of {sweep['sweep']} have read different versions of {_listed(mixed)}, so their values may not be comparable"


def _entries(record: Record | None, journal: Path | None) -> set[_opened.Entry]:
    if record and record.has_journal is False:
        return set()
    if record and record.has_journal and journal and journal.exists():
        return _opened.read(str(journal))
    return {("the files that its trials have read", _opened.UNKNOWN)}


def _listed(names: Iterable[str]) -> str:
    shown = sorted(names)
    if rest := shown[_NAMES_SHOWN_MAX:]:
        shown[_NAMES_SHOWN_MAX:] = [f"{len(rest)} more"]
    return ", ".join(shown)
