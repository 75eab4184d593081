"""The command `bonfire run` of one sweep. This process waits for it, or a thread of it does."""

from __future__ import annotations

import atexit
import signal
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from .._runner._opened import CANNOT_COMPARE
from ._command import Call, Message, is_warning, render
from ._connection import Connection
from ._progress import Progress

Document = dict[str, Any]
_SHOW_SECONDS = 0.2
# Workers take a function for a command.
_FOR_FUNCTIONS = ('with [--resume, "{resume}"] in command', "from bonfire.resume")


class Run:
    """Calls of `bonfire run`, of which the last one starts or continues a sweep.

    path: their PATH. resources: what they need; it is closed after them.
    hides_spec: whether the user has never seen the spec, or typed a command.
    """

    def __init__(
        self,
        connection: Connection,
        progress: Progress,
        path: Sequence[str],
        resources: ExitStack,
        hides_spec: bool,
    ) -> None:
        self.connection, self.progress = connection, progress
        self.name: str | None = None
        """That of the sweep, as soon as it runs."""
        self.steps: list[str] = []
        """The sweeps of a pipeline, as soon as it runs."""
        self.latest: Message | None = None
        """Its progress."""
        self.on_submitted: Callable[[str], None] = lambda name: None
        self._path, self._resources, self._hides_spec = path, resources, hides_spec
        self._call: Call | None = None
        self._shown: set[str] = set()
        self._is_in_background = self._is_stopped = False
        self._has_begun, self._is_over = threading.Event(), threading.Event()
        self._outcome: Document | BaseException = {}

    def call(self, arguments: Sequence[str], stdin: str = "") -> Call:
        """Runs the command to its end. An interrupt pauses the sweep."""
        # After this process, the command acts as if its terminal was closed.
        is_bound = self._hides_spec or self._is_in_background
        call = self._call = Call(
            [*self.connection.command, "run", *arguments],
            stdin=stdin,
            path=self._path,
            orphan_signal=signal.SIGHUP if is_bound else None,
        )
        if self._is_stopped:
            call.process.terminate()
        try:
            call.wait(self._show)
        except BaseException:
            if self._hides_spec and (call.document or {}).get("state") == "paused":
                self.progress.note(self.how_to_continue())
            raise
        return call

    def result(self, call: Call) -> Document:
        """The sweep at the end of a call."""
        if call.document is None:
            text = self._render(call.error) if call.error else call.why_failed()
            raise RuntimeError(text)
        return dict(call.document)

    def complete(self, work: Callable[[], Document]) -> Document:
        """Does the work, which makes the calls."""
        with self._resources:
            return work()

    def begin(self, work: Callable[[], Document]) -> Document | None:
        """Like `complete`, but returns None as soon as the sweep runs."""
        self._is_in_background = True
        # The thread starts the commands, since they end with the thread that has started them.
        threading.Thread(target=self._work, args=[work], daemon=True).start()
        try:
            self._has_begun.wait()
        except BaseException:
            self.stop()
            raise
        if self.name is None and not self.steps:
            return self.wait(self.progress)
        atexit.register(self._leave)
        return None

    def wait(self, progress: Progress) -> Document:
        """The sweep at the end of what `begin` has begun. An interrupt only ends the waiting."""
        while not self._is_over.wait(_SHOW_SECONDS):
            if self.latest:
                progress.show(self.latest)
        atexit.unregister(self._leave)
        if isinstance(self._outcome, BaseException):
            raise self._outcome
        return self._outcome

    def is_over(self) -> bool:
        return self._is_over.is_set()

    def stop(self, how: int = signal.SIGTERM) -> None:
        """Ends what `begin` has begun, and waits until the trials have saved."""
        self._is_stopped = True
        if self._call:
            self._call.process.send_signal(how)
        self._is_over.wait()

    def how_to_continue(self) -> str:
        call = "the same call" if self._hides_spec else "resume=True"
        return f"{self.name} is paused; {call} continues it"

    def _work(self, work: Callable[[], Document]) -> None:
        try:
            self._outcome = self.complete(work)
        except BaseException as error:  # noqa: BLE001, `wait` raises it
            self._outcome = error
        self._is_over.set()
        self._has_begun.set()

    def _leave(self) -> None:
        """At the end of this process, a sweep on this machine pauses, and one on a fleet goes on."""
        # Under nohup, the command ignores the signal too.
        if self.is_over() or signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
            return
        self.stop(signal.SIGHUP)
        if isinstance(self._outcome, dict) and self._outcome.get("state") == "paused":
            self.progress.warn(
                f"warning: Python ends without sweep.wait(), so {self.how_to_continue()}"
            )

    def _show(self, message: Message) -> None:
        kind, text = message["kind"], self._render(message)
        if kind == "steps":
            self.steps = message["sweeps"]
            if self._is_in_background:
                self._has_begun.set()
            return
        if self._hides_spec:
            text = text.replace(*_FOR_FUNCTIONS)
            # It only matters when a later call uses the stored values; see `_inputs.why_outdated`.
            if kind == "warning" and CANNOT_COMPARE in text:
                return
        # The user is doing something else by now.
        is_silent = self._has_begun.is_set()
        if kind in ("warning", "notice"):
            # If there is nothing to resume, the next call finds the same.
            if text in self._shown:
                return
            self._shown.add(text)
        if kind == "progress":
            self.latest = message
            if not self._is_in_background:
                self.progress.show(message)
        elif is_warning(message):
            self.progress.warn(text)
        elif not is_silent and not (kind == "hint" and self._hides_spec):
            self.progress.note(text)
        if kind in ("submitted", "resumed"):
            self.name = message["sweep"]
            if kind == "submitted":
                self.on_submitted(message["sweep"])
            if self._is_in_background:
                self._has_begun.set()

    def _render(self, message: Message) -> str:
        """Leaves out the lines and columns of a hidden spec."""
        problems = list(map(_for_function, message.get("problems", ())))
        if problems and self._hides_spec:
            message = {**message, "text": "\n".join(problems), "details": ""}
        return render(message)


def _for_function(problem: Message) -> str:
    key, text = problem["key"], str(problem["text"])
    if key == "search.scheduler.kind" and "scheduler.pause" in text:
        return (
            "this scheduler pauses trials; use bonfire.save and bonfire.resume in the function, "
            'and pass scheduler={"kind": ..., "pause": True}, or choose auto, asha, median or plateau'
        )
    return f"{key}: {text}" if key else text
