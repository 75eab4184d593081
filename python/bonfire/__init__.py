"""For scripts that bonfire runs as trials.

    import bonfire

    lr = bonfire.params.get("lr", 0.01)
    for epoch in range(1, bonfire.epochs(default=10) + 1):
        ...
        bonfire.log(epoch=epoch, **{"valid.loss": loss})

You can also start the script by hand: then it prints its metrics and saves nothing.

From a script or notebook, `bonfire.tune` tunes a function, and `bonfire.run` runs a spec.
"""

from __future__ import annotations

import importlib
import json
import os
import shutil
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

# Most trials do not need these, so they are imported at their first use.
_LAZY = {
    "DataLoader": "_loader",
    "Dataset": "_dataset",
    "Range": "_space",
    "Result": "_results",
    "Sweep": "_results",
    "TrialError": "_results",
    "load": "_results",
    "run": "_sweep",
    "tune": "_tune",
}
if TYPE_CHECKING:
    from ._dataset import Dataset
    from ._loader import DataLoader
    from ._results import Result, Sweep, TrialError, load
    from ._space import Range
    from ._sweep import run
    from ._tune import tune
else:

    def __getattr__(name: str) -> Any:
        if name == "params" and _copy_of_plan:
            return _use_params()
        if name not in _LAZY:
            raise AttributeError(f"module 'bonfire' has no attribute {name!r}")
        return getattr(importlib.import_module(f".{_LAZY[name]}", __name__), name)

    def __dir__() -> list[str]:
        return [*globals(), *_LAZY]


__all__ = [
    "DataLoader",
    "Dataset",
    "Range",
    "Result",
    "Sweep",
    "TrialError",
    "data",
    "epochs",
    "load",
    "log",
    "params",
    "resume",
    "run",
    "save",
    "seed",
    "serve",
    "should_stop",
    "tune",
]

_FICLONE = 0x40049409  # ioctl of Linux: share a file's blocks until one of both changes
_FILE_CLOCK = 5  # CLOCK_REALTIME_COARSE of Linux, from which files get their times
_STOP_WAIT_SECONDS_MAX = 60
_SAVE_WAIT_SECONDS_MAX = 600


class _Params(dict[str, Any]):
    def __missing__(self, name: str) -> Any:
        if not self:
            advice = (
                "started by hand, the script has no parameters: give a default with"
            )
        else:
            advice = f"the parameters are {', '.join(sorted(self))}; for a default use"
        message = f"{name!r}: {advice} bonfire.params.get({name!r}, DEFAULT)"
        raise KeyError(message)


