"""Finds the rows of a tar file: runs of members whose names are equal up to the first dot, as in WebDataset.

`tarfile` takes several times as long for a header, which would limit the reader.
"""

from __future__ import annotations

import mmap
from array import array
from collections.abc import Iterator
from typing import Any

_BLOCK = 512
_REGULAR, _PAX, _LONG_NAME, _SPARSE = b"0\0", ord("x"), ord("L"), ord("S")
_LONG_LINK, _LINKS = ord("K"), b"12"
# An archive without files has two blocks of zeros, and is padded to twenty blocks.
_END, _EMPTY_BYTES_MAX = bytes(2 * _BLOCK), 20 * _BLOCK


def find_offsets(content: mmap.mmap) -> array[int]:
    """Where each row begins, and at last where the last one ends. The import finds the same."""
    offsets, key, end = array("Q"), None, 0
    for begin, name, start, size in _members(content):
        if (own := _split(name)[0]) != key:
            offsets.append(begin)
        key, end = own, start + size + -size % _BLOCK
    # A longer file without members is more likely a download that never began.
    if end or (len(content) <= _EMPTY_BYTES_MAX and content[-len(_END) :] == _END):
        offsets.append(end)
    return offsets


def parse_row(content: bytes) -> dict[str, Any]:
    """`__key__`, and the bytes of each member under the rest of its name."""
    row: dict[str, Any] = {}
    for _, name, start, size in _members(content):
        row["__key__"], ending = _split(name)
        if ending in row:
            raise ValueError(f"it has two members named {name}")
        row[ending] = content[start : start + size]
    return row


def _split(name: str) -> tuple[str, str]:
    dot = name.find(".", name.rfind("/") + 1)
    return (name, "") if dot < 0 else (name[:dot], name[dot + 1 :])


def _members(content: bytes | mmap.mmap) -> Iterator[tuple[int, str, int, int]]:
    """For each regular file: where its headers begin, its name, where its bytes begin, and their number."""
    begin = at = 0
    length = len(content)
    extended: dict[bytes, bytes] = {}  # what the entries before a header say about it
    while at + _BLOCK <= length and content[at]:
        kind, start = content[at + 156], at + _BLOCK
        if content[at + 124] == 0x80:  # GNU tar writes sizes from 8 GiB in binary
            size = int.from_bytes(content[at + 125 : at + 136], "big")
        else:
            size = int(content[at + 124 : at + 136].strip(b"\0 ") or b"0", 8)
        if kind in _REGULAR and b"size" in extended:
            size = int(extended[b"size"])
        if not 0 <= size <= length - start:
            raise ValueError("it ends within a member")
        following = start + size + -size % _BLOCK
        if kind == _PAX:
            extended.update(_pax_records(content[start : start + size]))
        elif kind == _LONG_NAME:
            extended[b"path"] = content[start : start + size].partition(b"\0")[0]
        elif kind == _SPARSE or b"GNU.sparse.major" in extended:
            raise ValueError("it has a sparse member")
        elif kind in _LINKS:
            raise ValueError("it has a link, whose bytes are not in its row")
        elif kind != _LONG_LINK:
            if kind in _REGULAR:
                name = extended.get(b"path") or _name(content, at)
                yield begin, name.decode(errors="surrogateescape"), start, size
            begin, extended = following, {}
        at = following
    if at < length and content[at]:
        raise ValueError("it ends within a header")


def _name(content: bytes | mmap.mmap, at: int) -> bytes:
    name = content[at : at + 100].partition(b"\0")[0]
    # GNU's format has times where POSIX has the folder.
    if content[at + 345] and content[at + 257 : at + 263] == b"ustar\0":
        return content[at + 345 : at + 500].partition(b"\0")[0] + b"/" + name
    return name


def _pax_records(records: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Each is `LENGTH KEY=VALUE` and a newline."""
    while records:
        digits = records.partition(b" ")[0]
        length = int(digits)
        if length <= len(digits):
            raise ValueError("it has a damaged header")
        key, _, value = records[len(digits) + 1 : length - 1].partition(b"=")
        yield key, value
        records = records[length:]
