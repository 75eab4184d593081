"""Recognises files of tokens that have a header or an index. Any bytes would otherwise pass for tokens."""

from __future__ import annotations

import os
import struct
from typing import NamedTuple

from ._files import Files

_INDEX_START_BYTES = 24
_LLMC_HEADER_BYTES = 1024
# By the magic number and the version: the shards for GPT-2 and for Llama 3.
_LLMC_TYPES = {(20240520, 1): "<u2", (20240801, 7): "<u4"}
_MEGATRON_TYPES = {1: "u1", 2: "i1", 3: "<i2", 4: "<i4", 5: "<i8", 8: "<u2"}
_CONTAINERS = {
    b"MMIDIDX\0": "an index of Megatron",
    b"LITPKDS": "a packed dataset of Lit-GPT",
    b"PK\3\4\0\0\x08\x08": "a file of torch.save",
    b"\x89HDF\r\n": "HDF5",
}
_CURE = "write its tokens alone, with numpy.save or tofile"


class Tokens(NamedTuple):
    offset: int = 0
    dtype: str | None = None


def indexes(files: Files) -> dict[str, bytes]:
    """The first bytes of the `.idx` beside each `.bin`, by the path of the `.bin`."""
    paths = map(files.path, range(len(files)))
    stems = {path[:-4] for path in paths if path.endswith(".bin")}
    if not stems:
        return {}
    found = files.matching(os.path.commonprefix(list(stems)) + "*.idx")
    return {
        f"{stem}.bin": found.read_part(file, 0, _INDEX_START_BYTES)
        for file in range(len(found))
        if (stem := found.path(file)[:-4]) in stems
    }


def locate(path: str, start: bytes, size: int, index: bytes) -> Tokens:
    """Where the tokens begin, and their type if the file or its index says so."""
    if index.startswith((b"MMIDIDX\0\0", b"TNTIDX\0\0")):
        # The older format, of fairseq, may add 1 to each token.
        if index[:1] == b"T" or len(index) < 18 or index[17] not in _MEGATRON_TYPES:
            raise ValueError(f"its .idx has an unknown format or type: {_CURE}")
        return Tokens(0, _MEGATRON_TYPES[index[17]])
    for magic, kind in _CONTAINERS.items():
        if start.startswith(magic):
            raise ValueError(f"it is {kind}: {_CURE}")
    first, second, count = struct.unpack_from("<3I", start.ljust(12, b"\0"))
    if dtype := _LLMC_TYPES.get((first, second)):
        needed = _LLMC_HEADER_BYTES + count * int(dtype[-1])
        if size != needed:
            raise ValueError(
                f"it has {size:,} bytes, but its header of llm.c announces {needed:,}"
            )
        return Tokens(_LLMC_HEADER_BYTES, dtype)
    # A chunk of LitData begins with the number of its items, and their offsets.
    is_chunk = os.path.basename(path).startswith("chunk-") and second == 4 * (first + 2)
    if is_chunk or path.endswith((".mds", ".arrow", ".safetensors")):
        raise ValueError(f"it begins with a table of its items: {_CURE}")
    return Tokens()