def _path(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(value) if value else None


def _find_copy_of_plan() -> Path | None:
    """The worker warns of parameters that reach no program. So it watches whether their file is
    opened, and offers a copy for all else."""
    path = _path("BONFIRE_PARAMS")
    with suppress(OSError):
        # A wrapper script may have changed the file.
        if path and path.with_suffix(".copy").stat().st_mtime >= path.stat().st_mtime:
            return path.with_suffix(".copy")
    return None


def _use_params() -> dict[str, Any]:
    with suppress(KeyError, OSError):
        Path(os.environ["BONFIRE_PARAMS"]).read_bytes()
    globals()["params"] = _params
    return _params


def _read() -> dict[str, Any]:
    path = _copy_of_plan or _path("BONFIRE_PARAMS")
    return json.loads(path.read_text("utf-8")) if path else {}


_copy_of_plan = _find_copy_of_plan()
_plan = _read()
_params = _Params(_plan.get("parameters", {}))
_metrics = _path("BONFIRE_METRICS")
_stop = _path("BONFIRE_STOP")
_saves = _path("BONFIRE_SAVES")
_terminated = threading.Event()
_watched = False
_count = 0
_shards = 0
_last_epoch: float | None = None
_skipped: set[str] = set()
_warned: set[str] = set()

params: dict[str, Any] = _params
"""The parameters of this trial."""
if _copy_of_plan:
    globals().pop("params")  # until its first use

seed: int = _plan.get("seed", 17)
"""The seed for random numbers: the parameter `seed` if there is one; else `train.seed`, or a new one from `search.confirm`."""

resume: Path | None = _path("BONFIRE_RESUME")
"""The last file or folder passed to `save` if the trial continues after an interruption; else None."""

data: Path | None = _path("BONFIRE_DATA")
"""The folder with `data.files` or the Parquet files of `data.dataset`; None with `data.stream`."""


def epochs(default: int | None = None) -> int:
    """The planned number of epochs.

    Args:
        default: The number if the spec plans none, or the script is started by hand.
    """
    planned = _plan.get("epochs")
    if planned is None:
        planned = default
    if planned is None:
        raise ValueError(
            "no number of epochs is planned: "
            "set train.epochs in the spec, or call bonfire.epochs(default=10)"
        )
    return int(planned)


def log(*, epoch: float | None = None, step: int | None = None, **metrics: Any) -> None:
    """Report metrics. Of several processes, as torchrun starts them, only the first one reports.

    Args:
        epoch: The number of finished epochs.
        step: The number of finished steps.
        metrics: Numbers, or arrays and tensors of one number. Other values are skipped.
    """
    if not _is_first():
        return
    if loader := sys.modules.get("bonfire._loader"):
        loader.check_report()
    line = _position(epoch, step)
    for name, value in metrics.items():
        try:
            line[name] = float(value)
        except (TypeError, ValueError, RuntimeError):  # the last one is PyTorch's
            if value is not None and name not in _skipped:
                _skipped.add(name)
                print(
                    f"bonfire.log: {name} is skipped, because it is not a single number",
                    file=sys.stderr,
                )
    _write(line)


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
    if _is_first() or shard:
        _save(Path(path), _position(epoch, step), shard)


def should_stop() -> bool:
    """Whether to save and end now: the trial is paused, stopped, or moved elsewhere.

    From the first call on, SIGTERM no longer ends the process, so call it regularly.
    """
    global _watched
    if not _watched and threading.current_thread() is threading.main_thread():
        _watched = True
        if _stop and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            _handle_sigterm()
    return _terminated.is_set() or (_stop is not None and _stop.exists())


def serve(
    predict: Callable[[list[dict[str, Any]]], Any],
    *,
    columns: Mapping[str, str],
    classes: Sequence[Any] = (),
) -> None:
    """Answer requests from `bonfire serve` until it ends.

    Args:
        predict: Gets rows as dictionaries. Gives a number for each row, or the probability of each class.
        columns: For each column, whether it is "number" or "text".
        classes: The names of the classes, for a classifier.
    """
    answers = os.fdopen(os.dup(1), "w", encoding="utf-8")
    # stdout carries the answers, so the script's own output goes to stderr.
    os.dup2(2, 1)

    def say(document: dict[str, Any]) -> None:
        # NaN is not valid JSON: it becomes an error of the request.
        answers.write(json.dumps(document, default=_plain, allow_nan=False) + "\n")
        answers.flush()

    say({"columns": dict(columns), "classes": [str(name) for name in classes]})
    for line in sys.stdin:
        try:
            found = predict(json.loads(line)["rows"])
            say(
                {"answers": found.tolist() if hasattr(found, "tolist") else list(found)}
            )
        except Exception as error:  # noqa: BLE001, the next request may be fine
            traceback.print_exc()
            say({"error": f"{type(error).__name__}: {error}"})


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
    global _count, _shards
    line = dict(position)
    if shard:
        _shards += 1
        processes = int(os.environ.get("WORLD_SIZE", "1"))
        line["shard"] = {"number": _shards, "processes": processes}
    if _saves is None:
        _write({**line, "checkpoint": str(source)})
        return
    _count += 1
    target = _saves / f"{os.getpid()}-{_count}" / source.resolve().name
    target.parent.mkdir(parents=True)
    work = _saves.with_name("work").resolve()
    with _turn(source, work, shard) as is_mine:
        if not is_mine or (
            is_shared and not (source.exists() and _claim(_saves / f"shared-{_shards}"))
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
    _write({**line, "checkpoint": str(target)})


@contextmanager
def _turn(source: Path, work: Path, shard: bool) -> Iterator[bool]:
    """Whether this process copies what it saves.

    In a shared working directory, the first process copies a folder for all that save it: after all
    have written their files, and before any goes on and changes them.
    """
    if not shard or "sharing" not in _plan:
        yield True
        return
    here, workers = _plan["sharing"]
    processes = int(os.environ.get("WORLD_SIZE", "1")) * here // workers
    rank, own = int(os.environ.get("RANK", "0")), str(source.resolve())
    # Nobody else writes the single file of a process.
    expected = processes if source.is_dir() else 0
    meetings = work.with_name("meetings")
    paths = _meet(
        meetings / f"{_shards}-written", rank, own, expected, _SAVE_WAIT_SECONDS_MAX
    )
    try:
        yield not expected or rank == min(r for r in paths if paths[r] == own)
    finally:
        _meet(meetings / f"{_shards}-copied", rank, "", expected, float("inf"))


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


def _handle_sigterm() -> None:
    """From now on, SIGTERM only makes `should_stop` true."""
    if threading.current_thread() is not threading.main_thread():
        return
    signal.signal(signal.SIGTERM, lambda *_: _terminated.set())
    # multiprocessing.Pool ends its processes with SIGTERM.
    os.register_at_fork(
        after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL)
    )


def _exit_stopped() -> NoReturn:
    """End a script that has saved because one of its processes had to stop."""
    # To a worker that has not asked for a stop yet, exit code 0 would mean a completed trial.
    deadline = time.monotonic() + _STOP_WAIT_SECONDS_MAX
    while not should_stop() and time.monotonic() < deadline:
        time.sleep(0.05)
    if _stop is not None and _stop.exists():
        sys.exit(0)
    sys.exit("stopped by a SIGTERM that did not come from bonfire")


def _is_first() -> bool:
    return os.environ.get("RANK", "0") == "0"


def _position(epoch: float | None, step: int | None) -> dict[str, Any]:
    global _last_epoch
    _last_epoch = _last_epoch if epoch is None else epoch
    position = {"epoch": epoch, "step": step}
    return {name: value for name, value in position.items() if value is not None}


def _write(line: dict[str, Any]) -> None:
    if _metrics is None:
        shown = (
            f"{name} {value:.6g}" if isinstance(value, float) else f"{name} {value}"
            for name, value in line.items()
        )
        print("  ".join(shown), flush=True)
        return
    if _plan.get("needs_times"):
        line = {**line, "bonfire": {"logged": time.clock_gettime(_FILE_CLOCK)}}
    with _metrics.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line, default=_plain) + "\n")


def _warn(topic: str, text: str) -> None:
    """Once for each topic. In a trial, the worker adds it to the log and to the warnings of the sweep."""
    if topic in _warned or not _is_first():
        return
    _warned.add(topic)
    if _metrics is None:
        print(f"warning: {text}", file=sys.stderr, flush=True)
        return
    with _metrics.open("a", encoding="utf-8") as file:
        file.write(json.dumps({"bonfire": {"warning": [topic, text]}}) + "\n")


def _plain(value: Any) -> Any:
    """Convert a number, array or tensor of another library for JSON."""
    return value.tolist()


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
