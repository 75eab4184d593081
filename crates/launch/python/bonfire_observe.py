"""Observes the libraries of a program, as far as the worker asks for it in BONFIRE_OBSERVE.

`events`: writers of event files flush each event. Otherwise a value could arrive two minutes after
its checkpoint, or be lost at a pause.
`rate`: an optimiser of a fork goes on with the learning rate that it has loaded.
`output`: a new sys.stdout or sys.stderr flushes each line. PYTHONUNBUFFERED only holds for the first.
"""

# ruff: noqa: B905, programs may have a Python without zip(strict=)
from __future__ import annotations

import io
import json
import os
import stat
import sys
from contextlib import suppress
from functools import wraps
from types import ModuleType
from typing import Any

from bonfire_imports import after_import


def _note(**note: object) -> None:
    """See `Note` in metrics.rs."""
    with suppress(KeyError, OSError), open(os.environ["BONFIRE_METRICS"], "a") as file:
        file.write(json.dumps({"bonfire": note}) + "\n")


def _adapt_writer(module: ModuleType) -> None:
    write = module.RecordWriter.write
    known = set()

    @wraps(write)
    def write_at_once(self: Any, data: bytes) -> None:
        write(self, data)
        with suppress(Exception):
            file = self._writer
            path = os.fsdecode(getattr(file, "name", None) or file.filename)
            # In a bucket, each flush would upload the whole file.
            if "://" not in path:
                self.flush()
                if path not in known:
                    known.add(path)
                    _note(event_file=os.path.abspath(path))

    module.RecordWriter.write = write_at_once


def _rates(optimizer: Any) -> list[tuple[float, float]]:
    """For each group, the rate with which its schedule began, and the present one."""
    with suppress(Exception):
        groups = optimizer.param_groups
        return [(float(g.get("initial_lr", g["lr"])), float(g["lr"])) for g in groups]
    return []


def _adapt_optimizer(module: ModuleType) -> None:
    load = module.Optimizer.load_state_dict
    # For each optimiser that has loaded other rates and made no step since: those before and after.
    loaded: dict[int, list[Any]] = {}
    has_stepped = False

    @wraps(load)
    def load_state_dict(self: Any, *arguments: Any, **options: Any) -> Any:
        before = _rates(self)
        result = load(self, *arguments, **options)
        if before != _rates(self):
            loaded.setdefault(id(self), list(zip(before, _rates(self))))
        return result

    def before_step(optimizer: Any, *_: Any) -> None:
        nonlocal has_stepped
        if not has_stepped:
            has_stepped = True
            _note(optimizer=True)
        if id(optimizer) not in loaded:
            return
        for ((new, _rate), old), now in zip(loaded.pop(id(optimizer)), _rates(optimizer)):
            # A scheduler that is made after loading begins with the old rate again.
            if new != old[0] and now[0] == old[0] and now[1] in old:
                text = (
                    f"this fork should train with the learning rate {new:g}, but its optimiser "
                    f"has loaded {old[0]:g} from the checkpoint: set lr in optimizer.param_groups "
                    "again after load_state_dict, and base_lrs of a scheduler"
                )
                _note(warning=["learning-rate", text])

    module.register_optimizer_step_pre_hook(before_step)
    module.Optimizer.load_state_dict = load_state_dict


class _Output:
    """Makes new standard streams line-buffered, and shows the worker other buffers of the output."""

    def __init__(self) -> None:
        # Not /dev/null, which libraries open for other reasons.
        self.files = [file for file in map(os.fstat, (1, 2)) if not stat.S_ISCHR(file.st_mode)]
        # The names of the file objects that write to the output, and are not standard streams.
        self.others: set[object] = set()
        # See `MARK` in buffer.rs.
        self.marks: list[int] = []
        # Following calls slows the program, so that has a limit.
        self.calls_left = 20_000

    def show(self) -> None:
        while len(self.marks) > 1 + bool(self.others):
            os.close(self.marks.pop())
        while len(self.marks) < 1 + bool(self.others):
            self.marks.append(os.open(__file__, os.O_RDONLY))

    def has(self, file: int | str) -> bool:
        return any(os.path.samestat(os.stat(file), output) for output in self.files)

    def add(self, name: int | str, file: int | str) -> None:
        with suppress(OSError, ValueError, OverflowError):
            if self.has(file):
                self.others.add(name)
                self.show()
                self.expect_assignment()

    def expect_assignment(self) -> None:
        """Python has no hook for a new sys.stdout. So the next calls are followed, among them the first print."""
        known = (sys.stdout, sys.stderr)

        def on_call(*_: object) -> None:
            self.calls_left -= 1
            streams = (sys.stdout, sys.stderr)
            for stream, before in zip(streams, known):
                if stream is not before:
                    self.adopt(stream)
            if self.calls_left <= 0 or not self.others:
                sys.setprofile(None)

        # Another profiler stays. The worker then warns of the buffer.
        if self.calls_left > 0 and sys.getprofile() is None:
            sys.setprofile(on_call)

    def adopt(self, stream: object) -> None:
        with suppress(OSError, ValueError, RuntimeError):
            if isinstance(stream, io.TextIOWrapper) and self.has(stream.fileno()):
                stream.reconfigure(line_buffering=True)
                self.others.discard(getattr(stream, "name", None))
                self.show()

    def adapt(self, stream: Any) -> None:
        raw, reconfigure = stream.buffer, stream.reconfigure
        name, number, seekable = raw.name, raw.fileno(), raw.seekable

        def note_wrapper() -> Any:
            self.add(name, number)
            return seekable()

        # A new TextIOWrapper asks its file whether it is seekable.
        raw.seekable = note_wrapper
        # The program must not turn the buffer of the original stream back on.
        stream.reconfigure = lambda **new: reconfigure(**{**new, "line_buffering": True})

    def watch(self) -> None:
        # It runs for each call of id(), among others, so it must be quick.
        def on_event(event: str, arguments: tuple[Any, ...]) -> None:
            if event == "open" and arguments[1] in ("w", "a", "wb", "ab"):
                file = arguments[0]
                is_device = isinstance(file, str) and file.startswith(("/dev/", "/proc/"))
                if is_device or isinstance(file, int):
                    self.add(file, file)

        self.adapt(sys.stdout)
        self.adapt(sys.stderr)
        if not getattr(sys.stdout, "write_through", False):
            self.others.add("without PYTHONUNBUFFERED")
        sys.addaudithook(on_event)
        self.show()


_wanted = os.environ.get("BONFIRE_OBSERVE", "")
if "output" in _wanted and sys.hexversion >= 0x03080000:
    # The output may be closed or missing.
    with suppress(OSError, AttributeError):
        _Output().watch()
if "events" in _wanted:
    after_import("tensorboard.summary.writer.record_writer", _adapt_writer)
    after_import("tensorboardX.record_writer", _adapt_writer)
if "rate" in _wanted:
    after_import("torch.optim.optimizer", _adapt_optimizer)
