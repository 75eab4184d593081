"""The files that a pattern matches, in a folder or behind the worker of this machine.

Either way they lie in one sequence of bytes, in the order of their paths, and are read by position.
Tables are arrays, not lists: millions of objects would take gigabytes, again in each fork.
"""

# pyarrow is only installed where it is used.
# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import http.client
import mmap
import os
import re
import threading
from abc import ABC, abstractmethod
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

from .._runtime._names import keep_pickled_names
from . import _tar

_Answer = TypeVar("_Answer")
# The worker accepts 262,144 ranges and 4 GiB in a request.
_RANGES_MAX = 1 << 16
_REQUEST_BYTES_MAX = 4 << 30
_INDEX_BYTES_AT_ONCE = 1 << 20
_connections = threading.local()


class Files(ABC):
    def __init__(self, place: str, entries: Iterable[tuple[bytes, int, int]]) -> None:
        """entries: path, position and size of each file."""
        self.place = place
        self.positions, self.sizes = array("Q"), array("Q")
        self.paths = bytearray()  # each ends with a NUL
        self._path_starts = array("Q", [0])
        for path, position, size in entries:
            self.positions.append(position)
            self.sizes.append(size)
            self.paths += path + b"\0"
            self._path_starts.append(len(self.paths))

    def __len__(self) -> int:
        return len(self.sizes)

    def path(self, file: int) -> str:
        starts = self._path_starts
        return self.paths[starts[file] : starts[file + 1] - 1].decode()

    @abstractmethod
    def read(self, ranges: Sequence[int]) -> list[bytes]:
        """Four numbers for each range: its position and size, and those of the piece to download for it."""

    @abstractmethod
    def matching(self, pattern: str) -> Files:
        """Other files of the same data."""

    def read_part(self, file: int, offset: int, size: int) -> bytes:
        """As far as the file reaches."""
        size = min(size, self.sizes[file] - offset)
        return (
            self.read([self.positions[file] + offset, size] * 2)[0] if size > 0 else b""
        )

    def read_ahead(self, pieces: Iterable[tuple[int, int]]) -> None:
        """Has these pieces downloaded in the background. Each is a position and a size."""
        return

    def line_runs(self) -> Iterator[tuple[int, int, int, int]]:
        """Like `row_groups`, for the files whose lines an import has counted."""
        return iter(())

    @abstractmethod
    def row_offsets(self, file: int) -> array[int]:
        """Where each row of a tar file begins, and the last one ends. Empty if it cannot be read."""

    @abstractmethod
    def row_groups(self) -> Iterator[tuple[int, int, int, int]]:
        """File, rows, offset and size of each row group of the Parquet files."""


class Folder(Files):
    """Lists what `dataset add --as-files` would import."""

    def __init__(self, folder: Path, pattern: str) -> None:
        self._folder = os.path.abspath(folder)
        if not os.path.isdir(self._folder):
            raise FileNotFoundError(
                f"{folder} is no folder: name the one with the data in local=, "
                "and in data.files of the spec"
            )
        super().__init__(self._folder, self._list(pattern))

    def matching(self, pattern: str) -> Files:
        return Folder(Path(self._folder), pattern)

    def _list(self, pattern: str) -> Iterator[tuple[bytes, int, int]]:
        matches, position = _matcher(pattern), 0
        fixed = pattern.partition("*")[0].encode()
        for path, entry in _walk(os.fsencode(self._folder), b"", fixed):
            # `stat` fails for a link to nothing, which must not be a missing row.
            if matches(path) and (entry.is_file() or not entry.stat()):
                size = entry.stat().st_size
                yield path, position, size
                position += size

    def read(self, ranges: Sequence[int]) -> list[bytes]:
        found = []
        for position, size in zip(ranges[::4], ranges[1::4]):
            file = bisect_right(self.positions, position) - 1
            with open(self._absolute(file), "rb") as opened:
                opened.seek(position - self.positions[file])
                found.append(opened.read(size))
                if os.fstat(opened.fileno()).st_size != self.sizes[file]:
                    raise OSError(f"{opened.name} has changed since it was listed")
        return found

    def row_offsets(self, file: int) -> array[int]:
        with open(self._absolute(file), "rb") as opened:
            try:
                with mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as content:
                    return _tar.find_offsets(content)
            except ValueError:
                return array("Q")

    def row_groups(self) -> Iterator[tuple[int, int, int, int]]:
        import pyarrow.parquet

        for file in range(len(self)):
            try:
                footer = pyarrow.parquet.read_metadata(self._absolute(file))
            except ValueError as error:
                raise ValueError(f"cannot read {self.path(file)}: {error}") from None
            for group in map(footer.row_group, range(footer.num_row_groups)):
                yield (file, group.num_rows, *_extent(group))

    def _absolute(self, file: int) -> str:
        return f"{self._folder}/{self.path(file)}"


