"""Gives a trial the folders of the machine that has called `bonfire.tune`. It is sent with the function.

Below a root, each sent file has the path that it has there, and the caller's current folder is the
working directory. So paths such as `../data` or `Path(__file__).parent / "models"` mean the same.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

# The subfolder of the function's folder with modules from outside the caller's current folder.
OUTSIDE = "outside"
# Stands for `..` in the names of kept files.
PARENT = "parent"
ROOT = "mirror"


def at(root: Path, path: str | Path) -> Path:
    return root / str(path).lstrip("/")


def complete(root: Path, plan: dict[str, Any], sent: Path) -> None:
    """Adds all that is not in the working directory. sent: the function's folder."""
    work = at(root, plan["folder"])
    for file in _files(sent / OUTSIDE):
        _link(file, root / file.relative_to(sent / OUTSIDE), may_share=False)
    for name, path in plan["outside"].items():
        for file in _files(work / name):
            _link(file, at(root, path) / file.relative_to(work / name))
    for folder in plan["folders"]:
        at(root, folder).mkdir(parents=True, exist_ok=True)


class Mirror:
    """That of one trial. work: its working directory."""

    def __init__(self, work: Path, plan: dict[str, Any], sent: Path) -> None:
        self.plan, self.root = plan, work.with_name(ROOT)
        # In a container, the working directory may be a mount in a folder that is read-only.
        try:
            self._make_once(work, sent)
        except OSError:
            self.root = Path(tempfile.mkdtemp(), ROOT)
            self._make(work, sent, may_move=False)
        self.work = at(self.root, plan["folder"])
        self._before = dict(self._outside())

    def _make_once(self, work: Path, sent: Path) -> None:
        """Several processes may share a working directory."""
        import fcntl  # not at the top: Windows lacks it

        lock = os.open(work.parent, os.O_RDONLY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not self.root.exists():
                self._make(work, sent, self.plan["leaves_folder"])
        finally:
            os.close(lock)

    def _make(self, work: Path, sent: Path, may_move: bool) -> None:
        place = at(self.root, self.plan["folder"])
        place.parent.mkdir(parents=True, exist_ok=True)
        # `..` leads to the real parent of a folder, so a link is not enough for that.
        if may_move:
            work.rename(place)
            work.symlink_to(place.relative_to(work.parent))
        else:
            place.symlink_to(work)
        complete(self.root, self.plan, sent)

    def keep_outside(self) -> None:
        """The worker only keeps files in the working directory, so those written above it get a name there."""
        for file, changed in list(self._outside()):
            if self._before.get(file) != changed:
                parts = Path(os.path.relpath(file, self.work)).parts
                name = Path(*(PARENT if part == ".." else part for part in parts))
                with suppress(OSError):
                    _link(file, self.work / name)

    def _outside(self) -> Iterator[tuple[Path, int]]:
        for file in _files(self.root, self.work):
            with suppress(OSError):
                yield file, file.stat().st_mtime_ns


def _files(path: Path, without: Path | None = None) -> Iterator[Path]:
    if path == without or path.is_symlink() or path.name == "__pycache__":
        return
    if path.is_file():
        yield path
    elif path.is_dir():
        for child in path.iterdir():
            yield from _files(child, without)


def _link(file: Path, target: Path, may_share: bool = True) -> None:
    """may_share: whether a change of one may be seen in the other."""
    target.parent.mkdir(parents=True, exist_ok=True)
    target.unlink(missing_ok=True)
    if may_share:
        with suppress(OSError):
            os.link(file, target)
            return
    shutil.copy2(file, target)
