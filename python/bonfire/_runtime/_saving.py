"""Copies a checkpoint into the folder from which the worker uploads it."""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import bonfire

from ._names import exported
from ._parts import keep_part
from ._reporting import position_of

_FICLONE = 0x40049409  # ioctl of Linux: share a file's blocks until one of both changes
_SAVE_WAIT_SECONDS_MAX = 600


@exported
def save(
    path: str | os.PathLike[str],
    *,
    epoch: float | None = None,
    step: int | None = None,
    shard: bool = False,
) -> None:
    """Keep a copy of a file or folder as the trial's checkpoint.

    You can call `save` before or after `log` if both get the same epoch or step. Otherwise, call `log` first.

    Args:
        path: The file or folder. You may change or delete it afterwards.
        epoch: The number of finished epochs.
        step: The number of finished steps.
        shard: All processes save, and their files together are the checkpoint; otherwise only the first
            one does. With `workdir: shared`, they wait for each other to save a folder.
    """
    if bonfire._is_first() or shard:
        bonfire._save(Path(path), position_of(epoch, step), shard)
    if not shard and bonfire._saves and os.environ.get("WORLD_SIZE", "1") != "1":
        keep_part(Path(path), bonfire._saves.parent)


def _save(
    source: Path,
    position: Mapping[str, Any],
    shard: bool,
    beside: Iterable[str | os.PathLike[str]] = (),
    *,
    in_place: bool = False,
    is_shared: bool = False,
) -> None:
    """`save`, for the callbacks too.

    beside: files and folders that are restored to their places in the working directory.
    in_place: the checkpoint itself is, too.
    is_shared: the processes of each worker have written to the same folder, so one copies it.
    """
    line = dict(position)
    if shard:
        bonfire._shards += 1
        processes = int(os.environ.get("WORLD_SIZE", "1"))
        line["shard"] = {"number": bonfire._shards, "processes": processes}
    if bonfire._saves is None:
        bonfire._write({**line, "checkpoint": str(source)})
        return
    bonfire._count += 1
    target = bonfire._saves / f"{os.getpid()}-{bonfire._count}" / source.resolve().name
    target.parent.mkdir(parents=True)
    work = bonfire._saves.with_name("work").resolve()
    # Only at this path does the worker take a file for that of the checkpoint, and not for a copy.
    with bonfire._saves.with_name("saved-paths").open("ab") as paths:
        paths.write(os.fsencode(os.path.relpath(source.resolve(), work)) + b"\n")
    with _turn(source, work, shard) as is_mine:
        if not is_mine or (
            is_shared
            and not (
                source.exists() and _claim(bonfire._saves / f"shared-{bonfire._shards}")
            )
        ):
            target.mkdir()
        else:
            _copy_all(source, target)
            others = target.with_name(".beside")
            for path in {Path(path).resolve() for path in beside} - {source.resolve()}:
                if path.exists() and work in path.parents:
                    _copy_all(path, others / path.relative_to(work))
            if in_place and work in source.resolve().parents:
                others.mkdir(exist_ok=True)
                origin = {"path": str(source.resolve().relative_to(work))}
                (others / ".bonfire-checkpoint.json").write_text(json.dumps(origin))
    bonfire._write({**line, "checkpoint": str(target)})


@contextmanager
def _turn(source: Path, work: Path, shard: bool) -> Iterator[bool]:
    """Whether this process copies what it saves.

    In a shared working directory, the first process copies a folder for all that save it: after all
    have written their files, and before any goes on and changes them.
    """
    if not shard or "sharing" not in bonfire._plan:
        yield True
        return
    here, workers = bonfire._plan["sharing"]
    processes = int(os.environ.get("WORLD_SIZE", "1")) * here // workers
    rank, own = int(os.environ.get("RANK", "0")), str(source.resolve())
    # Nobody else writes the single file of a process.
    expected = processes if source.is_dir() else 0
    meetings = work.with_name("meetings")
    paths = _meet(
        meetings / f"{bonfire._shards}-written",
        rank,
        own,
        expected,
        _SAVE_WAIT_SECONDS_MAX,
    )
    try:
        yield not expected or rank == min(r for r in paths if paths[r] == own)
    finally:
        _meet(meetings / f"{bonfire._shards}-copied", rank, "", expected, float("inf"))


def _meet(
    folder: Path, rank: int, text: str, count: int, seconds: float
) -> dict[int, str]:
    """Leave a text in a folder, and wait until `count` processes have. Returns the texts by rank."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f".{rank}").write_text(text, "utf-8")
    (folder / f".{rank}").rename(folder / str(rank))
    deadline = time.monotonic() + seconds
    while len(found := list(folder.glob("[0-9]*"))) < count:
        if time.monotonic() > deadline:
            raise TimeoutError("all processes must call bonfire.save(..., shard=True)")
        time.sleep(0.01)
    return {int(path.name): path.read_text("utf-8") for path in found}


def _claim(path: Path) -> bool:
    """True for the first process that calls it."""
    try:
        path.touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def _copy_all(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target, copy_function=_copy)
    else:
        _copy(str(source), str(target))


def _copy(source: str, target: str) -> str:
    import fcntl  # not at the top: Windows lacks it, and scripts can be started by hand there

    with open(source, "rb") as old, open(target, "wb") as new:
        try:
            fcntl.ioctl(new.fileno(), _FICLONE, old.fileno())
        except OSError:
            shutil.copyfileobj(old, new, 1 << 20)
    shutil.copystat(source, target)
    return target
