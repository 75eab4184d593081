"""Reports to the worker, in one order, when a script makes a step, prints a line or changes a checkpoint.

`crates/program/src/report/hook.rs` reads the records. All decisions are made there and in `save/watch`.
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

import bonfire_messages
from bonfire_imports import around, before_optimizer_step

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
_PIPE = os.fstat(_pipe)[1:3]  # its inode and device
_clock, _numbers = time.time_ns, itertools.count(1)
_pid = _steps = _writes = _writes_at_step = 0
_jobs: set[_Job] = set()
_fork: _Job | None = None
# The number of writes at the first step of each optimiser.
_optimizers: WeakKeyDictionary[object, int] = WeakKeyDictionary()


class _Thread(_local):
    job: _Job | None = None
    # The queue and the job of the item that the thread works on, and the job to which the thread returns.
    item: tuple[object, _Job, _Job | None] | None = None
    # The job whose values the thread prints. A callback prints those of a job that has ended.
    reports: _Job | None = None


_thread = _Thread()


def _tell(kind: str, text: str = "", job: _Job | None = None) -> bool:
    """This runs at each step, with cold caches. So it calls no other function in Python."""
    try:
        # The size orders the lines of the metrics file among the records, whoever has written them.
        metrics_bytes = os.stat(_METRICS).st_size
    except OSError:
        metrics_bytes = 0
    origin = f"{job.pid} {job.number} {job.steps} {job.time}" if job else f"{_pid} 0 {_steps} 0"
    record = f"{kind} {origin} {_clock()} {metrics_bytes} ".encode()
    if text:
        # Up to this size, the records of several processes do not mix.
        record = (record + text.replace("\n", "\r").encode(errors="replace"))[: select.PIPE_BUF - 1]
    try:
        # The script may have closed the pipe, and have got its number for a file.
        return os.fstat(_pipe)[1:3] == _PIPE and os.write(_pipe, record + b"\n") > 0
    except OSError:
        return False


def _site() -> int:
    """A number for the current line and its callers."""
    frame: Any = sys._getframe()
    site = 0
    while frame:
        site, frame = hash((site, frame.f_lineno or 0)), frame.f_back
    return site


class _Job:
    """A thread, a task of a pool or an item of a queue, with all that it starts. It has the weights as of its start."""

    def __init__(self, note: str = "") -> None:
        """With a note, this process does the job for its parent, and reports in the parent's name."""
        origin = map(int, note.split()) if note else (_pid, next(_numbers), _steps, _clock(), _site())
        self.pid, self.number, self.steps, self.time, self.site = origin
        self.parts: set[int] = set()
        self.is_told = self.may_be_partial = False

    def tell(self) -> None:
        if self.parts and not self.is_told:
            self.is_told = True
            _tell("job", job=self)

    def end(self, part: int) -> None:
        self.parts.discard(part)
        if not self.parts:
            _jobs.discard(self)
            if self.is_told:
                _tell("partial" if self.may_be_partial else "done", job=self)


def _as_job(function: Any, is_daemon: bool) -> tuple[Any, Callable[[], None]]:
    """Returns the function to run on the other thread, and one to call if it never runs."""
    parent = _thread.job
    job, part = parent or _Job(), next(_numbers)
    # Daemons, such as those of data loaders, may run for ever. No save waits for a daemon that has not written to it.
    if not (is_daemon and parent):
        job.parts.add(part)
    if not is_daemon:
        _jobs.add(job)
        if _writes > _writes_at_step:
            job.tell()

    def run(*arguments: Any, **options: Any) -> Any:
        _thread.job, _thread.reports = job, None if is_daemon else job
        try:
            return function(*arguments, **options)
        except BaseException:
            job.may_be_partial = True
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
    job = _Job() if _steps and not _thread.job else None
    jobs = vars(queue).setdefault("_bonfire_jobs", deque())
    jobs.append(job)
    while len(jobs) > len(queue.queue):  # the script has cleared the queue
        jobs.popleft()


def _get_item(get: Any, queue: Any) -> Any:
    jobs = vars(queue).get("_bonfire_jobs")
    job = jobs.popleft() if jobs and len(jobs) == len(queue.queue) else None
    if job and _thread.job:
        _begin_item(queue, job)
    return get(queue)


def _write_note() -> str:
    """Likewise, one child process may do all saves. Each message that the training sends there is a job of its own."""
    job = _thread.job or (_Job() if _steps else None)
    return f"{job.pid} {next(_numbers)} {job.steps} {job.time} {job.site}" if job and job.steps else ""


def _read_note(channel: object, note: str) -> None:
    job, parent = _Job(note) if note else None, sys.modules["multiprocessing"].parent_process()
    if _steps:
        # A child replies. The training thread gets replies from its data loader, but prints its own values.
        _thread.reports = job if job and job.pid == _pid and _thread.job else None
    elif job and parent and job.pid == parent.pid:
        _begin_item(channel, job)


