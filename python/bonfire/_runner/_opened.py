"""Records what a function reads besides its sent files. `bonfire.tune` sends this file with the function.

All trials of a sweep append to one journal, at once, since a trial may be killed. `_client/_inputs.py` compares it.
"""

from __future__ import annotations

import importlib.util
import json
import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import bonfire

Entry = tuple[str, str]
"""A path with its stamp, or the description of another input with `UNKNOWN`."""
UNKNOWN, MISSING = "unknown", "missing"
LINK = "link to "
"""The stamp of a link that was resolved begins with this text."""
TOPIC = "unsent-input"
"""That of the warning by which a trial tells of an input if it cannot reach the journal."""
CANNOT_COMPARE = "tune cannot compare "
# Each trial reads the journal, and `tune` looks at each of its files.
_ENTRIES_MAX = 10_000
_SYSTEM = re.compile(
    r"^/(proc|sys|etc|dev(?!/shm/)|usr/(lib|lib64|share/zoneinfo|share/fonts))/|/(site|dist)-packages/"
)
_LISTINGS = {"os.listdir", "os.scandir"}
_PROGRAMS = {"subprocess.Popen", "os.system", "os.posix_spawn"}
_EVENTS = {"open", "os.mkdir", "os.rename", "sqlite3.connect", "socket.connect"}
_EVENTS |= _LISTINGS | _PROGRAMS
# Libraries ask these about the machine, and trials in the calling process report through the last one.
_WITHOUT_INPUT = {"uname", "lscpu", "ldconfig", "nvidia-smi", "fc-list", "bonfire"}


def stamp_of(path: str) -> str:
    """With the time of the inode, since a copy or an archive can keep the time of the content."""
    try:
        found = os.stat(path)
    except OSError:
        return MISSING
    return f"{found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}"


def has_changed(path: str, stamp: str) -> bool:
    if stamp.startswith(LINK):
        return not os.path.islink(path) or LINK + os.readlink(path) != stamp
    return stamp != stamp_of(path)


def read(journal: str) -> set[Entry]:
    entries = set()
    with open(journal, "rb") as file:
        for line in file:
            try:
                name, stamp = json.loads(line)
            except ValueError:
                name, stamp = "a file whose record is damaged", UNKNOWN
            entries.add((name, stamp))
    return entries


class _Watch:
    """A process has one, because Python cannot remove an audit hook."""

    _journal: str | None

    def __init__(self) -> None:
        self._has_hook = False
        self.stop()

    def start(self, *folders: object) -> None:
        """folders: those with nothing to compare, besides the ones of earlier calls."""
        self.ignore([os.path.dirname(os.__file__), *bonfire.__path__, *folders])
        if not self._has_hook:
            sys.addaudithook(_on_event)
        self._has_hook = self.is_on = True

    def write_to(self, journal: str) -> None:
        """Until now, entries have waited: a function is loaded before its trial is known. journal: "" if out of reach."""
        self._journal = journal
        self._seen.add(journal)
        for entry in self._waiting:
            self._add(entry)

    def stop(self) -> None:
        self.is_on = False
        self.appended: set[str] = set()
        self._journal = None
        self._known: set[Entry] | None = None
        self._waiting: list[Entry] = []
        self._seen: set[str] = set()
        self.missed: set[str] = set()
        self._ignored: set[str] = set()

    def note(self, event: str, arguments: tuple[Any, ...], caller: str) -> None:
        """caller: the name of the module that causes the event."""
        if event in _PROGRAMS:
            program = os.path.basename(os.fsdecode(arguments[0]).split()[0])
            if program not in _WITHOUT_INPUT:
                self._add((f"what the program {program} reads", UNKNOWN))
        elif event == "socket.connect":
            address, ours = arguments[1], os.environ.get("MLFLOW_TRACKING_URI", "")
            if isinstance(address, tuple) and f":{address[1]}/" not in f"{ours}/":
                self._add((f"the answers of the server {address[0]}", UNKNOWN))
        elif event == "os.rename":
            self._seen.add(_absolute(arguments[1]))
        else:
            self._note_path(event, _absolute(arguments[0]), arguments[-1], caller)

    def note_read(self, path: str, stamp: str = "") -> None:
        if path in self._seen or _SYSTEM.search(f"{path}/"):
            return
        folder = path
        while folder and folder not in self._ignored:
            folder = folder.rpartition("/")[0]
        if not folder:
            # A link may also be opened, and then the file's own stamp counts too.
            if not stamp:
                self._seen.add(path)
            self._add((path, stamp or stamp_of(path)))

    def _note_path(self, event: str, path: str, flags: Any, caller: str) -> None:
        # What the trial has made itself is no input.
        if event == "os.mkdir":
            self.ignore([] if os.path.exists(path) else [path])
        elif event == "open" and flags & (os.O_TRUNC | os.O_EXCL):
            self._seen.add(path)
        elif event == "sqlite3.connect":
            # The name may be a URI, and new rows may be only in the write-ahead log.
            path = _absolute(path.split("/file:")[-1].split("?")[0])
            self.note_read(path)
            self.note_read(f"{path}-wal")
        elif event in _LISTINGS:
            if "importlib" not in caller:
                self.note_read(path)
        elif "/__pycache__/" in path:
            self.note_read(importlib.util.source_from_cache(path))
        elif flags & os.O_WRONLY:
            self.appended.add(path)
        # tokenize reads the script for the lines of warnings and tracebacks.
        elif caller != "tokenize" and not os.path.isdir(path):
            self.note_read(path)

    def ignore(self, folders: Iterable[object]) -> None:
        for folder in map(str, filter(None, folders)):
            self._ignored |= {folder, os.path.realpath(folder)}

    def _add(self, entry: Entry) -> None:
        if self._journal is None:
            self._waiting.append(entry)
            return
        try:
            self._append(self._journal, entry)
        except OSError:
            if not entry[1].startswith((MISSING, LINK)):
                self.is_on = False  # a sweep keeps only the first warning of a topic
                text = f"{CANNOT_COMPARE}{entry[0]} on {os.uname().nodename}"
                bonfire._warn(TOPIC, text)

    def _append(self, journal: str, entry: Entry) -> None:
        if self._known is None:
            # The first trial may be faster than the caller of `tune`.
            with suppress(FileExistsError):
                os.mkdir(os.path.dirname(journal))
            self._known = read(journal) if os.path.exists(journal) else set()
        if entry not in self._known and len(self._known) >= _ENTRIES_MAX:
            entry = f"the files after the first {_ENTRIES_MAX:,}", UNKNOWN
            self.is_on = False
        if entry not in self._known:
            with open(journal, "a", encoding="utf-8") as file:
                file.write(json.dumps(entry) + "\n")
            self._known.add(entry)


