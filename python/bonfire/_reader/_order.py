"""The order in which the reader takes rows. Nothing here reads data or the environment.

A piece is a run of neighbouring rows that is downloaded at once. For each epoch, the pieces are
shuffled and laid end to end, and this sequence is cut into 64 lanes. Each lane is shuffled in
windows. The lanes give one row each in turn. Every global batch is sorted by lane, and each process
takes one slice of it. So a process keeps to the same lanes and needs only their pieces, while the
global batches depend on nothing but the data, the seed, the epoch and the total batch size.
"""

from __future__ import annotations

import random
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, cycle
from typing import NamedTuple

from .._runtime._names import keep_pickled_names

# A saved position only fits the order in which it was counted. Raise this if the order changes.
VERSION = 1
LANES = 64
PIECE_BYTES = 256 << 10
_WINDOW_ROWS_MAX = 1 << 16
# With more pieces, neighbours stay together, which limits the time and memory for shuffling them.
_PIECES_MAX = 1 << 20
# So little data has too few pieces to mix, and each machine can afford all of it.
_WHOLE_BYTES_MAX = 1 << 20
# The bits of each lane's number in reverse. So any run of turns is spread evenly over the lanes.
_TURNS = [int(f"{lane:06b}"[::-1], 2) for lane in range(LANES)]


class Layout(NamedTuple):
    """What the order depends on."""

    firsts: Sequence[int]
    """The number of the first row of each piece, and at last the number of rows."""
    size: int
    """The bytes of all rows."""
    window_bytes: int
    """How much of a lane is shuffled at once."""
    quotas: Sequence[tuple[int, int, int]] = ()
    """With weights, for each source: its first row, its end, and its number of rows in an epoch."""

    @property
    def rows(self) -> int:
        return self.firsts[-1]

    @property
    def window_rows(self) -> int:
        fitting = self.window_bytes * self.rows // max(self.size, 1)
        return max(1, min(fitting, _WINDOW_ROWS_MAX))