class Streamed(Files):
    """The worker downloads, checks and caches the bytes."""

    def __init__(self, address: str, pattern: str) -> None:
        self._address = urlsplit(address)
        self._numbers = array("Q")  # of the files in the worker's index
        super().__init__("data.files", self._list(pattern))

    def matching(self, pattern: str) -> Files:
        return Streamed(self._address.geturl(), pattern)

    def _list(self, pattern: str) -> Iterator[tuple[bytes, int, int]]:
        index = self._get("index")
        count = int.from_bytes(index[:8], "little")
        at = 8 + 8 * count
        sizes = memoryview(index)[8:at].cast("Q")
        matches, number, position = _matcher(pattern), 0, 0
        while at < len(index):
            end = index.index(0, min(at + _INDEX_BYTES_AT_ONCE, len(index) - 1))
            for path in index[at:end].split(b"\0"):
                if matches(path):
                    self._numbers.append(number)
                    yield path, position, sizes[number]
                position += sizes[number]
                number += 1
            at = end + 1

    def read(self, ranges: Sequence[int]) -> list[bytes]:
        sizes = ranges[1::4]
        is_large = len(sizes) > _RANGES_MAX or sum(sizes) > _REQUEST_BYTES_MAX
        if is_large and len(sizes) > 1:
            half = len(sizes) // 2 * 4
            return self.read(ranges[:half]) + self.read(ranges[half:])

        def receive(response: http.client.HTTPResponse) -> list[bytes]:
            assert response.fp
            found = list(map(response.fp.read, sizes))
            if sum(map(len, found)) != sum(sizes):
                raise OSError(
                    "the worker could not send all rows; "
                    "the warnings of `bonfire sweep show` say why"
                )
            return found

        return self._ask("read", array("Q", ranges).tobytes(), receive)

    def read_ahead(self, pieces: Iterable[tuple[int, int]]) -> None:
        ranges = array("Q", (number for piece in pieces for number in piece * 2))
        # Only a hint: the read itself reports an error.
        with suppress(OSError):
            self._ask("ahead", ranges.tobytes(), http.client.HTTPResponse.read)

    def line_runs(self) -> Iterator[tuple[int, int, int, int]]:
        return self.row_groups()

    def row_offsets(self, file: int) -> array[int]:
        return array("Q", self._get(f"members/{self._numbers[file]}"))

    def row_groups(self) -> Iterator[tuple[int, int, int, int]]:
        numbers = iter(array("Q", self._get("pieces")))
        for number, rows, offset, size in zip(numbers, numbers, numbers, numbers):
            file = bisect_left(self._numbers, number)
            if file < len(self) and self._numbers[file] == number:
                yield file, rows, offset, size

    def _get(self, path: str) -> bytes:
        return self._ask(path, None, http.client.HTTPResponse.read)

    def _ask(
        self,
        path: str,
        body: bytes | None,
        receive: Callable[[http.client.HTTPResponse], _Answer],
    ) -> _Answer:
        """`receive` must read the whole answer, so that the connection can be used again."""
        # A fork must not use the connection of its parent. urllib would follow http_proxy.
        key, host = f"{os.getpid()} {self._address.netloc}", self._address.netloc
        if key not in vars(_connections):
            vars(_connections)[key] = http.client.HTTPConnection(host)
        connection: http.client.HTTPConnection = vars(_connections)[key]

        def send() -> http.client.HTTPResponse:
            method = "GET" if body is None else "POST"
            connection.request(method, f"{self._address.path}/{path}", body)
            return connection.getresponse()

        try:
            try:
                response = send()
            except ConnectionError:  # the worker has closed a connection that was idle
                connection.close()
                response = send()
            with response:
                if response.status != 200:
                    raise OSError(response.read().decode(errors="replace").strip())
                return receive(response)
        except BaseException:
            connection.close()
            raise


def _matcher(pattern: str) -> Callable[[bytes], object]:
    """`*` stands for any text, and `**/` for any number of folders."""
    wild = {"**/": "(?:.*/)?", "*": ".*"}
    parts = re.split(r"(\*\*/|\*)", pattern)
    expression = "".join(wild.get(part) or re.escape(part) for part in parts)
    return re.compile(expression.encode(), re.DOTALL).fullmatch


def _walk(
    folder: bytes, prefix: bytes, fixed: bytes
) -> Iterator[tuple[bytes, os.DirEntry[bytes]]]:
    """All but folders, in the order of their paths. It only enters folders that can have paths that begin with `fixed`."""
    with os.scandir(folder) as listing:
        entries = {prefix + e.name + b"/" * e.is_dir(): e for e in listing}
    for path in sorted(entries):
        entry = entries.pop(path)  # it grows by what `stat` finds
        if not path.endswith(b"/"):
            yield path, entry
        elif entry.name != b"bonfire-data" and path[: len(fixed)] == fixed[: len(path)]:
            yield from _walk(entry.path, path, fixed)


def _extent(group: Any) -> tuple[int, int]:
    """Offset and size of a row group."""
    columns = list(map(group.column, range(group.num_columns)))
    starts = [c.dictionary_page_offset or c.data_page_offset for c in columns]
    end = max(at + c.total_compressed_size for at, c in zip(starts, columns))
    return min(starts), end - min(starts)


keep_pickled_names(__name__)
