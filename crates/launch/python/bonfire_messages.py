"""Sends a note along with the messages of multiprocessing.

The note follows the end of the pickle, so a receiver without this module ignores the note.
"""

from __future__ import annotations

import io
import sys
from _thread import _local
from collections import deque

from bonfire_imports import after_import, around

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_NOTE_BYTES = 128
_thread = _local()


def follow(
    write_note: Callable[[], str], read_note: Callable[[object, str], None], on_wait: Callable[[object], None]
) -> None:
    """An empty note is not sent. `read_note` and `on_wait` get the receiver's queue or connection."""

    class Buffer(deque):  # type: ignore[type-arg]
        """A Queue pickles its items later, on a thread of its own."""

        def append(self, item: object) -> None:
            super().append((item, write_note()))

        def popleft(self) -> Any:
            item, _thread.sent = super().popleft()
            return item

    def start_feeder(start: Any, queue: Any) -> None:
        queue._buffer = Buffer()
        start(queue)

    def start_workers(start: Any, pool: Any) -> Any:
        # The hook follows the items of a Queue. It cannot follow those of a SimpleQueue, which is written in C.
        if not hasattr(pool, "_task_handler"):
            pool._taskqueue = sys.modules["queue"].Queue()
        return start(pool)

    def adapt_pickler(module: Any) -> None:
        plain_loads = module.ForkingPickler.loads

        def dumps(pickler: Any, obj: object, protocol: int | None = None) -> memoryview:
            note, buffer = _thread.sent if hasattr(_thread, "sent") else write_note(), io.BytesIO()
            pickler(buffer, protocol).dump(obj)
            if note:
                buffer.write(f"{note}!".rjust(_NOTE_BYTES).encode())
            return buffer.getbuffer()

        def loads(data: Any, **options: Any) -> Any:
            message = plain_loads(data, **options)
            _thread.tail = bytes(data[-_NOTE_BYTES:])
            return message

        module.ForkingPickler.dumps, module.ForkingPickler.loads = classmethod(dumps), staticmethod(loads)

    def wait(call: Any, channel: object, *arguments: Any, **options: Any) -> Any:
        on_wait(channel)
        _thread.tail = b""
        result = call(channel, *arguments, **options)
        if _thread.tail:
            # A message without a note ends with the dot of its pickle.
            read_note(channel, _thread.tail[:-1].decode() if _thread.tail.endswith(b"!") else "")
        return result

    after_import("multiprocessing.reduction", adapt_pickler)
    around("multiprocessing.queues", "Queue._start_thread", start_feeder)
    around("multiprocessing.pool", "Pool._repopulate_pool", start_workers)
    for name in ("Queue.get", "SimpleQueue.get"):
        around("multiprocessing.queues", name, wait)
    for name in ("_ConnectionBase.recv", "_ConnectionBase.poll"):
        around("multiprocessing.connection", name, wait)