class Plan(NamedTuple):
    """How the rows of an epoch are divided into steps, and each step among the processes."""

    layout: Layout
    batch_size: int
    """Of one process."""
    processes: int
    shuffle: bool
    drop_last: bool

    @property
    def total(self) -> int:
        return self.batch_size * self.processes

    def count_steps(self, done: int = 0) -> int:
        """The steps that are left after `done` rows."""
        full, rest = divmod(self.layout.rows - done, self.total)
        return full + (rest > 0 and not self.drop_last)

    def end_of_step(self, done: int) -> int:
        """How many rows are done after the next step."""
        left = self.layout.rows - done
        # The last step may have too few rows for all processes, so the one before leaves it some.
        # With shuffling, their number must not depend on the processes: it is half a batch.
        lent = self.total // 2 if self.shuffle else self.processes
        is_next_short = 0 < left - self.total < lent and not self.drop_last
        # For the same reason, it then also lends if that leaves it fewer rows than processes.
        if is_next_short and (self.shuffle or self.batch_size > 1):
            return done + self.total - lent
        return done + min(left, self.total)

    def count_repeats(self, done: int = 0) -> int:
        """The rows that come twice, because the last steps have fewer rows than there are processes."""
        steps = self.count_steps(done)
        if steps == 0 or self.drop_last:
            return 0
        done += max(steps - 2, 0) * self.total
        end = self.end_of_step(done)
        sizes = end - done, self.layout.rows - end
        return sum(self.processes - size for size in sizes if 0 < size < self.processes)

    def batches(self, rank: int, key: str, done: int = 0) -> Iterator[list[int]]:
        """The row numbers of one process for each step. `key` stands for the seed and the epoch."""
        lanes = _Lanes(self.layout, key) if self.shuffle else None
        for _ in range(self.count_steps(done)):
            end = self.end_of_step(done)
            first = (end - done) * rank // self.processes
            last = max((end - done) * (rank + 1) // self.processes, first + 1)
            if lanes:
                yield lanes.slice_of_batch(done, end, first, last)
            else:
                # Each process reads one stretch of the data, from its beginning.
                at = (self.layout.rows * rank + done) // self.processes
                yield list(range(at, at + last - first))
            done = end


class _Lanes:
    """The shuffled order of one epoch. Position p has row p // 64 of the lane whose turn is p % 64."""

    def __init__(self, layout: Layout, key: str) -> None:
        self._key, self._rows, self._width = key, layout.rows, layout.window_rows
        runs = _weighted_runs(layout, key) if layout.quotas else _runs(layout)
        pieces = _shuffled(range(len(runs[0])), key)
        # For each piece in the new order: its first row, and its place in the sequence.
        self._firsts = array("q", (runs[0][piece] for piece in pieces))
        sizes = (runs[1][piece] - runs[0][piece] for piece in pieces)
        self._places = array("q", accumulate(sizes, initial=0))
        # The sequence is a ring, so that few large pieces are cut elsewhere in each epoch.
        start = int(random.Random(f"{key} start").random() * layout.rows)
        lengths = (_turns_before(layout.rows, turn) for turn in _TURNS)
        self._bounds = list(accumulate(lengths, initial=start))
        # For each lane: where its present window begins, and the rows of that.
        self._windows: list[tuple[int, Sequence[int]]] = [(0, ())] * LANES

    def slice_of_batch(self, begin: int, end: int, first: int, last: int) -> list[int]:
        """The rows at the positions begin..end are sorted by lane. These are first..last of them."""
        rows: list[int] = []
        for lane, turn in enumerate(_TURNS):
            at = _turns_before(begin, turn)
            count = _turns_before(end, turn) - at
            if count and first < count:
                rows += self._take(lane, at + max(first, 0), at + min(last, count))
            first, last = first - count, last - count
            if last <= 0:
                break
        return rows

    def _take(self, lane: int, begin: int, end: int) -> Sequence[int]:
        start, window = self._windows[lane]
        if not start <= begin < start + len(window):
            start, window = self._windows[lane] = self._open_window(lane, begin)
        rows, stop = window[begin - start : end - start], start + len(window)
        return rows if end <= stop else [*rows, *self._take(lane, stop, end)]

    def _open_window(self, lane: int, inside: int) -> tuple[int, Sequence[int]]:
        # Lanes change their windows at different steps, which spreads the downloads.
        shift = _TURNS[lane] * self._width // LANES
        start = inside - (inside + shift) % self._width
        end = min(self._bounds[lane] + start + self._width, self._bounds[lane + 1])
        start = max(start, 0)
        at = self._bounds[lane] + start
        rows: list[int] = []
        while at < end:
            place = at % self._rows
            piece = bisect_right(self._places, place) - 1
            count = min(self._places[piece + 1] - place, end - at)
            row = self._firsts[piece] + place - self._places[piece]
            rows += range(row, row + count)
            at += count
        return start, _shuffled(rows, f"{self._key} {lane} {start}")


def _runs(layout: Layout) -> tuple[Sequence[int], Sequence[int]]:
    """The first rows, and the ends, of the runs that are shuffled."""
    firsts = layout.firsts
    if layout.size <= _WHOLE_BYTES_MAX and layout.rows <= _PIECES_MAX:
        firsts = range(layout.rows + 1)
    together = -(-(len(firsts) - 1) // _PIECES_MAX)
    firsts = array("q", [*firsts[:-1:together], layout.rows])
    return firsts[:-1], firsts[1:]


def _weighted_runs(layout: Layout, key: str) -> tuple[Sequence[int], Sequence[int]]:
    """Each source is a ring of shuffled runs, and an epoch goes on where the last one has stopped.

    So at the end of any epoch, the rows of a source have come equally often, give or take one.
    """
    seed, _, epoch = key.rpartition(" ")
    cuts, firsts, ends = _runs(layout)[0], array("q"), array("q")
    for begin, end, left in layout.quotas:
        own = [begin, *cuts[bisect_right(cuts, begin) : bisect_left(cuts, end)], end]
        skipped = int(epoch) * left % (end - begin)
        ring = cycle(_shuffled(range(len(own) - 1), f"{seed} source {begin}"))
        while left:
            run = next(ring)
            first = min(own[run] + skipped, own[run + 1])
            count = min(own[run + 1] - first, left)
            skipped, left = skipped - (first - own[run]), left - count
            if count:
                firsts.append(first)
                ends.append(first + count)
    return firsts, ends


def _turns_before(position: int, turn: int) -> int:
    return (position - turn + LANES - 1) // LANES


def _shuffled(items: Sequence[int], key: str) -> Sequence[int]:
    # Python promises the same `random()` in all versions, but not the same `shuffle()`.
    draw = random.Random(key).random
    return array("q", sorted(items, key=lambda _: draw()))


keep_pickled_names(__name__)
