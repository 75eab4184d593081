"""Makes numbered rows of files, of the members of tar files, or of Parquet files, and groups them into pieces."""

# pyarrow is only installed where it is used.
# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import io
from abc import ABC, abstractmethod
from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Any, Generic, NamedTuple, TypeVar

import bonfire

from .._runtime._names import keep_pickled_names
from . import _tar
from ._files import Files
from ._order import LANES, PIECE_BYTES, Layout

Row = dict[str, Any]
_Content = TypeVar("_Content")

WINDOW_BYTES = 16 << 20
# The windows of Parquet and JSON Lines are decoded in the memory of each process.
DECODED_WINDOW_BYTES = 4 << 20
# Below this, no decoded piece is dropped.
_DECODED_BYTES_MIN = 64 << 20
_FOOTERS_MAX = 2 * LANES
# One of these members may stand for another.
_MEDIA = {"jpg", "jpeg", "png", "webp", "gif", "wav", "flac", "mp3", "ogg", "mp4"}


class Rows(ABC):
    layout: Layout
    _files: Files

    @abstractmethod
    def take(self, numbers: Sequence[int]) -> list[Any]: ...

    def read_ahead(self, pieces: Sequence[int]) -> None:
        self._files.read_ahead(part for piece in pieces for part in self._parts(piece))

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        """Position and size of what is downloaded for a piece."""
        return ()


class FileRows(Rows):
    """Each file is a row. Its label is the number of its folder's name in `classes`."""

    _top: int | None = None

    def __init__(
        self, files: Files, classes: Sequence[str] | None, top: int | None = None
    ) -> None:
        """top: the depth of the folders that are the classes; by default, a file's own folder counts."""
        self._files, self._top = files, top
        found = {class_of(files.path(file), top) for file in range(len(files))}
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
        self.layout = Layout(firsts, sum(files.sizes), WINDOW_BYTES)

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
            {
                "path": path,
                "bytes": content,
                "label": self._labels[class_of(path, self._top)],
            }
            for path, content in zip(
                map(self._files.path, numbers), self._files.read(ranges)
            )
        ]

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        files, (first, end) = self._files, self.layout.firsts[piece : piece + 2]
        sizes = [self._spans[piece]] if self._spans[piece] else files.sizes[first:end]
        return zip(files.positions[first:end], sizes)


def class_of(path: str, top: int | None) -> str:
    folders = path.split("/")[:-1] or [""]
    return folders[-1 if top is None or top >= len(folders) else top]


class TarRows(Rows):
    _shapes: frozenset[tuple[str, ...]] = frozenset()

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
            if offsets[-1] >= files.sizes[file]:
                raise ValueError(
                    f"{files.path(file)} lacks the end of a tar file, so rows may be missing "
                    f"after the first {len(offsets) - 1:,}: write or download it again"
                )
            before = len(self._offsets) - file
            self._offsets += offsets
            while row < len(offsets) - 1:
                end = offsets[row] + PIECE_BYTES
                row = bisect_left(offsets, end, row, len(offsets) - 1)
                firsts.append(before + row)
                self._file_of_piece.append(file)
        self.layout = Layout(firsts, sum(files.sizes), WINDOW_BYTES)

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
        if len(self._shapes) < LANES and (new := set(map(tuple, rows)) - self._shapes):
            self._shapes |= new
            self._check_shapes()
        return rows

    def _check_shapes(self) -> None:
        """Two rows without a common member are halves of samples."""
        shapes = sorted(sorted(set(shape) - {"__key__"}) for shape in self._shapes)
        for one, other in combinations(shapes, 2):
            if set(one).isdisjoint(other) and not _MEDIA.issuperset(
                map(str.lower, one + other)
            ):
                bonfire._warn(
                    "reader-unsorted-tar",
                    f"some rows have only the members {one}, and others only {other}. The "
                    "members of a sample must be neighbours: write the files with tar --sort=name",
                )

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        file = self._file_of_piece[piece]
        start, end = (
            self._offsets[row + file] for row in self.layout.firsts[piece : piece + 2]
        )
        return [(self._files.positions[file] + start, end - start)]


class _Group(NamedTuple):
    file: int
    number: int
    """Within its file."""
    position: int
    size: int


