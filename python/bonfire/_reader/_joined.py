"""Several datasets as one: their rows end to end. Weights change only which rows a shuffled epoch takes."""

from __future__ import annotations

import math
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any

from ._order import Layout
from ._rows import Rows

# The order of an epoch lists each repeat of a piece.
_REPEATS_MAX = 10_000


class JoinedRows(Rows):
    def __init__(
        self,
        parts: Sequence[tuple[Rows, Callable[[Sequence[int]], list[Any]]]],
        weights: Sequence[float] | None,
    ) -> None:
        """parts: each with the function that reads and transforms its rows."""
        self._sources, layouts = parts, [rows.layout for rows, _ in parts]
        if any(layout.quotas for layout in layouts):
            raise ValueError(
                "a dataset with weights cannot be a part: give all weights at once"
            )
        self._starts = list(accumulate((one.rows for one in layouts), initial=0))
        self._first_pieces = list(
            accumulate((len(one.firsts) - 1 for one in layouts), initial=0)
        )
        firsts = array("Q", [0])
        for start, layout in zip(self._starts, layouts):
            firsts.extend(start + first for first in layout.firsts[1:])
        # No source may have a larger window than alone, since its window is in memory.
        size, window = (
            sum(one.size for one in layouts),
            min(one.window_rows for one in layouts),
        )
        quotas = () if weights is None else _quotas(self._starts, list(weights))
        self.layout = Layout(firsts, size, window * size // firsts[-1], quotas)

    def take(self, numbers: Sequence[int]) -> list[Any]:
        sources, own = _divide(numbers, self._starts)
        found = {source: iter(self._sources[source][1](own[source])) for source in own}
        return [next(found[source]) for source in sources]

    def read_ahead(self, pieces: Sequence[int]) -> None:
        for source, own in _divide(pieces, self._first_pieces)[1].items():
            self._sources[source][0].read_ahead(own)


def _divide(
    numbers: Sequence[int], starts: list[int]
) -> tuple[list[int], dict[int, list[int]]]:
    """The source of each number, and the numbers within each source."""
    sources = [bisect_right(starts, number) - 1 for number in numbers]
    own: dict[int, list[int]] = {}
    for number, source in zip(numbers, sources):
        own.setdefault(source, []).append(number - starts[source])
    return sources, own


def _quotas(starts: list[int], weights: list[float]) -> list[tuple[int, int, int]]:
    if (
        len(weights) != len(starts) - 1
        or not all(0 <= one < math.inf for one in weights)
        or not any(weights)
    ):
        raise ValueError(
            f"weights must be {len(starts) - 1} numbers from 0, one for each part and not all 0, but is {weights}"
        )
    sums = list(accumulate(map(float, weights), initial=0.0))
    ends = [round(starts[-1] * (share / sums[-1])) for share in sums]
    quotas = [
        (starts[part], starts[part + 1], ends[part + 1] - ends[part])
        for part in range(len(weights))
    ]
    for weight, (begin, end, rows) in zip(weights, quotas):
        if rows > _REPEATS_MAX * (end - begin):
            raise ValueError(
                f"the weight {weight} repeats its {end - begin:,} rows over {_REPEATS_MAX:,} times in an epoch"
            )
    return quotas
