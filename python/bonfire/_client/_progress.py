"""Shows a running sweep: as a bar in a notebook or terminal, otherwise as a line now and then."""

from __future__ import annotations

import html
import sys
import time
from typing import Any

_LINE_SECONDS = 5
_BAR_CHARS = 20
_ENDED = ("completed", "pruned", "failed", "cancelled", "paused")


class Progress:
    def __init__(self, quiet: bool) -> None:
        self.is_quiet = quiet
        self._ipython: Any = sys.modules.get("IPython")
        shell = self._ipython and self._ipython.get_ipython()
        self._is_notebook = hasattr(shell, "kernel")
        self._handle: Any = None
        self._has_bar = False
        self._printed = time.monotonic()

    def note(self, text: str) -> None:
        if not self.is_quiet:
            self.warn(text)

    def warn(self, text: str) -> None:
        print("\r\x1b[K" * self._has_bar + text, file=sys.stderr, flush=True)
        self._has_bar = False

    def show(self, sweep: dict[str, Any], is_last: bool = False) -> None:
        """sweep: a message of the kind `progress`."""
        if self.is_quiet:
            return
        done = sum(sweep["counts"].get(state, 0) for state in _ENDED)
        limit = sweep.get("limit") and max(
            sweep["limit"], sum(sweep["counts"].values())
        )
        text = f"{sweep['sweep']}: {done}{f' of {limit}' if limit else ''} trials"
        if sweep["best"]:
            text += f", best {sweep['metric']} {sweep['best']['value']:.6g}"
        if sweep["state"] != "running":
            text += f", {sweep['state']}"
        elif sweep["reason"]:
            text += f"; {sweep['reason']}"
        if self._is_notebook:
            share = f' value="{done}" max="{limit}"' if limit else ""
            page = f"<progress{share}></progress> {html.escape(text)}"
            content = {"text/plain": text, "text/html": page}
            if self._handle is None:
                display = self._ipython.display.display
                self._handle = display(content, raw=True, display_id=True)
            else:
                self._handle.update(content, raw=True)
        elif sys.stderr.isatty() and not is_last:
            bar = "#" * (_BAR_CHARS * done // limit if limit else 0)
            line = f"[{bar:<{_BAR_CHARS}}] {text}"[:79]
            print(f"\r\x1b[K{line}", end="", file=sys.stderr, flush=True)
            self._has_bar = True
        elif is_last or time.monotonic() - self._printed >= _LINE_SECONDS:
            self._printed = time.monotonic()
            self.warn(text)