class DecodedRows(Rows, Generic[_Content]):
    """Pieces are read whole. A piece stays decoded as long as rows are taken from it."""

    def __init__(
        self, files: Files, groups: Iterable[tuple[int, int, int, int]]
    ) -> None:
        """groups: file, rows, offset and size of each piece."""
        self._files = files
        self._groups = array("Q")  # the fields of `_Group`, for each piece
        firsts, counts = array("Q", [0]), [0] * len(files)
        for file, rows, offset, size in groups:
            if rows:
                firsts.append(firsts[-1] + rows)
                position = files.positions[file] + offset
                self._groups.extend(_Group(file, counts[file], position, size))
            counts[file] += 1
        self.layout = Layout(firsts, sum(files.sizes), DECODED_WINDOW_BYTES)
        self._forget()

    @abstractmethod
    def _decode(self, pieces: list[int]) -> Iterable[tuple[_Content, int]]:
        """The content of each piece, and the bytes that it takes."""

    @abstractmethod
    def _row(self, content: _Content, piece: int, at: int) -> Any: ...

    def _group(self, piece: int) -> _Group:
        return _Group(*self._groups[4 * piece : 4 * piece + 4])

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        return [self._group(piece)[2:]]

    def _forget(self) -> None:
        self._decoded: dict[int, tuple[_Content, int]] = {}
        self._decoded_bytes = 0
        # How many rows were taken in all, and at the last use of each piece, oldest first.
        self._taken = 0
        self._used: OrderedDict[int, int] = OrderedDict()

    def __getstate__(self) -> dict[str, Any]:
        lasting = ("_files", "_groups", "_columns", "layout")
        return {name: value for name, value in vars(self).items() if name in lasting}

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
        decoded = self._decoded
        if missing := [piece for piece in needed if piece not in decoded]:
            for piece, found in zip(missing, self._decode(missing)):
                decoded[piece] = found
                self._decoded_bytes += found[1]
        return [
            self._row(decoded[piece][0], piece, number - firsts[piece])
            for number, piece in zip(numbers, pieces)
        ]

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
                self._decoded_bytes -= decoded[1]


class ParquetRows(DecodedRows[list[tuple[str, Any]]]):
    """A piece is a row group."""

    _columns: list[str] | None = None

    def __init__(self, files: Files, columns: Sequence[str] | None = None) -> None:
        super().__init__(files, files.row_groups())
        # The import lists no row groups for a damaged file. Its rows must not just be missing.
        for file in sorted(set(range(len(files))).difference(self._groups[::4])):
            if self._footer(file).num_rows:
                raise ValueError(f"cannot read {files.path(file)}: it is damaged")
        if columns is not None and self._groups:
            self._columns = list(columns)
            self._parts(0)

    def _forget(self) -> None:
        super()._forget()
        self._footers: OrderedDict[int, Any] = OrderedDict()

    def _row(self, content: list[tuple[str, Any]], piece: int, at: int) -> Row:
        return {name: column[at].as_py() for name, column in content}

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        if self._columns is None:
            return super()._parts(piece)
        file, number, _, _ = self._group(piece)
        footer, base = self._footer(file), self._files.positions[file]
        names = footer.schema.to_arrow_schema().names
        if missing := [name for name in self._columns if name not in names]:
            raise ValueError(
                f"{self._files.path(file)} has no column {missing[0]!r}, only {names}"
            )
        # A list or a struct is stored as its leaves, such as `chat.list.element.text`.
        starts = tuple(f"{name}." for name in self._columns)
        return [
            (
                base + (chunk.dictionary_page_offset or chunk.data_page_offset),
                chunk.total_compressed_size,
            )
            for chunk in map(footer.row_group(number).column, range(footer.num_columns))
            if f"{chunk.path_in_schema}.".startswith(starts)
        ]

    def _decode(self, pieces: list[int]) -> Iterable[tuple[list[tuple[str, Any]], int]]:
        import pyarrow.parquet

        parts = list(map(self._parts, pieces))
        contents = self._files.read(
            [n for own in parts for part in own for n in part * 2]
        )[::-1]
        for group, own in zip(map(self._group, pieces), parts):
            base = self._files.positions[group.file]
            excerpts = _Excerpts(
                {at - base: contents.pop() for at, _ in own},
                self._files.sizes[group.file],
            )
            file = pyarrow.parquet.ParquetFile(
                excerpts, metadata=self._footer(group.file), pre_buffer=False
            )
            table = file.read_row_group(group.number, self._columns, use_threads=False)
            yield (
                list(zip(table.column_names, table.columns)),
                table.get_total_buffer_size(),
            )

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
        return self._files.read_part(file, max(self._files.sizes[file] - size, 0), size)


class _Excerpts(io.RawIOBase):
    """Some bytes of a file, by their offsets in it."""

    def __init__(self, contents: dict[int, bytes], size: int) -> None:
        self._contents, self._size, self._at = contents, size, 0

    def readable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._at = (0, self._at, self._size)[whence] + offset
        return self._at

    def read(self, size: int = -1) -> bytes:
        start = max(offset for offset in self._contents if offset <= self._at)
        at, self._at = self._at - start, self._at + size
        # For files of old writers, pyarrow reads a little more than a column.
        return self._contents[start][at : at + size].ljust(size, b"\0")


keep_pickled_names(__name__)
