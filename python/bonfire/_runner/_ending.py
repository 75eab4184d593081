"""Ends the process of a trial as Python ends a script. `bonfire.tune` sends this file with the function."""

from __future__ import annotations

import atexit
import gc
import io
import os
import signal
import stat
import sys
import threading
from contextlib import suppress
from typing import NoReturn

import bonfire

from ._mirror import Mirror


class Stopped(BaseException):
    """Is raised in the function if its trial must stop, so that `finally` and `with` do their work."""


class Ending:
    """Must be created before the function is called."""

    def __init__(self) -> None:
        self.is_signalled = False
        self.is_running = True
        self._earlier = _written_files()
        self._handler = self._stop
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, self._handler)
            # multiprocessing.Pool ends its processes with SIGTERM.
            os.register_at_fork(after_in_child=self._restore)

    def _is_installed(self) -> bool:
        return signal.getsignal(signal.SIGTERM) is self._handler

    def _restore(self) -> None:
        if self._is_installed():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def _stop(self, *_: object) -> None:
        # A function that asks `should_stop` ends by itself.
        if bonfire._watched:
            bonfire._terminated.set()
        # So does a library that has a handler of its own, and only passes the signal on.
        elif self._is_installed() and self.is_running and not self.is_signalled:
            self.is_signalled = True
            raise Stopped

    def exit(
        self, code: object, has_finalizers: bool, mirror: Mirror | None
    ) -> NoReturn:
        if not isinstance(code, int):
            print(code, file=sys.stderr)
            code = 1
        # From now on, a stop ends the process, which may wait for a thread without end.
        if not bonfire._watched:
            self._restore()
        if not self.is_signalled:
            vars(threading)["_shutdown"]()
        atexit._run_exitfuncs()
        if "logging" in sys.modules:
            sys.modules["logging"].shutdown()
        if mirror:
            mirror.keep_outside()
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):
                stream.flush()
        # To unload all modules takes longer than a short trial, so Python only does that if there is something to close.
        if has_finalizers or _written_files() - self._earlier:
            self._finalize(code)
        if self.is_signalled:
            os.kill(os.getpid(), signal.SIGTERM)
        os._exit(code)

    def _finalize(self, code: int) -> NoReturn:
        _complete_files()
        gc.unfreeze()
        if self.is_signalled:
            import ctypes

            # The worker must see the signal as the cause: with an exit code, a file that it has cut would count as whole.
            libc = ctypes.CDLL(None)
            libc["__cxa_atexit"](libc["raise"], ctypes.c_void_p(signal.SIGTERM), None)
            vars(threading)["_shutdown"] = lambda: None
        sys.exit(code)


def _complete_files() -> None:
    """The collector closes objects in any order, so it may close a file before the buffer or compressor above it."""
    objects = gc.get_objects()
    compressors = {"GzipFile", "BZ2File", "LZMAFile", "ZipFile"}
    texts = [one for one in objects if type(one) is io.TextIOWrapper]
    packed = [one for one in objects if type(one).__name__ in compressors]
    buffers = [o for o in objects if type(o) in (io.BufferedWriter, io.BufferedRandom)]
    for files, method in ((texts, "flush"), (packed, "close"), (buffers, "flush")):
        for file in files:
            with suppress(OSError, ValueError):
                getattr(file, method)()


def _written_files() -> set[tuple[str, int]]:
    """The descriptor and the inode of each file that is open for writing."""
    found = set()
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            file, link = os.fstat(int(number)), os.lstat(f"/proc/self/fd/{number}")
            is_kept = stat.S_ISREG(file.st_mode) and file.st_nlink > 0
            if is_kept and link.st_mode & stat.S_IWUSR:
                found.add((number, file.st_ino))
    return found
