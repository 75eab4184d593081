"""Jobs that count steps for ever, and record each step outside the fleet."""

import json
import sys
from pathlib import Path

from support.fleet import Fleet
from support.waiting import wait_until

STEP_SECONDS = 0.5
STEPS_PER_CHECKPOINT = 6

SCRIPT = f"""
import itertools, os, sys, time, bonfire
record, saves, is_first = sys.argv[1], sys.argv[2] == "True", os.environ.get("RANK", "0") == "0"
for step in itertools.count(int(open(bonfire.resume).read()) + 1 if bonfire.resume and is_first else 1):
    if is_first:
        with open(record, "a") as file:
            print(os.getpid(), step, time.time(), file=file)
    if saves and is_first and step % {STEPS_PER_CHECKPOINT} == 0:
        with open("last.pt", "w") as file:
            file.write(str(step))
        bonfire.save("last.pt", epoch=step)
    time.sleep({STEP_SECONDS})
"""


class Job:
    """A sweep with one trial."""

    def __init__(self, fleet: Fleet, name: str, **spec) -> None:
        self.fleet = fleet
        self.folder = fleet.folder / name
        self.folder.mkdir(exist_ok=True)
        self.spec = self.folder / "job.yaml"
        self.spec.write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **spec}))
        self.sweep = fleet.json("sweep", "submit", self.spec)["sweep"]
        self.name = f"{self.sweep}/0"

    def trial(self) -> dict:
        done = self.fleet.attempt("trial", "show", self.name, "-o", "json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def why(self) -> str:
        return self.fleet.run("trial", "why", self.name)

    def progress(self) -> int:
        return max((one["step"] for one in self.trial().get("checkpoints", [])), default=0)

    def wait_for_progress(self) -> None:
        before = self.progress()
        wait_until(lambda: self.progress() > before, 180, details=self.why)

    def wait_for_state(self, state: str) -> None:
        wait_until(lambda: self.trial().get("state") == state, 90, details=self.why)


class CountingJob(Job):
    def __init__(self, fleet: Fleet, name: str, saves: bool = True, **spec) -> None:
        self.saves = saves
        self.record: Path = fleet.folder / f"{name}.steps"
        self.record.touch()
        (fleet.folder / name).mkdir()
        (fleet.folder / name / "count.py").write_text(SCRIPT)
        super().__init__(fleet, name, command=[sys.executable, "count.py", str(self.record), str(saves)], **spec)

    def copies(self) -> list[dict[int, float]]:
        """For each process that has run, the time of each step."""
        copies: dict[str, dict[int, float]] = {}
        for process, step, at in map(str.split, self.record.read_text().splitlines()):
            copies.setdefault(process, {})[int(step)] = float(at)
        return list(copies.values())

    def progress(self) -> int:
        return super().progress() if self.saves else self.record.stat().st_size

    def wait_for_second_copy(self) -> list[dict[int, float]]:
        wait_until(lambda: len(self.copies()) > 1, 180, details=self.why)
        return self.copies()
