"""Reports to the worker, in one order, when a script makes a step, prints a line or changes a checkpoint.

`worker/src/executor/program/report/hook.rs` reads the records. All decisions are made there and in `save/watch`.
"""

from __future__ import annotations

import io
import itertools
import os
import select
import sys
import time
from _thread import _local
from collections import deque
from contextlib import suppress
from fnmatch import fnmatchcase
from weakref import WeakKeyDictionary

from bonfire_imports import after_import, around

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_METRICS = os.environ["BONFIRE_METRICS"]
_FOLDER = os.path.join(os.path.dirname(_METRICS), "hook")
with open(f"{_FOLDER}/plan", encoding="utf-8") as _plan:
    _PATTERNS, _WORK, _EARLIER = (line.split("\0") if line else [] for line in _plan.read().split("\n"))
# Without a reader, this fails instead of waiting.
_pipe = os.open(f"{_FOLDER}/records", os.O_WRONLY | os.O_NONBLOCK)
os.set_blocking(_pipe, True)
_PIPE = os.fstat(_pipe)
_clock, _numbers, _thread = time.time_ns, itertools.count(1), _local()
_steps = _writes = _writes_at_step = 0
_jobs: set[_Job] = set()
# The number of writes at the first step of each optimiser.
_optimizers: WeakKeyDictionary[object, int] = WeakKeyDictionary()


def _tell(kind: str, text: str = "", job: _Job | None = None) -> bool:
    try:
        # The script may have closed the pipe, and have got its number for a file.
        if not os.path.samestat(os.fstat(_pipe), _PIPE):
            return False
        origin = f"{job.number} {job.steps} {job.time}" if job else f"0 {_steps} 0"
        record = f"{kind} {os.getpid()} {origin} {_clock()} {_metrics_bytes()} {text}".replace("\n", "\r")
        # Up to this size, the records of several processes do not mix.
        return os.write(_pipe, record.encode(errors="replace")[: select.PIPE_BUF - 1] + b"\n") > 0
    except OSError:
        return False


def _metrics_bytes() -> int:
    """This orders the lines of the metrics file among the records, whoever has written them."""
    try:
        return os.stat(_METRICS).st_size
    except OSError:
        return 0


def _site() -> int:
    """A number for the current line and its callers."""
    frame: Any = sys._getframe()
    site = 0
    while frame:
        site, frame = hash((site, frame.f_lineno or 0)), frame.f_back
    return site


class _Job:
    """A thread, or a task of a thread pool, with all that it starts. It saves the weights as of its start."""

    def __init__(self) -> None:
        self.number, self.steps, self.time, self.site = next(_numbers), _steps, _clock(), _site()
        self.parts: set[int] = set()
        self.is_told = self.has_failed = False

    def tell(self) -> None:
        if self.parts and not self.is_told:
            self.is_told = True
            _tell("job", job=self)

    def end(self, part: int) -> None:
        self.parts.discard(part)
        if not self.parts:
            _jobs.discard(self)
            if self.is_told:
                _tell("error" if self.has_failed else "done", job=self)


def _as_job(function: Any, is_daemon: bool) -> tuple[Any, Callable[[], None]]:
    """Returns the function to run on the other thread, and one to call if it never runs."""
    parent = getattr(_thread, "job", None)
    job, part = parent or _Job(), next(_numbers)
    # Daemons, such as those of data loaders, may run for ever. No save waits for a daemon that has not written to it.
    if not (is_daemon and parent):
        job.parts.add(part)
    if not is_daemon:
        _jobs.add(job)
        if _writes > _writes_at_step:
            job.tell()

    def run(*arguments: Any, **options: Any) -> Any:
        _thread.job = job
        try:
            return function(*arguments, **options)
        except BaseException:
            job.has_failed = True
            raise
        finally:
            _end_item()
            _thread.job = None
            job.end(part)

    return run, lambda: job.end(part)


def _start_thread(start: Any, thread: Any) -> None:
    # The threads of a pool only wait for its tasks.
    is_of_pool = getattr(getattr(thread, "_target", None), "__module__", "") == "concurrent.futures.thread"
    if not is_of_pool and "run" not in vars(thread) and vars(thread).get("_ident", 0) is None:
        run, _ = _as_job(thread.run, thread.daemon)
        thread.run = lambda: (vars(thread).pop("run"), run())
    start(thread)


def _submit(*arguments: Any, **options: Any) -> Any:
    submit, pool, *task = arguments
    # Subclasses may send their tasks to other interpreters.
    if not task or type(pool).__name__ != "ThreadPoolExecutor":
        return submit(pool, *task, **options)
    run, cancel = _as_job(task[0], False)
    future = submit(pool, run, *task[1:], **options)
    future.add_done_callback(lambda future: future.cancelled() and cancel())
    return future


