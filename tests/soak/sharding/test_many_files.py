"""Imports as many small files as ImageNet has: unchanged, again after a few changes, and as classes of images."""

import json
import os
import shutil
import struct
import subprocess
import sys
import time
import zlib

import pytest

from support.fleet import fleet
from support.paths import BONFIRE

CLASSES = 1_000
FILES = int(os.environ.get("BONFIRE_SHARDING_FILES", "1300000")) // CLASSES * CLASSES
# The peak memory of a process begins with that of its parent, so the parent must be small.
MEASURES = """
import json, resource, subprocess, sys
output = json.loads(subprocess.check_output(sys.argv[1:]))
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(json.dumps([output, usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10]))
"""


def png(number):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", 4, 1, 8, 0, 0, 0, 0))
    pixels = chunk(b"IDAT", zlib.compress(struct.pack(">BI", 0, number)))
    return b"\x89PNG\r\n\x1a\n" + header + pixels + chunk(b"IEND", b"")


@pytest.fixture
def images(tmp_path):
    """The images of a class are hard links, which saves 5 GB."""
    folder = tmp_path / "images"
    for label in range(CLASSES):
        own = folder / f"n{label:08}"
        own.mkdir(parents=True)
        (own / "first.png").write_bytes(png(label))
        for number in range(1, FILES // CLASSES):
            os.link(own / "first.png", f"{own}/n{label:08}_{number}.png")
    yield folder
    shutil.rmtree(folder)


def measured(server, what, *arguments):
    """The result of an import, and its peak memory in MiB."""
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    environment = os.environ | {"XDG_CACHE_HOME": str(server.data.parent / "cache")}
    began = time.monotonic()
    command = [BONFIRE, "dataset", "add", *map(str, arguments), *place, "-o", "json"]
    output, processor, mib = json.loads(
        subprocess.check_output([sys.executable, "-c", MEASURES, *command], env=environment)
    )
    print(f"{what}: {time.monotonic() - began:.0f} s, {processor:.0f} s of processor time, {mib} MiB")
    return output, mib


def stored_bytes(server):
    return sum(blob.stat().st_size for blob in (server.data / "blobs").iterdir())


def test_many_small_files(images, tmp_path):
    with fleet(tmp_path / "data") as server:
        first, memory = measured(server, f"{FILES} files", "--as-files", images)
        assert first["tree"]["files"] == first["read"]["files"] == FILES
        assert memory < 300
        before = stored_bytes(server)

        for label in 1, 500:
            (images / f"n{label:08}" / "new.png").write_bytes(png(CLASSES + label))
        # This changes the status of the other links to the old file, so they are read, too.
        changed = images / "n00000900" / "first.png"
        changed.unlink()
        changed.write_bytes(png(2 * CLASSES))
        second, memory = measured(server, "after three changes", "--as-files", images)
        assert second["read"]["files"] == 2 + FILES // CLASSES
        assert [line.split(",")[0] for line in second["changes"]] == ["added: 2 files", "changed: 1 file"]
        assert memory < 300
        uploaded = stored_bytes(server) - before
        print(f"stored {before} bytes, then {uploaded} more")
        assert uploaded < 10 << 20

        rows, memory = measured(server, "as classes of images", images, "--name", "rows")
        assert rows["rows"] == FILES + 2
        assert [column["distinct"] for column in rows["columns"] if column["name"] == "label"] == [CLASSES]
        assert memory < 600
