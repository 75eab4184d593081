"""Makes numbered rows of files, of the members of tar files, or of Parquet files, and groups them into pieces."""

# pyarrow is only installed where it is used.
# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import io
from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from .._runtime._names import keep_pickled_names
from . import _tar
from ._files import Files
from ._order import LANES, PIECE_BYTES, Layout

Row = dict[str, Any]

_WINDOW_BYTES = 16 << 20
# The windows of Parquet files are decoded in the memory of each process.
_PARQUET_WINDOW_BYTES = 4 << 20
# Below this, no decoded row group is dropped.
_DECODED_BYTES_MIN = 64 << 20
_FOOTERS_MAX = 2 * LANES


class Rows(Protocol):
    layout: Layout

    def take(self, numbers: Sequence[int]) -> list[Row]: ...


class FileRows:
    """Each file is a row. Its label is the number of its folder's name in `classes`."""

    def __init__(self, files: Files, classes: Sequence[str] | None) -> None:
        self._files = files
        found = {_folder_name(files.path(file)) for file in range(len(files))}
        self.classes = sorted(found) if classes is None else list(classes)
        self._labels = {name: label for label, name in enumerate(self.classes)}
        if unknown := found - self._labels.keys():
            raise ValueError(f"classes lacks the folder {min(unknown)!r}")
        firsts, size = array("Q", [0]), 0
        # The size of each piece's download; 0 if its rows are fetched one by one.
        self._spans = array("Q")
        for file, own in enumerate(files.sizes):
            size += own
            if size >= PIECE_BYTES or file + 1 == len(files):
                span = files.positions[file] + own - files.positions[firsts[-1]]
                # Files that the pattern leaves out may lie in between.
                self._spans.append(span if span <= size + PIECE_BYTES else 0)
                firsts.append(file + 1)
                size = 0
        self.layout = Layout(firsts, sum(files.sizes), _WINDOW_BYTES)

    def take(self, numbers: Sequence[int]) -> list[Row]:
        positions, sizes = self._files.positions, self._files.sizes
        firsts, spans = self.layout.firsts, self._spans
        ranges: list[int] = []
        for number in numbers:
            piece = bisect_right(firsts, number) - 1
            own = positions[number], sizes[number]
            ranges += own
            ranges += (positions[firsts[piece]], spans[piece]) if spans[piece] else own
        return [
            {"path": path, "bytes": content, "label": self._labels[_folder_name(path)]}
            for path, content in zip(
                map(self._files.path, numbers), self._files.read(ranges)
            )
        ]


def _folder_name(path: str) -> str:
    return path.rpartition("/")[0].rpartition("/")[2]


class TarRows:
    def __init__(self, files: Files) -> None:
        self._files = files
        # Each file has one offset more than rows, so those of row r in file f are at r + f.
        self._offsets = array("Q")
        firsts = array("Q", [0])
        self._file_of_piece = array("Q")
        for file in range(len(files)):
            offsets, row = files.row_offsets(file), 0
            if not offsets:
                raise ValueError(
                    f"{files.path(file)} is damaged or compressed, or has links: the reader needs "
                    "plain tar files, as from tar --dereference --hard-dereference"
                )
            before = len(self._offsets) - file
            self._offsets += offsets
            while row < len(offsets) - 1:
                end = offsets[row] + PIECE_BYTES
                row = bisect_left(offsets, end, row, len(offsets) - 1)
                firsts.append(before + row)
                self._file_of_piece.append(file)
        self.layout = Layout(firsts, sum(files.sizes), _WINDOW_BYTES)

    def take(self, numbers: Sequence[int]) -> list[Row]:
        offsets, firsts = self._offsets, self.layout.firsts
        ranges: list[int] = []
        for number in numbers:
            piece = bisect_right(firsts, number) - 1
            file = self._file_of_piece[piece]
            base, start = self._files.positions[file], offsets[number + file]
            around = offsets[firsts[piece] + file]
            ranges += (
                base + start,
                offsets[number + file + 1] - start,
                base + around,
                offsets[firsts[piece + 1] + file] - around,
            )
        rows: list[Row] = []
        try:
            for content in self._files.read(ranges):
                rows.append(_tar.parse_row(content))
        except ValueError as error:
            file = self._file_of_piece[bisect_right(firsts, numbers[len(rows)]) - 1]
            raise ValueError(f"cannot read {self._files.path(file)}: {error}") from None
        return rows


class _Group(NamedTuple):
    file: int
    number: int
    """Within its file."""
    position: int
    size: int


class _Decoded(NamedTuple):
    columns: list[tuple[str, Any]]
    size: int


