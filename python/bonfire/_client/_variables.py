"""Large variables of a function, in a folder of the data directory in which the trials on this machine map them.

A call of `tune` holds a shared lock on its folder. After that, only the record of a sweep keeps the folder.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ._connection import Connection
from ._earlier import Record
from ._progress import Progress

STORE = "variables"


def remove_unused(connection: Connection) -> None:
    """Keeps those of running sweeps, and of paused and failed ones that are the newest of their name."""
    parent = connection.data / STORE
    if connection.is_remote or not parent.is_dir():
        return
    # If this fails, the next call tries again.
    with ExitStack() as locks, suppress(OSError, RuntimeError, LookupError):
        # The locks come first: a call may submit its sweep and end at any time.
        idle = {f.name for f in parent.iterdir() if _is_idle(f, locks)}
        has_sweeps = idle and (connection.data / "format").exists()
        rows = connection.read("sweep", "list") if has_sweeps else []
        newest = {row["sweep"].rsplit("-", 1)[0]: row for row in rows}.values()
        abandoned = {}
        for row in rows:
            record = Record.of(row)
            if record is None or row["state"] not in ("running", "paused", "failed"):
                continue
            if row["state"] == "running" or row in newest:
                idle.discard(record.variables)
            elif row["state"] == "paused":
                abandoned[record.variables] = row["sweep"]
        for digest in idle:
            shutil.rmtree(parent / digest)
            if digest in abandoned:
                Progress(quiet=False).note(
                    f"note: the large variables of {abandoned[digest]} are deleted, since a newer sweep has its name; "
                    "the same call of tune can still continue it, but `bonfire sweep resume` cannot"
                )
        parent.rmdir()


@contextmanager
def lock_shared(folder: Path) -> Iterator[None]:
    while True:
        with ExitStack() as lock:
            # Until it is locked, another process may remove it.
            try:
                folder.mkdir(parents=True, exist_ok=True)
                number = _lock(folder, lock, is_shared=True)
                is_there = os.path.samestat(os.fstat(number), folder.stat())
            except FileNotFoundError:
                continue
            if is_there:
                yield
                return


def _is_idle(folder: Path, locks: ExitStack) -> bool:
    with suppress(OSError):
        _lock(folder, locks, is_shared=False)
        return True
    return False


def _lock(folder: Path, locks: ExitStack, is_shared: bool) -> int:
    """Only waits for a shared lock."""
    import fcntl  # not at the top: Windows lacks it

    number = os.open(folder, os.O_RDONLY)
    locks.callback(os.close, number)
    fcntl.flock(number, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX | fcntl.LOCK_NB)
    # A fork of this process, such as a worker of a data loader, would keep the lock.
    locks.callback(fcntl.flock, number, fcntl.LOCK_UN)
    return number
