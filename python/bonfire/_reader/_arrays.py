"""Rows of equal size: those of `.npy` files, and windows of tokens."""

# NumPy is only installed where it is used.
# mypy: disable-error-code="import-not-found"

from __future__ import annotations

import io
import math
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Any

import bonfire

from . import _tokens
from ._files import Files
from ._order import PIECE_BYTES, Layout
from ._rows import WINDOW_BYTES, Row, Rows

_HEADER_BYTES_MAX = 16 << 10
# Enough for the header of a simple array of NumPy under another name.
_PLAIN_START_BYTES = 256
_HEADERS_AT_ONCE = 1024
_LOST_MAX = 0.05


class ArrayRows(Rows):
    def __init__(self, files: Files, window: int | None, dtype: Any) -> None:
        """window: the tokens in a row; without it, rows lie along the first axis."""
        self._files, self._is_window = files, window is not None
        self._positions, firsts, kinds = array("Q"), array("Q", [0]), set()
        tokens, indexes = 0, _tokens.indexes(files)
        for file, start in enumerate(_starts(files)):
            path = files.path(file)
            try:
                size = files.sizes[file]
                plain = _tokens.locate(path, start, size, indexes.get(path, b""))
                offset, shape, self._dtype = _header(start, size, dtype, plain)
            except ValueError as error:
                raise ValueError(f"cannot read {path}: {error}") from None
            if window and self._dtype.kind not in "iu":
                raise ValueError(f"tokens are integers, but {path} has {self._dtype}")
            rows, *self._shape = (
                (math.prod(shape) // window, window) if window else shape
            )
            tokens += math.prod(shape)
            kinds.add((self._dtype, *self._shape))
            if len(kinds) > 1:
                raise ValueError(
                    f"{path} has rows of {self._dtype} {self._shape}, unlike {files.path(0)}"
                )
            self._size = self._dtype.itemsize * math.prod(self._shape)
            each, before = -(-PIECE_BYTES // self._size), firsts.pop()
            firsts.extend([*range(before, before + rows, each), before + rows])
            position = files.positions[file] + offset
            self._positions.extend(
                range(position, position + rows * self._size, each * self._size)
            )
        if window and (lost := 1 - firsts[-1] * window / max(tokens, 1)) > _LOST_MAX:
            bonfire._warn(
                "reader-short-files",
                f"{lost:.0%} of the tokens are left out, since they fill no window of "
                f"{window:,} at the ends of their files: join short files",
            )
        self.layout = Layout(firsts, firsts[-1] * self._size, WINDOW_BYTES)

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        firsts = self.layout.firsts
        return [
            (self._positions[piece], (firsts[piece + 1] - firsts[piece]) * self._size)
        ]

    def take(self, numbers: Sequence[int]) -> list[Row]:
        import numpy

        firsts, positions, size = self.layout.firsts, self._positions, self._size
        ranges: list[int] = []
        for number in numbers:
            piece = bisect_right(firsts, number) - 1
            first, position = firsts[piece], positions[piece]
            ranges += (
                position + (number - first) * size,
                size,
                position,
                (firsts[piece + 1] - first) * size,
            )
        rows = numpy.frombuffer(
            b"".join(self._files.read(ranges)), self._dtype
        ).reshape(-1, *self._shape)
        # PyTorch's embeddings and losses take int64, and its tensors only this machine's byte order.
        if self._is_window:
            return [{"tokens": row} for row in rows.astype("int64")]
        return [{"array": row} for row in rows.astype(self._dtype.newbyteorder("="))]


def _starts(files: Files) -> Iterable[bytes]:
    """The first bytes of each file."""
    for first in range(0, len(files), _HEADERS_AT_ONCE):
        ranges: list[int] = []
        for file in range(first, min(first + _HEADERS_AT_ONCE, len(files))):
            is_npy = files.path(file).endswith(".npy")
            wanted = _HEADER_BYTES_MAX if is_npy else _PLAIN_START_BYTES
            size = min(files.sizes[file], wanted)
            ranges += (files.positions[file], size) * 2
        yield from files.read(ranges)


def _header(
    start: bytes, size: int, given: Any, plain: _tokens.Tokens
) -> tuple[int, tuple[int, ...], Any]:
    """Where the numbers of a file begin, their shape and their type."""
    import numpy

    npy: Any = numpy.lib.format
    # Some corpora name their plain files of tokens `.npy`.
    if not start.startswith(npy.MAGIC_PREFIX):
        if given is None and plain.dtype is None:
            raise ValueError(
                'it has no header of NumPy. Plain tokens need window= and their type, such as dtype="uint16"'
            )
        dtype, size = numpy.dtype(plain.dtype or given), size - plain.offset
        # Tokens with a sign and without one have the same bytes.
        if given is not None and numpy.dtype(given).itemsize != dtype.itemsize:
            raise ValueError(
                f"its header or .idx says {dtype}, not {numpy.dtype(given)}: leave out dtype="
            )
        if size % dtype.itemsize:
            raise ValueError(f"its {size:,} bytes are no whole number of {dtype}")
        return plain.offset, (size // dtype.itemsize,), dtype
    header = io.BytesIO(start)
    read = (
        npy.read_array_header_1_0
        if npy.read_magic(header) == (1, 0)
        else npy.read_array_header_2_0
    )
    shape, is_by_column, dtype = read(header)
    if is_by_column or dtype.hasobject or not shape or 0 in shape[1:]:
        raise ValueError(
            "it has no plain rows: save numpy.ascontiguousarray of numbers"
        )
    if given is not None and numpy.dtype(given) != dtype:
        raise ValueError(f"it has {dtype}, not {numpy.dtype(given)}: leave out dtype=")
    if size != (needed := header.tell() + math.prod(shape) * dtype.itemsize):
        raise ValueError(f"it has {size:,} bytes, but its header announces {needed:,}")
    return header.tell(), shape, dtype
