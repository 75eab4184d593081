"""Adds to stored fleets what a released binary shows of them, and packs them into one archive.

    PYTHONPATH=tests scripts/python.sh tests/released/record.py BINARY ARCHIVE.tar.xz FOLDER...

A folder has `inputs`, and either the data directory `data`, or what write_group.py writes.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from support.released import MEMBERS, continued, opened, predicted, stored


def record(folder: Path, way: str, binary: str) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        copy = Path(temporary, folder.name)
        subprocess.run(["cp", "--archive", folder, copy], check=True)
        with opened(copy, way, binary) as fleet:
            expected = {"stored": stored(fleet)}
            if way not in MEMBERS:
                expected["predicted"] = predicted(fleet)
                expected["continued"] = continued(fleet)
    (folder / f"{way}.json").write_text(json.dumps(expected, indent=1))


def main(binary: str, archive: str, *folders: str) -> None:
    members: list[str | Path] = []
    for name in folders:
        folder = Path(name).absolute()
        # These describe the machine and the process that had the directory open.
        for file in [*folder.glob("*/owner"), *folder.glob("*/address")]:
            file.unlink()
        for way in ["data"] if (folder / "data").exists() else ["group", "backup", *MEMBERS]:
            record(folder, way, binary)
        members += ["--directory", folder.parent, folder.name]

    # Most of a log's file is zeros. The fleets have many equal files, which xz stores once.
    for log in (log for name in folders for log in Path(name).glob("*/log/*.log")):
        subprocess.run(["fallocate", "--dig-holes", log], check=True)
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--use-compress-program=xz -9"]
    subprocess.run(["tar", "--create", "--file", archive, *options, *members], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