watch = _Watch()


def watch_loading(plan: dict[str, Any], *folders: object) -> None:
    """On a worker. folders: as for `start`."""
    sent = os.path.dirname(os.path.dirname(__file__))
    of_worker = getattr(sys.modules.get("bonfire_imports"), "__file__", "")
    watch.start(sent, os.path.dirname(of_worker), plan.get("stored"), *folders)


def watch_trial(plan: dict[str, Any]) -> None:
    mirror = os.environ["BONFIRE_MIRROR"]
    above = map(os.path.dirname, (mirror, os.environ["BONFIRE_METRICS"]))
    watch_loading(plan, *above, mirror + plan["folder"], bonfire.data, bonfire.resume)
    machine, folder = plan["journals"]
    sweep = bonfire._plan["trial"].rpartition("/")[0]
    # On another machine, the same path may be another file.
    is_here = folder and machine == os.uname().nodename
    watch.write_to(os.path.join(folder, sweep) if is_here else "")
    # Python has no audit events for these two calls.
    for old, new in [(_os_stat, _stat), (_os_readlink, _readlink)]:
        setattr(os, old.__name__, new)
        for able in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            if old in able:
                able.add(new)


_os_stat, _os_readlink = os.stat, os.readlink


def _stat(path: Any, **options: Any) -> os.stat_result:
    try:
        return _os_stat(path, **options)
    except FileNotFoundError:
        if options.get("dir_fd") is None and len(watch.missed) < _ENTRIES_MAX:
            watch.missed.add(_absolute(path))
        raise


def _readlink(path: Any, **options: Any) -> Any:
    target = _os_readlink(path, **options)
    if watch.is_on and options.get("dir_fd") is None:
        watch.note_read(_absolute(path), LINK + os.fsdecode(target))
    return target


def note_named(plan: dict[str, Any]) -> None:
    """At the end of a trial. Compiled code causes no events, so it may have read the files that the function names."""
    for path in filter(os.path.isfile, plan["absolute"]):
        if path not in watch.appended:
            watch.note_read(path)
    # A path that the trial has asked for and then made is no input.
    for path in [*watch.missed]:
        if watch.is_on and not os.path.lexists(path):
            watch.note_read(path)
    watch.is_on = False


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS and watch.is_on:
        # A descriptor or an invalid name is no path, and an error here would fail the function's own call.
        with suppress(TypeError, ValueError, IndexError, OSError):
            watch.note(event, arguments, sys._getframe(1).f_globals.get("__name__", ""))


def _absolute(path: Any) -> str:
    return os.path.abspath(os.fsdecode(path or "."))
