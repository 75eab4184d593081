"""Rows from JSON Lines. `crates/data/src/files/lines.rs` cuts the same pieces at an import."""

from __future__ import annotations

import importlib
import io
import json
import zlib
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, groupby, islice
from typing import Any

import bonfire

from ._files import Files, Streamed
from ._order import LANES, PIECE_BYTES, Layout
from ._rows import DecodedRows, Rows

COMPRESSED = (".gz", ".zst", ".zstd")
_LINE_BYTES_MAX = 256 << 20
# The compressed bytes that are decompressed at once. Their text stays in memory for each lane.
_INPUT_BYTES = 16 << 10
# As with zstd --long=31. Only a file that was packed so takes that much memory.
_WINDOW_BITS_MAX = 31
_COMPRESSED_WINDOW_BYTES = 1 << 20
# Each lane begins somewhere in a file, and decompresses the text before that place.
_COMPRESSED_TEXT_BYTES_MAX = 2 << 30


class LineRows(DecodedRows[list[bytes]]):
    def __init__(self, files: Files) -> None:
        super().__init__(files, _runs(files))

    def _decode(self, pieces: list[int]) -> Iterable[tuple[list[bytes], int]]:
        ranges = [number for piece in pieces for number in self._group(piece)[2:] * 2]
        for piece, text in zip(pieces, self._files.read(ranges)):
            lines = list(filter(bytes.strip, text.split(b"\n")))
            if len(lines) != self.layout.firsts[piece + 1] - self.layout.firsts[piece]:
                raise _changed(self._files, self._group(piece).file)
            yield lines, len(text)

    def _row(self, content: list[bytes], piece: int, at: int) -> Any:
        try:
            return _parse(content[at])
        except ValueError as error:
            file, firsts = self._group(piece).file, self.layout.firsts
            row = firsts[piece] + at - firsts[self._groups[::4].index(file)]
            raise _invalid(self._files, file, row, error) from None


class _Cursor:
    """A place in a compressed file, with the window of lines before it."""

    def __init__(self, files: Files, file: int, window: int) -> None:
        self.file, self.end = file, 0
        self.unread: Iterator[bytes] = filter(bytes.strip, _lines(files, file))
        self.lines: deque[bytes] = deque(maxlen=window)

    def first(self) -> int:
        return self.end - len(self.lines)


class CompressedRows(Rows):
    """A file can only be read from its start, so it is one piece. Each lane passes through its files with a cursor."""

    def __init__(self, files: Files) -> None:
        self._files, runs = files, [run for run in _runs(files) if run[1]]
        self._file_of_piece = array("Q", (run[0] for run in runs))
        firsts = array("Q", accumulate((run[1] for run in runs), initial=0))
        self.layout = Layout(
            firsts, sum(run[3] for run in runs), _COMPRESSED_WINDOW_BYTES
        )
        self._forget()
        for file, _, _, size in runs:
            if size > _COMPRESSED_TEXT_BYTES_MAX:
                bonfire._warn(
                    "reader-large-files",
                    f"{files.path(file)} has {size >> 20:,} MiB of text, so a shuffled epoch "
                    "or a resume takes long to begin: split the file, or decompress it",
                )

    def _forget(self) -> None:
        self._cursors: dict[int, list[_Cursor]] = {}
        # The lines that each cursor may keep, the least recently used one first, and their sum.
        self._used: dict[_Cursor, int] = {}
        self._kept = 0

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_cursors": {}, "_used": {}, "_kept": 0}

    def _parts(self, piece: int) -> Iterable[tuple[int, int]]:
        file = self._file_of_piece[piece]
        return [
            (self._files.positions[file], min(self._files.sizes[file], PIECE_BYTES))
        ]

    def take(self, numbers: Sequence[int]) -> list[Any]:
        firsts, rows = self.layout.firsts, []
        for number in numbers:
            piece = bisect_right(firsts, number) - 1
            file, row = self._file_of_piece[piece], number - firsts[piece]
            try:
                line = self._line(file, row, firsts[piece + 1] - firsts[piece])
            except BaseException:
                self._forget()  # a cursor may have moved only part of the way
                raise
            try:
                rows.append(_parse(line))
            except ValueError as error:
                raise _invalid(self._files, file, row, error) from None
        return rows

    def _line(self, file: int, row: int, count: int) -> bytes:
        window, cursors = self.layout.window_rows, self._cursors.setdefault(file, [])
        usable = (cursor for cursor in cursors if cursor.first() <= row)
        cursor = max(usable, key=_Cursor.first, default=None)
        if cursor is None:
            cursors.append(cursor := _Cursor(self._files, file, window))
            self._used[cursor] = min(window, count)
            self._kept += min(window, count)
        self._used[cursor] = self._used.pop(cursor)
        # A window has the end of one file, small files, and the start of another.
        while self._kept > 3 * LANES * window:
            oldest = next(iter(self._used))
            self._kept -= self._used.pop(oldest)
            self._cursors[oldest.file].remove(oldest)
        if row >= cursor.end:
            cursor.lines.extend(islice(cursor.unread, row - cursor.end))
            cursor.lines.append(next(cursor.unread, b""))
            cursor.end = row + 1
            if not cursor.lines[-1]:
                raise _changed(self._files, file)
            if cursor.end == count:
                cursor.unread = iter(())  # frees the decompressor
        return cursor.lines[row - cursor.end]


