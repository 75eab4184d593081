"""Where sweeps are, and how commands reach them."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Union

from .._runtime._names import keep_pickled_names
from ._command import NOT_FOUND, UNREACHABLE, Call, Message, find_binary, show_warning

AnyPath = Union[str, "os.PathLike[str]"]
_servers: list[Call] = []


class Connection:
    """A fleet, or a data directory."""

    def __init__(
        self, coordinator: str | None, token_file: AnyPath | None, data: AnyPath | None
    ) -> None:
        self.is_remote = bool(coordinator or os.environ.get("BONFIRE_COORDINATOR"))
        # Absolute, because the current folder may change.
        self.data = Path(data or "bonfire-data").absolute()
        self.command = [find_binary()]
        if coordinator:
            self.command.append(f"--coordinator={coordinator}")
        if token_file:
            self.command.append(f"--token-file={os.path.abspath(token_file)}")
        if data or not self.is_remote:
            self.command.append(f"--data={self.data}")

    def read(
        self, *arguments: str, show: Callable[[Message], None] = show_warning
    ) -> Any:
        """The document that a command prints. Raises LookupError if what it names does not exist."""
        call, code = self.call(*arguments, show=show)
        if code:
            kind = LookupError if code == NOT_FOUND else RuntimeError
            raise kind(call.why_failed())
        return call.document

    def call(
        self,
        *arguments: str,
        show: Callable[[Message], None],
        may_repeat: Callable[[], bool] = lambda: True,
    ) -> tuple[Call, int]:
        """Runs a command to its end, and also returns the exit code."""
        for _ in range(1 if self.is_remote else 3):
            call = Call([*self.command, *arguments])
            code = call.wait(show)
            # The coordinator of a data directory ends with its sweep. The next command starts its own.
            if code != UNREACHABLE or not may_repeat():
                break
        return call, code

    def is_served(self) -> bool:
        """Whether a coordinator runs without a command of this module."""
        if self.is_remote:
            return True
        try:
            host, port = (self.data / "address").read_text().strip().rsplit(":", 1)
            socket.create_connection((host.strip("[]"), int(port)), 1).close()
        except (OSError, ValueError):
            return False
        return True

    def login(self) -> str:
        """The address of the web interface, with the token. Serves it until this process ends, if nobody else does."""
        call = Call([*self.command, "open", "--print"], orphan_signal=signal.SIGTERM)
        _servers[:] = [*(one for one in _servers if one.process.poll() is None), call]
        for message in call.messages():
            if message["kind"] == "result":
                call.close()
                return str(message["text"])
            show_warning(message)
        call.wait(show_warning)
        raise RuntimeError(call.why_failed())


keep_pickled_names(__name__)
