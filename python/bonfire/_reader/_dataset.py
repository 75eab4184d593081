"""`bonfire.Dataset`: numbered rows from the files of a trial, or from a folder."""

from __future__ import annotations

import hashlib
import operator
import os
import weakref
from array import array
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import bonfire

from .._runtime._names import keep_pickled_names
from ._files import Files, Folder, Streamed
from ._formats import Format
from ._joined import JoinedRows
from ._lines import CompressedRows
from ._rows import DecodedRows, Rows

# A few jumps are a look at some rows, or the padding of a last batch.
_JUMPS_MIN = 100
_labelled: weakref.WeakSet[Dataset] = weakref.WeakSet()


class Batch(list[int]):
    """Row numbers in the reader's own order."""


class Dataset:
    """The rows of some files. In a trial, the files are those of `data.files`.

    By default, a row is a dictionary: the columns of a Parquet file, the members of a tar file that
    share a name, or `path`, `bytes` and `label` of any other file.

    Args:
        pattern: Which files; `*` stands for any text, also with `/`. A list joins several patterns or datasets.
        transform: Gets each row, and returns what stands for it.
        local: The folder with the files if the script is started by hand.
        classes: The names of the folders whose numbers are the labels; by default all, sorted.
        labels: Which folder is the class: "top" is the one at the first `*`, as in ImageFolder; by default "parent".
        rows: "jsonl" for the parsed lines, "npy" for each `array` along the first axis, or "files".
        window: Each row has this number of `tokens`, as int64.
        dtype: The type of the tokens in files without a header, such as "uint16".
        columns: The columns of Parquet files that are downloaded and decoded; by default all.
        weights: For a list, each part's share of the rows in a shuffled epoch.
    """

    def __init__(
        self,
        pattern: str | Sequence[str | Dataset],
        transform: Callable[[dict[str, Any]], Any] | None = None,
        *,
        local: str | os.PathLike[str] = ".",
        classes: Sequence[str] | None = None,
        labels: str | None = None,
        rows: str | None = None,
        window: int | None = None,
        dtype: Any = None,
        columns: Sequence[str] | None = None,
        weights: Sequence[float] | None = None,
    ) -> None:
        form = Format(rows, window, dtype, columns, labels, classes)
        form.check()
        # The preloader of functions notices this use of a trial's variable.
        folder = bonfire.data or Path(local)
        address = os.environ.get("BONFIRE_FILES")
        if isinstance(pattern, str):
            if weights is not None:
                raise ValueError("weights needs a list of patterns or datasets")
            part = _open(pattern, address or folder, form)
        else:
            part = _join(list(pattern), address or folder, form, weights)
        self._pattern, self._rows, self._fingerprint = part[:3]
        self._is_streamed = bool(address)
        # What another loader has read: rows, jumps between them, and the last row.
        self._foreign = 0, 0, -1
        self.transform = transform
        self.classes: list[str] = part.classes
        """The names of the folders that the labels stand for: as given, or sorted."""
        if classes is None:
            self._compare_classes()
        _labelled.add(self)

    def __len__(self) -> int:
        return self._rows.layout.rows

    def __add__(self, other: Dataset) -> Dataset:
        return Dataset([self, other])

    def _read_own(self, numbers: Sequence[int]) -> list[Any]:
        return self.__getitems__(Batch(numbers))

    def __getitem__(self, number: int) -> Any:
        return self._read([number])[0]

    def __getitems__(self, numbers: Sequence[int]) -> list[Any]:
        skips_weights = self._rows.layout.quotas and not isinstance(numbers, Batch)
        if skips_weights and self._is_shuffled_by_another():
            raise ValueError(
                f"another loader shuffles {self._pattern}, and ignores its weights: use "
                "bonfire.DataLoader, or with transformers' Trainer bonfire.transformers.Callback"
            )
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
        is_costly = self._is_streamed or isinstance(
            self._rows, (DecodedRows, CompressedRows)
        )
        if is_costly and self._is_shuffled_by_another():
            bonfire._warn(
                "reader-order",
                f"another loader or sampler chooses the rows of {self._pattern}, so each "
                "machine reads all of the data, perhaps many times: use bonfire.DataLoader, "
                "or with transformers' Trainer bonfire.transformers.Callback",
            )

    def _is_shuffled_by_another(self) -> bool:
        rows, jumps, _ = self._foreign
        return jumps >= max(_JUMPS_MIN, rows * 3 // 4)

    def _compare_classes(self) -> None:
        """Labels shift if the validation set lacks a class."""
        labels = {name: label for label, name in enumerate(self.classes)}
        for other in _labelled:
            common = labels.keys() & other.classes
            # Datasets for different tasks share few names. A notebook opens a pattern again.
            is_same_task = 2 * len(common) > min(len(labels), len(other.classes))
            if not is_same_task or other._pattern == self._pattern:
                continue
            for label, name in enumerate(other.classes):
                if labels.get(name, label) != label:
                    raise ValueError(
                        f"{name} has the label {label} in {other._pattern}, but "
                        f"{labels[name]} in {self._pattern}: give both the same classes=, "
                        "or each its own if they are for different tasks"
                    )


class _Part(NamedTuple):
    pattern: str
    rows: Rows
    fingerprint: str
    classes: list[str]
    read: Callable[[Sequence[int]], list[Any]]


def _open(source: str | Dataset, place: str | Path, form: Format) -> _Part:
    """place: the address of the worker, or a folder."""
    if isinstance(source, Dataset) and len(source) == source._rows.layout.rows:
        return _Part(
            source._pattern,
            source._rows,
            source._fingerprint,
            source.classes,
            source._read_own,
        )
    if not isinstance(source, str):
        raise TypeError(
            f"a part must be a pattern or a whole bonfire.Dataset, not a {type(source).__name__}"
        )
    pattern = source.removeprefix("./")
    files = (
        Streamed(place, pattern) if isinstance(place, str) else Folder(place, pattern)
    )
    rows = form.open(files, pattern)
    return _Part(
        pattern,
        rows,
        _fingerprint(files, rows),
        getattr(rows, "classes", []),
        rows.take,
    )


def _join(
    sources: list[str | Dataset],
    place: str | Path,
    form: Format,
    weights: Sequence[float] | None,
) -> _Part:
    if not sources:
        raise ValueError("the list of patterns or datasets is empty")
    parts = [_open(source, place, form) for source in sources]
    classes = max((part.classes for part in parts), key=len)
    if any(part.classes not in ([], classes) for part in parts):
        # Patterns get common labels. Datasets keep their own, as in PyTorch's ConcatDataset.
        classes = list(
            form.classes or sorted({name for part in parts for name in part.classes})
        )
        parts = [
            _open(source, place, form._replace(classes=classes)) for source in sources
        ]
        if any(part.classes not in ([], classes) for part in parts):
            classes = []
            bonfire._warn(
                "reader-classes",
                "one label stands for several classes of the joined datasets: give all the same classes=",
            )
    rows = JoinedRows([(part.rows, part.read) for part in parts], weights)
    digest = hashlib.sha256(
        repr(([part.fingerprint for part in parts], rows.layout.quotas)).encode()
    )
    return _Part(
        " + ".join(part.pattern for part in parts),
        rows,
        digest.hexdigest()[:16],
        classes,
        rows.take,
    )


def _fingerprint(files: Files, rows: Rows) -> str:
    """Of names, sizes and pieces, which are the same by hand and in a trial."""
    digest = hashlib.sha256(files.paths)
    digest.update(files.sizes)
    digest.update(array("Q", rows.layout.firsts))
    return digest.hexdigest()[:16]


keep_pickled_names(__name__)
