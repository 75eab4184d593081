"""Writes the log of a fleet that has trained many large checkpoints, without their blobs.

The formats are those of the first release, which never change: `crates/consensus/src/{encode.rs,log/segment.rs}` and
`crates/domain/src/messages/command.rs`.
"""

import random
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path

MIB = 1 << 20
TRIALS = 10
JOIN, LOSE, CREATE_SWEEP, CREATE_TRIALS, START_ATTEMPT, REPORT, FINISH = 0, 1, 3, 4, 6, 7, 11
OBSERVED, CHECKPOINTED, ENDED = 0, 1, 2
WORKER, TIME = 7, 1_700_000_000_000


def chunk_sizes(total: int, grows: bool = True) -> Iterator[int]:
    """As a worker splits an archive. Earlier versions did not let chunks grow."""
    offset = 0
    while offset < total:
        quarter = min(max(offset // 4, 4 * MIB), 256 * MIB) if grows else 4 * MIB
        size = min(1 << quarter.bit_length() - 1, total - offset)
        offset += size
        yield size


def postcard(*fields: int | str | bytes) -> bytes:
    """Numbers stand for integers, variants, options and the lengths of lists. Bytes are taken as they are."""
    out = bytearray()
    for field in fields:
        if isinstance(field, int):
            while field >= 128:
                out.append(field & 127 | 128)
                field >>= 7
            out.append(field)
        elif isinstance(field, str):
            out += postcard(len(field.encode()), field.encode())
        else:
            out += field
    return bytes(out)


def commands(spec: str, checkpoints: list[int], grows: bool) -> Iterator[list[bytes]]:
    """The entries. Each trial saves one checkpoint, and `spec` is a canonical one with `TRIALS` trials."""
    chance, event = random.Random(1), 0
    yield [postcard(JOIN, WORKER, "worker", 1, "cpu", 0, 1 << 30, "0.1.0", "class", 0, TIME)]
    for index, total in enumerate(checkpoints):
        sweep, number = divmod(index, TRIALS)
        entry = [postcard(CREATE_SWEEP, sweep, f"large-{sweep}", spec, 0, TIME)] if number == 0 else []
        attempt, value = postcard(sweep, number, 1), struct.pack("<d", chance.random())
        entry.append(postcard(CREATE_TRIALS, sweep, number, 0, 1, 0, 0, TIME))
        entry.append(postcard(START_ATTEMPT, attempt, WORKER, 0, TIME))
        chunks = [chance.randbytes(32) + postcard(size) for size in chunk_sizes(total, grows)]
        checkpoint = postcard(1, 1, 1, 0, len(chunks), b"".join(chunks), 1, value, TIME)
        for kind, content in ((OBSERVED, postcard(1, 1, value)), (CHECKPOINTED, checkpoint), (ENDED, postcard(0))):
            entry.append(postcard(REPORT, WORKER, event, kind, attempt, content, TIME))
            event += 1
        if number == TRIALS - 1:
            entry.append(postcard(FINISH, sweep, 0, "all trials ended", TIME))
        yield entry
    yield [postcard(LOSE, WORKER, TIME)]


def crc_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [value >> 1 ^ (0x82F63B78 if value & 1 else 0) for value in table]
    return table


def crc32c(data: bytes, table: list[int]) -> bytes:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 255] ^ crc >> 8
    return struct.pack("<I", crc ^ 0xFFFFFFFF)


def write_log(data: Path, spec: str, checkpoints: list[int], grows: bool = True) -> int:
    """Replaces the log of a single coordinator. `checkpoints`: the size of each. Returns the last index."""
    shutil.rmtree(data / "log")
    (data / "log").mkdir()
    table, index = crc_table(), 0
    with (data / "log" / f"{1:016x}.log").open("wb") as file:
        header = b"bonf-log" + struct.pack("<HHQQ", 1, 0, 1, 1)
        file.write(header + crc32c(header, table))
        for index, entry in enumerate(commands(spec, checkpoints, grows), 1):
            content = b"\1\0" + postcard(len(entry), *entry)
            payload = struct.pack("<HIQQQBIQQBI", 1, 1, 1, 1, index, 0, 1, index, 1, 0, len(content)) + content
            numbers = struct.pack("<IQ", len(payload), index)
            record = b"rec\1" + numbers + crc32c(numbers + payload, table) + bytes(4) + payload
            file.write(record + bytes(-len(record) % 8))
    return index