def _runs(files: Files) -> Iterator[tuple[int, int, int, int]]:
    """File, rows, offset and size of each piece. For a compressed file, the size is that of its text."""
    known = groupby(files.line_runs(), lambda run: run[0])
    ahead = next(known, None)
    for file in range(len(files)):
        if ahead and ahead[0] == file:
            yield from ahead[1]
            ahead = next(known, None)
            continue
        is_whole, rows, offset, size = files.path(file).endswith(COMPRESSED), 0, 0, 0
        for line in _lines(files, file):
            rows, size = rows + (not line.isspace()), size + len(line)
            if size >= PIECE_BYTES and not is_whole:
                yield file, rows, offset, size
                rows, offset, size = 0, offset + size, 0
        yield file, rows, offset, size
        if isinstance(files, Streamed) and files.sizes[file]:
            bonfire._warn(
                "reader-uncounted",
                f"the import has not counted the lines of {files.path(file)}, so each machine "
                "reads all of it first: let the names end with .jsonl, or delete a dataset "
                "that an earlier release has imported, and add it again",
            )


def _lines(files: Files, file: int) -> Iterator[bytes]:
    """Each with its newline."""
    unfinished = bytearray()
    for text in _texts(files, file):
        end = text.rfind(b"\n") + 1
        if end:
            yield from io.BytesIO(unfinished + text[:end])
            unfinished.clear()
        unfinished += text[end:]
        if len(unfinished) >= _LINE_BYTES_MAX:
            raise ValueError(
                f"{files.path(file)} has a line of over {_LINE_BYTES_MAX >> 20} MiB"
            )
    if unfinished:
        yield bytes(unfinished)


def _texts(files: Files, file: int) -> Iterator[bytes]:
    path, size, decoder = files.path(file), files.sizes[file], None
    for offset in range(0, size, PIECE_BYTES):
        following = offset + PIECE_BYTES
        if following < size:
            files.read_ahead(
                [
                    (
                        files.positions[file] + following,
                        min(size - following, 2 * PIECE_BYTES),
                    )
                ]
            )
        content, at = files.read_part(file, offset, PIECE_BYTES), 0
        if not path.endswith(COMPRESSED):
            yield content
            continue
        while at < len(content):
            decoder = decoder or _decoder(path)
            try:
                text = decoder.decompress(content[at : at + _INPUT_BYTES])
            except Exception as error:  # each library has its own class
                raise ValueError(f"cannot decompress {path}: {error}") from error
            at = min(at + _INPUT_BYTES, len(content))
            if decoder.eof:  # a further member or frame may follow
                at, decoder = at - len(decoder.unused_data), None
            yield text
    if decoder:
        raise ValueError(f"cannot decompress {path}: it is cut off")


def _decoder(path: str) -> Any:
    if path.endswith(".gz"):
        return zlib.decompressobj(zlib.MAX_WBITS | 16)
    with suppress(ImportError):  # from Python 3.14
        zstd = importlib.import_module("compression.zstd")
        limit = {zstd.DecompressionParameter.window_log_max: _WINDOW_BITS_MAX}
        return zstd.ZstdDecompressor(options=limit)
    with suppress(ImportError):
        create = importlib.import_module("zstandard").ZstdDecompressor
        return create(max_window_size=1 << _WINDOW_BITS_MAX).decompressobj()
    raise ImportError(f"{path} needs a library: pip install zstandard")


def _changed(files: Files, file: int) -> OSError:
    return OSError(f"{files.path(file)} has changed since its lines were counted")


def _invalid(files: Files, file: int, row: int, error: ValueError) -> ValueError:
    problem = getattr(error, "msg", error)
    return ValueError(
        f"row {row + 1} of {files.path(file)} is not JSON in UTF-8: {problem}"
    )


def _parse(line: bytes) -> Any:
    # From bytes, json.loads would guess the encoding of each line.
    return json.loads(line.removeprefix(b"\xef\xbb\xbf").decode())
