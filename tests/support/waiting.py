"""The one way in which tests wait for something."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")


def wait_until(
    condition: Callable[[], T | None],
    seconds: float = 300,
    *,
    process: subprocess.Popen[Any] | None = None,
    details: Callable[[], object] = str,
) -> T:
    """Calls `condition` until its result is true, and returns that result.

    Fails after `seconds`, or as soon as `process` has ended. The message includes what `details` returns then, such as
    a log.
    """
    began = time.monotonic()
    while True:
        # Asked first, so that a process may fulfil the condition just before it ends.
        status = process.poll() if process else None
        if result := condition():
            return result
        waited = time.monotonic() - began
        assert status is None, f"the process ended with status {status}, before {name(condition)}\n{details()}"
        assert waited < seconds, f"waited {seconds} s for {name(condition)}\n{details()}"
        # Many conditions start a process, which takes processor time from what they wait for.
        time.sleep(min(max(waited / 10, 0.01), max(waited / 30, 0.2), 1))


def name(condition: Callable[[], object]) -> str:
    code = getattr(condition, "__code__", None)
    return f"the condition at {Path(code.co_filename).name}:{code.co_firstlineno}" if code else repr(condition)