class ParquetRows:
    """A piece is a row group. It stays decoded as long as rows are taken from it."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._groups = array("Q")  # the fields of `_Group`, for each piece
        firsts, counts = array("Q", [0]), [0] * len(files)
        for file, rows, offset, size in files.row_groups():
            if rows:
                firsts.append(firsts[-1] + rows)
                position = files.positions[file] + offset
                self._groups.extend(_Group(file, counts[file], position, size))
            counts[file] += 1
        self.layout = Layout(firsts, sum(files.sizes), _PARQUET_WINDOW_BYTES)
        self._forget()
        # The import lists no row groups for a damaged file. Its rows must not just be missing.
        for file in (file for file, count in enumerate(counts) if count == 0):
            if self._footer(file).num_rows:
                raise ValueError(f"cannot read {files.path(file)}: it is damaged")

    def _forget(self) -> None:
        self._footers: OrderedDict[int, Any] = OrderedDict()
        self._decoded: dict[int, _Decoded] = {}
        self._decoded_bytes = 0
        # How many rows were taken in all, and at the last use of each piece, oldest first.
        self._taken = 0
        self._used: OrderedDict[int, int] = OrderedDict()

    def __getstate__(self) -> dict[str, Any]:
        return {name: vars(self)[name] for name in ("_files", "_groups", "layout")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._forget()

    def take(self, numbers: Sequence[int]) -> list[Row]:
        firsts = self.layout.firsts
        pieces = [bisect_right(firsts, number) - 1 for number in numbers]
        self._taken += len(numbers)
        needed = dict.fromkeys(pieces)
        for piece in needed:
            self._used[piece] = self._taken
            self._used.move_to_end(piece)
        self._drop_unused(len(numbers))
        self._decode([piece for piece in needed if piece not in self._decoded])
        rows = []
        for number, piece in zip(numbers, pieces):
            at, columns = number - firsts[piece], self._decoded[piece].columns
            rows.append({name: column[at].as_py() for name, column in columns})
        return rows

    def _drop_unused(self, batch: int) -> None:
        # A limit in bytes could be less than the open windows need, and then each row would decode
        # a whole group. But a piece of an open window is used about once in `gap` rows.
        rows, pieces = self.layout.rows, len(self.layout.firsts) - 1
        gap = LANES * max(
            1, min(self.layout.window_rows, rows // LANES) * pieces // rows
        )
        while self._decoded_bytes > _DECODED_BYTES_MIN:
            piece, used = next(iter(self._used.items()))
            if self._taken - used <= 8 * gap + batch:
                break
            del self._used[piece]
            if decoded := self._decoded.pop(piece, None):
                self._decoded_bytes -= decoded.size

    def _decode(self, pieces: list[int]) -> None:
        if not pieces:
            return
        import pyarrow.parquet

        groups = [_Group(*self._groups[4 * piece : 4 * piece + 4]) for piece in pieces]
        ranges = [n for group in groups for n in (group.position, group.size) * 2]
        contents = self._files.read(ranges)[::-1]
        for piece, group in zip(pieces, groups):
            offset = group.position - self._files.positions[group.file]
            excerpt, footer = _Excerpt(contents.pop(), offset), self._footer(group.file)
            file = pyarrow.parquet.ParquetFile(
                excerpt, metadata=footer, pre_buffer=False
            )
            table = file.read_row_group(group.number, use_threads=False)
            columns = list(zip(table.column_names, table.columns))
            self._decoded[piece] = _Decoded(columns, table.get_total_buffer_size())
            self._decoded_bytes += self._decoded[piece].size

    def _footer(self, file: int) -> Any:
        import pyarrow.parquet

        if file not in self._footers:
            length = int.from_bytes(self._tail(file, 8)[:4], "little")
            tail = pyarrow.BufferReader(self._tail(file, length + 8))
            try:
                self._footers[file] = pyarrow.parquet.read_metadata(tail)
            except (ValueError, OSError) as error:
                path = self._files.path(file)
                raise ValueError(f"cannot read {path}: {error}") from None
            if len(self._footers) > _FOOTERS_MAX:
                self._footers.popitem(last=False)
        self._footers.move_to_end(file)
        return self._footers[file]

    def _tail(self, file: int, size: int) -> bytes:
        size = min(size, self._files.sizes[file])
        position = self._files.positions[file] + self._files.sizes[file] - size
        return self._files.read([position, size] * 2)[0]


class _Excerpt(io.BytesIO):
    """Some bytes of a file, at their offset in it."""

    def __init__(self, content: bytes, offset: int) -> None:
        super().__init__(content)
        self._offset = offset

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if whence == io.SEEK_SET:
            offset = max(offset - self._offset, 0)
        return super().seek(offset, whence) + self._offset

    def tell(self) -> int:
        return super().tell() + self._offset


keep_pickled_names(__name__)