def _put_item(put: Any, queue: Any, item: Any) -> None:
    """One thread may take all saves from a queue. Each item that the training puts there is a job of its own."""
    put(queue, item)
    job = _Job() if _steps and not getattr(_thread, "job", None) else None
    jobs = vars(queue).setdefault("_bonfire_jobs", deque())
    jobs.append(job)
    while len(jobs) > len(queue.queue):  # the script has cleared the queue
        jobs.popleft()


def _get_item(get: Any, queue: Any) -> Any:
    jobs = vars(queue).get("_bonfire_jobs")
    job = jobs.popleft() if jobs and len(jobs) == len(queue.queue) else None
    if job and getattr(_thread, "job", None):
        job.parts.add(0)
        _thread.job, _thread.item = job, (queue, job, _thread.job)
    return get(queue)


def _end_item(queue: Any = None) -> None:
    source, job, outer = getattr(_thread, "item", None) or (None, None, None)
    if job and (queue is None or queue is source):
        _thread.job, _thread.item = _thread.job and outer, None
        job.end(0)


def _await_item(get: Any, queue: Any, *arguments: Any, **options: Any) -> Any:
    _end_item(queue)
    return get(queue, *arguments, **options)


def _step() -> None:
    global _steps, _writes_at_step
    _steps, _writes_at_step, _thread.job = _steps + 1, _writes, None
    _tell("step")


def _before_step(optimizer: object, *_: object) -> None:
    first = 0
    with suppress(TypeError):  # it may be unhashable
        first = _optimizers.setdefault(optimizer, _writes)
    # An optimiser that is new since the last save may train something else, such as a probe within a validation.
    if _steps and first == _writes > 0:
        _tell("aside")
    else:
        _step()


def _watched(path: str, roots: list[str]) -> str:
    """The path within one of these folders, if it is a match of a pattern, or is in or above a match."""
    for name in (path[len(root) + 1 :] for root in roots if path.startswith(f"{root}/")):
        for pattern in _PATTERNS:
            parts = [part for part in pattern.split("**/")[0].split("/") if part not in ("", ".")]
            if all(map(fnmatchcase, name.split("/"), parts)):
                return name
    return ""


def _announce(kind: str, file: Any, source: Any = None) -> None:
    """Returns when the worker has secured the files as they are, or has died."""
    global _writes
    with suppress(OSError, TypeError, ValueError):  # buffers and descriptors have no path
        path = os.path.abspath(os.fsdecode(file))
        is_in_place = kind in ("replace", "edit")
        real = os.path.realpath(path) if is_in_place else path
        name = _watched(path, _WORK) or _watched(real, _WORK)
        old_name = _watched(os.path.abspath(os.fsdecode(source)), _WORK) if source else ""
        if kind != "remove" and any(path.startswith(f"{root}/") for root in _EARLIER):
            _tell("stray", f"{_watched(path, _EARLIER)}\0{path}")
        # A file that was moved elsewhere may still share its bytes with a checkpoint.
        if not (name or old_name or (is_in_place and os.stat(real).st_nlink > 1)):
            return
        _writes += 1
        job = getattr(_thread, "job", None)
        for other in filter(None, [job, *_jobs]):
            other.tell()
        answer = f"{os.getpid()}-{_clock()}-{next(_numbers)}"
        text = "\0".join([answer, str(job.site if job else _site()), name, old_name, real])
        os.mkfifo(f"{_FOLDER}/{answer}")
        with open(os.open(f"{_FOLDER}/{answer}", os.O_RDONLY | os.O_NONBLOCK), "rb", 0) as reply:
            ends = select.poll()
            ends.register(reply, select.POLLIN)
            ends.register(_pipe, 0)  # reports an error when the worker is gone
            if _tell(kind, text, job):
                ends.poll()


_EVENTS = frozenset(
    ["open", "os.rename", "os.link", "os.symlink", "os.remove", "shutil.rmtree", "os.truncate", "os.utime"]
)


def _on_audit(event: str, arguments: tuple[Any, ...], events: frozenset[str] = _EVENTS) -> None:
    # This runs for each call of id(), among others, and also while Python shuts down.
    if event not in events:
        return
    if event == "open":
        file, _, flags = arguments
        if flags & (os.O_WRONLY | os.O_RDWR):
            if isinstance(file, int) or file in ("/dev/stdout", "/dev/stderr"):
                _expect_stream(file)
            else:
                _announce("replace" if flags & os.O_TRUNC and not flags & os.O_EXCL else "edit", file)
    elif event in ("os.remove", "shutil.rmtree"):
        # Within rmtree, names are relative to a descriptor.
        if arguments[1:] in ((), (-1,), (None,)):
            _announce("remove", arguments[0])
    else:
        if event in ("os.link", "os.truncate", "os.utime"):
            _announce("edit", arguments[0])
        if event in ("os.link", "os.symlink", "os.rename"):
            _announce("name", arguments[1], arguments[0] if event == "os.rename" else None)


