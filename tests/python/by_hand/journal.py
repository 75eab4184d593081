"""What scripts have done, by their own journal (see toy.py)."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Line = dict[str, Any]


@dataclass
class Start:
    """One start of a script, with all its processes."""

    rate: str
    attempt: int
    lines: list[Line]

    def all(self, what: str) -> list[Line]:
        return [line for line in self.lines if line["what"] == what]

    def epochs(self, what: str, processes: int = 1) -> list[int]:
        """The epochs in which that many processes have done this."""
        ranks: dict[int, set[int]] = {}
        for line in self.all(what):
            ranks.setdefault(line["epoch"], set()).add(line["rank"])
        return [epoch for epoch in ranks if len(ranks[epoch]) >= processes]

    def first_epoch(self) -> int | None:
        """The epochs that it had behind it. None if it was ended before it knew."""
        return min(self.epochs("began"), default=None)

    def files(self) -> list[Line]:
        """The files that it has left, except those that it was changing at its end."""
        last = {line["path"]: line for line in self.lines if "path" in line}
        return [line for line in last.values() if line["what"] == "wrote"]


def read_journal(folder: Path) -> list[Start]:
    path = folder / "journal"
    starts: dict[tuple[str, int], Start] = {}
    for line in map(json.loads, path.read_text().splitlines() if path.exists() else []):
        key = line["lr"], line["attempt"]
        starts.setdefault(key, Start(*key, [])).lines.append(line)
    return list(starts.values())


def prepare_journal(folder: Path, file_bytes: int, events: list[Line]) -> None:
    folder.mkdir()
    (folder / "plan.json").write_text(json.dumps({"bytes": file_bytes, "events": events}))
