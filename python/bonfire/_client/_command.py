"""The one way in which the module calls the command `bonfire`: with `--output=jsonl`, whose lines it reads."""

from __future__ import annotations

import functools
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

Message = dict[str, Any]
"""A line of the output. It has `kind` and `text`; docs/reference/interfaces.md lists the other fields."""

# That of the command, in the root Cargo.toml. A test compares the two.
_VERSION = "0.7.0"
# Exit codes.
NOT_FOUND = 3
UNREACHABLE = 4
_PR_SET_PDEATHSIG = 1


def find_binary() -> str:
    # pip puts it beside this Python's other scripts. In a notebook, that folder may not be on PATH.
    folders = [sysconfig.get_path("scripts")]
    user = sysconfig.get_paths(f"{os.name}_user")
    if __file__.startswith((user["purelib"], user["platlib"])):
        folders.insert(0, user["scripts"])
    found = shutil.which("bonfire", path=os.pathsep.join(folders + os.get_exec_path()))
    if found is None:
        raise FileNotFoundError(
            f"the command bonfire is neither in {folders[0]} nor on PATH; "
            "add its folder to PATH (target/debug after `cargo build`), "
            "or install the wheel of bonfire-train, which has the command"
        )
    _warn_of_other_version(found)
    return found


@functools.cache
def _warn_of_other_version(binary: str) -> None:
    """Once for each binary. This is no error, because a newer command serves older modules."""
    done = subprocess.run(
        [binary, "--version"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    found = re.match(r"bonfire (\S+)", done.stdout.decode(errors="replace"))
    if found and found[1] != _VERSION:
        text = (
            f"the Python module has version {_VERSION}, but the command {binary} has version {found[1]}; "
            "install both from the same checkout or wheel, or put the matching command first on PATH"
        )
        show_warning({"kind": "warning", "text": text})


class Call:
    """A command that has been started.

    command: the binary and its arguments. path: its PATH, if that is not the one of this process.
    orphan_signal: the command gets it when this process ends, even by SIGKILL. It then has a session
    of its own, so that interrupts only reach it from here.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        stdin: str = "",
        path: Sequence[str] | None = None,
        orphan_signal: int | None = None,
    ) -> None:
        self.document: Any = None
        """Its result, if it has printed one."""
        self.error: Message | None = None
        """Why it has failed, if it has said so."""
        self._binary, *arguments = command
        self._has_answered = False
        self._crash = ""
        # These are files, so that there is only one pipe, and neither process waits for the other to read.
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115, `close` closes it
        with tempfile.TemporaryFile() as file:
            file.write(stdin.encode())
            file.seek(0)
            self.process = subprocess.Popen(
                [self._binary, "--output=jsonl", *arguments],
                env={**os.environ, "PATH": os.pathsep.join(path)} if path else None,
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=self._stderr,
                start_new_session=orphan_signal is not None,
                preexec_fn=at_our_end(orphan_signal) if orphan_signal else None,  # noqa: PLW1509, it only makes a system call
            )

    def messages(self) -> Iterator[Message]:
        """The remaining lines of its output, as they arrive."""
        for line in self.process.stdout or ():
            try:
                message = json.loads(line)
            except ValueError:
                continue  # an interrupt or a kill has cut the line
            self._has_answered = True
            if message["kind"] == "result":
                self.document = message["document"]
            elif message["kind"] == "error":
                self.error = message
            yield message

    def wait(self, show: Callable[[Message], None]) -> int:
        """Pass all messages but the result and the error to show, and return the exit code.

        After an exception, such as an interrupt, the command may first save its trials. Another
        interrupt kills it.
        """
        try:
            self._follow(show)
        except BaseException:
            # A terminal or Jupyter may have interrupted the command, too. It ignores a signal that follows at once.
            self.process.terminate()
            try:
                with suppress(Exception):  # show may be what has failed
                    self._follow(show)
                self.close()
                self.process.wait()
            except KeyboardInterrupt:
                self.process.kill()
                self.process.wait()
                raise
            raise
        finally:
            self.close()
        return self.process.returncode

    def close(self) -> None:
        """Stop reading. The command goes on."""
        assert self.process.stdout is not None
        self.process.stdout.close()
        self._stderr.close()

    def why_failed(self) -> str:
        """For an exception, after `wait`."""
        if self.error:
            return render(self.error)
        code = self.process.returncode
        return self._crash or f"bonfire ended with code {code}"

    def _follow(self, show: Callable[[Message], None]) -> None:
        for message in self.messages():
            if message["kind"] not in ("result", "error"):
                show(message)
        self.process.wait()
        # Only a crash writes to stderr. If it has ended just one thread, there is no other sign of it.
        self._stderr.seek(0)
        self._crash = self._stderr.read().decode(errors="replace").strip()
        if self._crash and self._has_answered:
            show({"kind": "log", "level": "error", "text": self._crash})


def to_json(value: object, sort_keys: bool = False) -> str:
    """The text of a spec, or of a part of one."""
    return json.dumps(
        value, default=plain, ensure_ascii=False, indent=1, sort_keys=sort_keys
    )


def plain(value: Any) -> Any:
    """Convert what JSON does not know."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(
        f"a spec cannot contain {value!r}; use numbers, texts, lists and dictionaries"
    )


def render(message: Message) -> str:
    """A message as the command prints it for people."""
    kind, text = message["kind"], str(message["text"])
    if kind == "error":
        hint = f"\n  next: {message['hint']}" if message["hint"] else ""
        return f"{message['details']}error: {text}{hint}"
    labels = {"warning": "warning", "notice": "note", "log": message.get("level")}
    return f"{labels[kind]}: {text}" if kind in labels else text


def is_warning(message: Message) -> bool:
    """Whether users see a message even if they have asked for quiet."""
    return message["kind"] == "warning" or message.get("level") in ("warn", "error")


def show_warning(message: Message) -> None:
    """For `Call.wait`, if other messages are of no interest."""
    if is_warning(message):
        print(render(message), file=sys.stderr, flush=True)


def at_our_end(signal: int) -> Callable[[], None]:
    """For `preexec_fn`: the command gets this signal when its caller ends."""
    import ctypes

    prctl = ctypes.CDLL(None).prctl

    def ask() -> None:
        prctl(_PR_SET_PDEATHSIG, signal)

    return ask
