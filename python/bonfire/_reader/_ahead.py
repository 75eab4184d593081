"""Has the worker download the pieces of the next batches, so that no batch waits for the network."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from itertools import islice

from ._rows import Rows

# How far a process looks ahead. Only the numbers of these rows are in its memory; their bytes go to the worker's disk.
_BYTES_MAX = 64 << 20
_ROWS_MAX = 1 << 14


def read_ahead(
    rows: Rows, batches: Iterator[list[int]], batch_size: int
) -> Iterator[list[int]]:
    """Gives the same batches."""
    firsts, waiting = rows.layout.firsts, deque[list[int]]()
    fitting = _BYTES_MAX * rows.layout.rows // max(rows.layout.size, 1)
    most, depth = max(min(fitting, _ROWS_MAX) // batch_size, 2), 1
    is_asked = bytearray(len(firsts))
    while True:
        # The depth grows, so that a look at one batch downloads little. Several batches share a request.
        depth = min(8 * depth, most)
        if len(waiting) <= depth * 3 // 4:
            new = list(islice(batches, depth - len(waiting)))
            waiting += new
            touched = dict.fromkeys(
                [bisect_right(firsts, row) - 1 for batch in new for row in batch]
            )
            if pieces := [piece for piece in touched if not is_asked[piece]]:
                rows.read_ahead(pieces)
            for piece in pieces:
                is_asked[piece] = True
        if not waiting:
            return
        yield waiting.popleft()