def _tap(stream: Any) -> bool:
    """Reports the lines of a standard stream before a buffer or a pipe can delay them. Returns whether it is new."""
    if type(stream) is not io.TextIOWrapper or "write" in vars(stream) or stream.closed:
        return False
    write, unfinished = stream.write, ""

    def tell_and_write(text: str) -> int:
        nonlocal unfinished
        if isinstance(text, str):
            *lines, unfinished = (unfinished[: select.PIPE_BUF] + text).split("\n")
            # A progress bar draws itself without ending its line.
            if "\r" in unfinished:
                lines, unfinished = [*lines, unfinished], ""
            for line in lines:
                if line.strip():
                    _tell("line", line)
        return write(text)

    # Schedulers should get each value at once.
    with suppress(OSError, ValueError):
        stream.reconfigure(line_buffering=True)
    vars(stream)["write"] = tell_and_write
    return True


def _expect_stream(file: int | str) -> None:
    """Python has no hook for a new sys.stdout. So the calls after an opening of the output are followed."""
    calls = itertools.count()

    def on_call(*_: object) -> None:
        with suppress(ValueError):  # the old stream may be detached
            _tap(sys.stdout)
            _tap(sys.stderr)
        if next(calls) > 100:
            sys.setprofile(None)

    with suppress(OSError, ValueError, OverflowError):
        if sys.getprofile() is None and any(os.path.samestat(os.stat(file), os.fstat(n)) for n in (1, 2)):
            sys.setprofile(on_call)


def _after(action: Callable[[], object]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        action()
        return arguments[0](*arguments[1:], **options)

    return call


def _save_natively(save: Any, *arguments: Any, **options: Any) -> Any:
    """For functions that open their second argument outside Python, where there are no audit events."""
    file = arguments[1] if len(arguments) > 1 else options.get("f", options.get("filename"))
    _announce("replace", file)
    try:
        return save(*arguments, **options)
    except BaseException:
        _announce("failed", file if isinstance(file, os.PathLike) else getattr(file, "name", file))
        raise


def _open_hdf5(init: Any, self: Any, name: Any, *arguments: Any, **options: Any) -> None:
    mode = arguments[0] if arguments else options.get("mode", "r")
    if mode != "r":
        _announce("replace" if mode == "w" and options.get("driver") is None else "edit", name)
    init(self, name, *arguments, **options)


def _adapt_optimizers(module: Any) -> None:
    # torch.compile must not trace the hook.
    hide = getattr(sys.modules["torch"], "_disable_dynamo", lambda function: function)
    module.register_optimizer_step_pre_hook(hide(_before_step))


def _begin_process() -> None:
    global _steps
    # A forked child has the weights from the time of the fork, however late it first runs.
    _tell("start", str(os.getppid()))
    _steps, _thread.job = 0, None
    _jobs.clear()


def _install() -> None:
    _begin_process()
    os.register_at_fork(after_in_child=_begin_process)
    streams: Any = (sys.stdout, sys.stderr)
    for stream in filter(_tap, streams):
        # A new TextIOWrapper asks its file whether it is seekable.
        stream.buffer.seekable = lambda ask=stream.buffer.seekable: _after(lambda: _expect_stream(1))(ask)
        stream.reconfigure = lambda change=stream.reconfigure, **new: change(**{**new, "line_buffering": True})
    after_import("torch.optim.optimizer", _adapt_optimizers)
    for keras in ("keras.src.callbacks.callback_list", "tf_keras.src.callbacks"):
        around(keras, "CallbackList.on_train_batch_begin", _after(_step))
    around("torch.nn.modules.module", "Module.load_state_dict", _after(lambda: _tell("load")))
    around("torch.serialization", "save", _save_natively)
    around("safetensors", "serialize_file", _save_natively)
    around("h5py", "File.__init__", _open_hdf5)
    around("threading", "Thread.start", _start_thread)
    around("concurrent.futures.thread", "ThreadPoolExecutor.submit", _submit)
    around("queue", "Queue._put", _put_item)
    around("queue", "Queue._get", _get_item)
    around("queue", "Queue.get", _await_item)
    if _EARLIER:
        __import__("bonfire_restored_paths").move_folders(_EARLIER, _WORK[0])
    sys.addaudithook(_on_audit)


_install()
