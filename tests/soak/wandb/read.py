"""Prints the name, group, config, history and summary of each given offline run of W&B."""

import json
import struct
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from wandb.proto.wandb_internal_pb2 import Record

# The file is a log of LevelDB after a header. A record may have parts in several blocks.
HEADER_BYTES = 7
BLOCK_BYTES = 32768
WHOLE, LAST = 1, 4


def records(data: bytes) -> Iterator[Any]:
    position, content = HEADER_BYTES, b""
    while position + HEADER_BYTES <= len(data):
        if (left := -position % BLOCK_BYTES) < HEADER_BYTES:
            position += left
        _, length, kind = struct.unpack_from("<IHB", data, position)
        position += HEADER_BYTES + length
        content += data[position - length : position]
        if kind in (WHOLE, LAST):
            yield Record.FromString(content)
            content = b""


def values(items: Iterable[Any]) -> dict[str, Any]:
    return {item.key or ".".join(item.nested_key): json.loads(item.value_json) for item in items}


def run_of(file: Path) -> dict[str, Any]:
    run: dict[str, Any] = {"history": [], "summary": {}}
    for record in records(file.read_bytes()):
        if record.HasField("run"):
            run |= {"name": record.run.display_name, "group": record.run.run_group}
            run["config"] = values(record.run.config.update)
        elif record.HasField("history"):
            run["history"].append(values(record.history.item))
        elif record.HasField("summary"):
            run["summary"] |= values(record.summary.update)
    return run


print(json.dumps([run_of(Path(name)) for name in sys.argv[1:]]))