def _begin_item(queue: object, job: _Job) -> None:
    _end_item()
    job.parts.add(0)
    job.may_be_partial = True  # each file of a checkpoint may be an item
    _thread.job, _thread.reports, _thread.item = job, job, (queue, job, _thread.job)


def _end_item(queue: Any = None) -> None:
    source, job, outer = _thread.item or (None, None, None)
    if job and (queue is None or queue is source):
        _thread.job, _thread.reports, _thread.item = _thread.job and outer, None, None
        job.end(0)


def _await_item(get: Any, queue: Any, *arguments: Any, **options: Any) -> Any:
    _end_item(queue)
    return get(queue, *arguments, **options)


def _run_child(run: Any, *arguments: Any, **options: Any) -> Any:
    try:
        return run(*arguments, **options)
    finally:
        _end_item()


def _before_eval() -> None:
    """Reports a validation outside the training thread. Its values may come when the training has newer weights."""
    is_traced = getattr(sys.modules.get("torch.compiler"), "is_compiling", bool)()
    if not is_traced and (_thread.job or not _steps):
        _tell("validation", job=_thread.job or _fork)


def _before_load() -> None:
    _tell("load")
    _before_eval()


def _step() -> None:
    global _steps, _writes_at_step
    _steps, _writes_at_step, _thread.job, _thread.reports = _steps + 1, _writes, None, None
    _tell("step")


def _before_step(optimizer: object, *_: object) -> None:
    try:
        # The first optimiser trains the model, also if the script has written a file before.
        first = _optimizers.setdefault(optimizer, _writes if _steps else 0)
    except TypeError:  # it is unhashable
        first = 0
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
        job = _thread.job
        for other in filter(None, [job, *_jobs]):
            other.tell()
        answer = f"{_pid}-{_clock()}-{next(_numbers)}"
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
                    _tell("line", line, _thread.reports)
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


def _begin_process() -> None:
    global _fork, _pid, _steps
    _fork = _Job() if _steps else None
    parent, _pid = _pid, os.getpid()
    # A child has the weights from when its parent started the child, however late the child first runs.
    _tell("start", str(parent))
    _steps = 0
    vars(_thread).clear()
    _jobs.clear()


def _describe_parent(describe: Any, *arguments: Any, **options: Any) -> dict[str, Any]:
    """With spawn and forkserver, a child inherits no variables. A child without the hook ignores the added key."""
    return {**describe(*arguments, **options), "bonfire_parent": (_pid, _steps)}


def _prepare_child(prepare: Any, description: dict[str, Any]) -> None:
    """Begins this process again, as if its parent had forked. The script's main module is only imported afterwards."""
    global _pid, _steps
    parent, steps = description.get("bonfire_parent", (0, 0))
    if steps:
        _pid, _steps = parent, steps
        _begin_process()
    prepare(description)


def _install() -> None:
    _begin_process()
    os.register_at_fork(after_in_child=_begin_process)
    streams: Any = (sys.stdout, sys.stderr)
    for stream in filter(_tap, streams):
        # A new TextIOWrapper asks its file whether it is seekable.
        stream.buffer.seekable = lambda ask=stream.buffer.seekable: _after(lambda: _expect_stream(1))(ask)
        stream.reconfigure = lambda change=stream.reconfigure, **new: change(**{**new, "line_buffering": True})
    before_optimizer_step(_before_step)
    for keras in ("keras.src.callbacks.callback_list", "tf_keras.src.callbacks"):
        around(keras, "CallbackList.on_train_batch_begin", _after(_step))
    around("torch.nn.modules.module", "Module.load_state_dict", _after(_before_load))
    around("torch.nn.modules.module", "Module.eval", _after(_before_eval))
    around("torch.serialization", "save", _save_natively)
    around("safetensors", "serialize_file", _save_natively)
    around("h5py", "File.__init__", _open_hdf5)
    around("threading", "Thread.start", _start_thread)
    around("concurrent.futures.thread", "ThreadPoolExecutor.submit", _submit)
    around("queue", "Queue._put", _put_item)
    around("queue", "Queue._get", _get_item)
    around("queue", "Queue.get", _await_item)
    bonfire_messages.follow(_write_note, _read_note, _end_item)
    around("multiprocessing.process", "BaseProcess._bootstrap", _run_child)
    around("multiprocessing.spawn", "get_preparation_data", _describe_parent)
    around("multiprocessing.spawn", "prepare", _prepare_child)
    if _EARLIER:
        __import__("bonfire_restored_paths").move_folders(_EARLIER, _WORK[0])
    sys.addaudithook(_on_audit)


_install()
