"""`bonfire.Dataset`: numbered rows from the files of a trial, or from a folder."""

from __future__ import annotations

import hashlib
import operator
import os
import weakref
from array import array
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import bonfire

from .._runtime._names import keep_pickled_names
from ._files import Files, Folder, Streamed
from ._rows import FileRows, ParquetRows, Rows, TarRows

_COMPRESSED = (".tar.gz", ".tgz", ".tar.zst", ".tar.xz", ".tar.bz2")
# A few jumps are a look at some rows, or the padding of a last batch.
_JUMPS_MIN = 100
_labelled: weakref.WeakSet[Dataset] = weakref.WeakSet()


class Batch(list[int]):
    """Row numbers in the reader's own order."""


class Dataset:
    """The rows of some files. In a trial, the files are those of `data.files`.

    A row is a dictionary: the columns of a Parquet file, the members of a tar file that share a
    name, or `path`, `bytes` and `label` of any other file.

    Args:
        pattern: Which files; `*` stands for any text, also with `/`.
        transform: Gets each row, and returns what stands for it.
        local: The folder with the files if the script is started by hand.
        classes: The names of the folders whose numbers are the labels; by default all, sorted.
    """

    def __init__(
        self,
        pattern: str,
        transform: Callable[[dict[str, Any]], Any] | None = None,
        *,
        local: str | os.PathLike[str] = ".",
        classes: Sequence[str] | None = None,
    ) -> None:
        # The preloader of functions notices this use of a trial's variable.
        folder = bonfire.data or Path(local)
        address = os.environ.get("BONFIRE_FILES")
        pattern = pattern.removeprefix("./")
        files = Streamed(address, pattern) if address else Folder(folder, pattern)
        self._pattern = pattern
        self._rows = _open_rows(files, pattern, classes)
        self._fingerprint = _fingerprint(files, self._rows)
        self._is_streamed = bool(address)
        # What another loader has read: rows, jumps between them, and the last row.
        self._foreign = 0, 0, -1
        self.transform = transform
        self.classes: list[str] = getattr(self._rows, "classes", [])
        """The names of the folders that the labels stand for: as given, or sorted."""
        if classes is None:
            self._compare_classes()
        _labelled.add(self)

    def __len__(self) -> int:
        return self._rows.layout.rows

    def __getitem__(self, number: int) -> Any:
        return self._read([number])[0]

    def __getitems__(self, numbers: Sequence[int]) -> list[Any]:
        # PyTorch prefers this method, and would pass over the `__getitem__` of a subclass.
        if type(self).__getitem__ is Dataset.__getitem__:
            return self._read(numbers)
        before = self._foreign
        rows = []
        for number in numbers:
            rows.append(self[number])
            if isinstance(numbers, Batch):
                self._foreign = before
        return rows

    def _read(self, numbers: Sequence[int]) -> list[Any]:
        if not isinstance(numbers, Batch):
            known = range(len(self))
            numbers = [known[operator.index(number)] for number in numbers]
            self._watch_order(numbers)
        rows = self._rows.take(numbers)
        return rows if self.transform is None else list(map(self.transform, rows))

    def _watch_order(self, numbers: Sequence[int]) -> None:
        rows, jumps, last = self._foreign
        for number in numbers:
            rows, jumps, last = rows + 1, jumps + (number != last + 1), number
        self._foreign = rows, jumps, last
        is_costly = self._is_streamed or isinstance(self._rows, ParquetRows)
        if is_costly and jumps >= max(_JUMPS_MIN, rows * 3 // 4):
            bonfire._warn(
                "reader-order",
                f"another loader or sampler chooses the rows of {self._pattern}, so each "
                "machine reads all of the data, perhaps many times: use bonfire.DataLoader, "
                "or with transformers' Trainer bonfire.transformers.Callback",
            )

    def _compare_classes(self) -> None:
        """Labels shift if the validation set lacks a class."""
        labels = {name: label for label, name in enumerate(self.classes)}
        for other in _labelled:
            for label, name in enumerate(other.classes):
                if labels.get(name, label) != label:
                    return bonfire._warn(
                        "reader-classes",
                        f"{name} has the label {label} in {other._pattern}, but "
                        f"{labels[name]} in {self._pattern}: give both the same classes=",
                    )
        return None


def _open_rows(files: Files, pattern: str, classes: Sequence[str] | None) -> Rows:
    def count(*endings: str) -> int:
        return sum(files.paths.count(f"{ending}\0".encode()) for ending in endings)

    if len(files) == 0:
        raise FileNotFoundError(f"{pattern!r} matches no file in {files.place}")
    if count(*_COMPRESSED):
        raise ValueError(
            f"{pattern!r} matches compressed tar files, whose rows cannot be read "
            "one by one: decompress them"
        )
    for ending, kind in ((".tar", TarRows), (".parquet", ParquetRows)):
        if 0 < count(ending) < len(files):
            paths = map(files.path, range(len(files)))
            other = next(path for path in paths if not path.endswith(ending))
            raise ValueError(
                f"{pattern!r} matches {ending} files and others, such as {other}: "
                f"let it end with {ending}"
            )
        if count(ending):
            rows: Rows = kind(files)
            if rows.layout.rows == 0:
                raise ValueError(f"the files of {pattern!r} have no rows")
            return rows
    return FileRows(files, classes)


def _fingerprint(files: Files, rows: Rows) -> str:
    """Of names, sizes and pieces, which are the same by hand and in a trial."""
    digest = hashlib.sha256(files.paths)
    digest.update(files.sizes)
    digest.update(array("Q", rows.layout.firsts))
    return digest.hexdigest()[:16]


keep_pickled_names(__name__)
