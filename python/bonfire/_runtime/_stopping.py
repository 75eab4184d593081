"""Tells a script that it should save and end."""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
import time
from typing import NoReturn

import bonfire

from ._names import exported

_STOP_WAIT_SECONDS_MAX = 60


@exported
def should_stop() -> bool:
    """Whether to save and end now: the trial is paused, stopped, or moved elsewhere.

    From the first call on, SIGTERM no longer ends the process, so call it regularly.
    """
    if not bonfire._watched and threading.current_thread() is threading.main_thread():
        bonfire._watched = True
        if bonfire._stop and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            handle_sigterm()
    return bonfire._terminated.is_set() or (
        bonfire._stop is not None and bonfire._stop.exists()
    )


def handle_sigterm() -> None:
    """From now on, SIGTERM only makes `should_stop` true."""
    if threading.current_thread() is not threading.main_thread():
        return

    def note_signal(*_: object) -> None:
        bonfire._terminated.set()

    def keep_exit_code() -> None:
        # Python removes its handlers while it shuts down. A SIGTERM at that time would make
        # a script that has finished look interrupted.
        if signal.getsignal(signal.SIGTERM) is note_signal:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)

    signal.signal(signal.SIGTERM, note_signal)
    atexit.register(keep_exit_code)
    # multiprocessing.Pool ends its processes with SIGTERM.
    os.register_at_fork(
        after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL)
    )


def exit_stopped() -> NoReturn:
    """End a script that has saved because one of its processes had to stop."""
    # To a worker that has not asked for a stop yet, exit code 0 would mean a completed trial.
    deadline = time.monotonic() + _STOP_WAIT_SECONDS_MAX
    while not should_stop() and time.monotonic() < deadline:
        time.sleep(0.05)
    if bonfire._stop is not None and bonfire._stop.exists():
        sys.exit(0)
    sys.exit("stopped by a SIGTERM that did not come from bonfire")
