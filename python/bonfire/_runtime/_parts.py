"""Keeps what further ranks pass to a plain `bonfire.save`, whose checkpoint has only the files of rank 0.

Usually all ranks have the same weights, but no rank can know that without waiting for the others. So each
rank describes its first save, and the coordinator compares the descriptions. The worker stores the files
of the last save like any other output.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

# A description has this many samples of each file, so that it takes no longer for 100 GB.
_SAMPLES = 16
_SAMPLE_BYTES = 4096


def keep_part(source: Path, attempt: Path) -> None:
    """attempt: the folder of the attempt. Never fails: on this rank, the files need not even exist."""
    rank = os.environ.get("RANK", "0")
    with suppress(OSError):
        source = source.resolve()
        files = [
            path for path in [source, *sorted(source.rglob("*"))] if path.is_file()
        ]
        kept, note = attempt / f"rank-{rank}", attempt / f"rank-{rank}.json"
        if files and not note.exists():
            note.write_text(json.dumps(_describe(source, files)))
        if files and rank != "0":
            shutil.rmtree(kept, ignore_errors=True)
            for file in files:
                _link(file, kept / file.relative_to(source.parent))


def _describe(source: Path, files: list[Path]) -> dict[str, str]:
    digest = hashlib.sha256()
    for path in files:
        size = path.stat().st_size
        digest.update(repr((path.relative_to(source).parts, size)).encode())
        with path.open("rb") as file:
            for offset in range(0, size, max(size // _SAMPLES, _SAMPLE_BYTES)):
                file.seek(offset)
                digest.update(file.read(_SAMPLE_BYTES))
    # Two machines have different folders at the same path, unless a network file system shares the folder.
    place = f"{source.parent.stat().st_ino} {str(source)!a}"
    return {"place": place, "content": digest.hexdigest()}


def _link(file: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    try:
        os.link(file, target)
    except OSError:
        # The file is on another disk. The worker deletes nothing there, so only a temporary file needs a copy.
        if Path(tempfile.gettempdir()).resolve() in file.parents:
            shutil.copy2(file, target)
