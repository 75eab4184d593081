"""Chooses what a row is, from the names of the files and the arguments of `bonfire.Dataset`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import bonfire

from ._arrays import ArrayRows
from ._files import Files
from ._lines import COMPRESSED, CompressedRows, LineRows
from ._rows import FileRows, ParquetRows, Rows, TarRows, class_of

_COMPRESSED_TARS = (".tar.gz", ".tgz", ".tar.zst", ".tar.xz", ".tar.bz2")
_LINES = [
    name + end
    for name in (".jsonl", ".ndjson", ".json")
    for end in ("", *COMPRESSED)
    if name + end != ".json"
]
# Smaller arrays are mostly one sample each.
_SHARD_BYTES_MIN = 1 << 20


class Format(NamedTuple):
    """The arguments of `bonfire.Dataset` with these names."""

    rows: str | None
    window: int | None
    dtype: Any
    columns: Sequence[str] | None
    labels: str | None
    classes: Sequence[str] | None

    def check(self) -> None:
        if self.rows not in (None, "jsonl", "npy", "files"):
            raise ValueError('rows must be "jsonl", "npy" or "files"')
        if self.labels not in (None, "top", "parent"):
            raise ValueError('labels must be "top" or "parent"')
        if self.window is not None and self.window < 1:
            raise ValueError("window must be at least 1")
        if self.window and self.rows:
            raise ValueError("window already says what a row is: leave out rows")
        if self.dtype is not None and not self.window:
            raise ValueError("dtype needs window, the number of tokens in a row")
        columns = self.columns
        if columns is not None and (isinstance(columns, str) or not columns):
            raise ValueError("columns must be a list of names")

    def open(self, files: Files, pattern: str) -> Rows:
        if len(files) == 0:
            raise FileNotFoundError(f"{pattern!r} matches no file in {files.place}")
        rows = self._choose(files, pattern)
        if self.columns and not isinstance(rows, ParquetRows):
            raise ValueError(f"columns is only for Parquet files, not for {pattern!r}")
        if rows.layout.rows == 0:
            raise ValueError(f"the files of {pattern!r} have no rows")
        return rows

    def _choose(self, files: Files, pattern: str) -> Rows:
        if self.window or self.rows == "npy":
            # Any bytes would pass for tokens, also those of an index or a README.
            name = files.path(files.sizes.index(max(files.sizes))).rpartition("/")[2]
            _all_end_with(
                files, pattern, name[name.rfind(".") :] if "." in name else ".bin"
            )
            if _count(files, *COMPRESSED, *_LINES, ".npz", ".tar", ".parquet"):
                raise ValueError(f"{pattern!r} matches {name}, which is no plain array")
            return ArrayRows(files, self.window, self.dtype)
        if self.rows == "jsonl":
            # An index or a list of metadata beside the shards would pass for a row.
            _all_end_with(files, pattern, *_LINES)
            return (
                CompressedRows(files)
                if _all_end_with(files, pattern, *COMPRESSED)
                else LineRows(files)
            )
        if self.rows is None:
            if _count(files, *_COMPRESSED_TARS):
                raise ValueError(
                    f"{pattern!r} matches compressed tar files, whose rows cannot be read "
                    "one by one: decompress them"
                )
            if _all_end_with(files, pattern, ".tar"):
                return TarRows(files)
            if _all_end_with(files, pattern, ".parquet"):
                return ParquetRows(files, self.columns)
            _note_whole_files(files, pattern)
        top = pattern.partition("*")[0].count("/")
        if self.labels is None and self.classes is None:
            _compare_labels(files, top)
        rows = FileRows(files, self.classes, top if self.labels == "top" else None)
        if (
            self.labels == "top"
            and len(rows.classes) == 1
            and files.path(0).count("/") > top + 1
        ):
            bonfire._warn(
                "reader-labels",
                f"all files of {pattern} have the class {rows.classes[0]!r}: "
                "put the first * where the folders of the classes are, as in train/*.jpg",
            )
        return rows


def _count(files: Files, *endings: str) -> int:
    return sum(files.paths.count(f"{ending}\0".encode()) for ending in endings)


def _all_end_with(files: Files, pattern: str, *endings: str) -> bool:
    """Raises an error if only some files do."""
    count = _count(files, *endings)
    if 0 < count < len(files):
        ending = next(ending for ending in endings if _count(files, ending))
        other = next(
            path
            for path in map(files.path, range(len(files)))
            if not path.endswith(endings)
        )
        raise ValueError(
            f"{pattern!r} matches {ending} files and others, such as {other}: "
            f"let it end with {ending}"
        )
    return count > 0


def _note_whole_files(files: Files, pattern: str) -> None:
    are_shards = len(files) == 1 or max(files.sizes) >= _SHARD_BYTES_MIN
    if _count(files, *_LINES):
        kind, advice = "jsonl", 'rows="jsonl" for their lines'
    elif are_shards and _count(files, ".npy"):
        kind, advice = (
            "npy",
            'rows="npy" for their rows, window=LENGTH for their tokens',
        )
    elif are_shards and _count(files, ".bin"):
        kind, advice = (
            "bin",
            'window=LENGTH and a dtype such as "uint16" for their tokens',
        )
    else:
        return
    bonfire._warn(
        f"reader-whole-{kind}",
        f'each file of {pattern} is one row: pass {advice}, or rows="files" to keep that',
    )


def _compare_labels(files: Files, top: int) -> None:
    for path in map(files.path, range(len(files))):
        if path.count("/") > top + 1:
            return bonfire._warn(
                "reader-labels",
                f"{path} has the class {class_of(path, None)!r}, where ImageFolder would take "
                f'{class_of(path, top)!r}: pass labels="top" for that, or labels="parent"',
            )
    return None
