"""Runs a case by hand and as a sweep, lets its events happen, and fetches all that a user could."""

import json
import os
import re
import signal
import subprocess
import time
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from habits import FAILURES, LOSSES, Case, Event
from journal import Start, prepare_journal, read_journal
from machines import ENVIRONMENT, SECONDS_MAX, SLOW_BYTES, Coordinator, Worker, kill, slow_link
from project import METRIC, command, spec, write_project, write_spec
from support.paths import MODULE
from support.waiting import wait_until


@dataclass
class Trial:
    """What the fleet has of a trial. Checkpoints and artifacts are the contents of their files."""

    document: dict[str, Any]
    log: list[dict[str, Any]]
    curve: list[dict[str, Any]]
    checkpoints: dict[str, list[bytes]]
    best: list[bytes]
    artifacts: list[bytes]
    # The files on workers at the paths that the trial's document names.
    left: list[bytes]


@dataclass
class Outcome:
    case: Case
    by_hand: dict[str, Start] = field(default_factory=dict)
    spec: dict[str, Any] = field(default_factory=dict)
    starts: list[Start] = field(default_factory=list)
    sweep: dict[str, Any] = field(default_factory=dict)
    trials: list[Trial] = field(default_factory=list)
    # Why the case could not be played to its end.
    obstacle: str | None = None


def play(case: Case, fleet: Coordinator, folder: Path, image: str | None) -> Outcome:
    outcome = Outcome(case)
    project, journal = folder / "project", folder / "journal"
    for rate in case.rates:
        write_project(case, folder / rate)
        outcome.by_hand[rate] = run_by_hand(case, rate, folder / rate)
    write_project(case, project)
    if case.leftovers:
        run_by_hand(case, "0.9", project)
    losses = {line["epoch"]: line["loss"] for line in outcome.by_hand[case.rates[-1]].all("reports")}
    outcome.spec = spec(case, journal, losses.get(case.stop_epoch), image)
    prepare_journal(journal, file_bytes(case), [asdict(event) for event in case.events])
    sweep = Sweep(case, fleet, folder)
    try:
        with sweep.cleanup:
            sweep.submit(write_spec(outcome.spec, project))
            sweep.follow(journal)
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        outcome.obstacle = str(error)
    # The workers are gone by now: what a sweep has not stored when it ends does not count.
    outcome.starts = read_journal(journal)
    if sweep.name:
        outcome.sweep = fleet.get(f"sweeps/{sweep.name}")
        outcome.trials = [fetch(fleet, trial["trial"], folder) for trial in outcome.sweep["trials"]]
        if outcome.obstacle:
            fleet.attempt("sweep", "cancel", sweep.name)
    return outcome


def file_bytes(case: Case) -> int:
    return SLOW_BYTES if case.slow_link else 2000


def run_by_hand(case: Case, rate: str, project: Path) -> Start:
    """Starts all processes in one folder, as torchrun does."""
    journal = project.with_name(f"journal-{rate}")
    prepare_journal(journal, file_bytes(case), [])
    count = case.habits.processes
    variables = {**ENVIRONMENT, "JOURNAL": str(journal), "PYTHONPATH": str(MODULE), "WORLD_SIZE": str(count)}
    processes = [
        subprocess.Popen(
            [*command(case.habits), rate], cwd=project, env={**variables, "RANK": str(rank)}, stdout=subprocess.DEVNULL
        )
        for rank in range(count)
    ]
    codes = [process.wait(SECONDS_MAX) for process in processes]
    assert codes == [0] * count, f"seed {case.seed}: the script fails by hand"
    return read_journal(journal)[0]


class Sweep:
    def __init__(self, case: Case, fleet: Coordinator, folder: Path) -> None:
        self.case, self.fleet, self.folder = case, fleet, folder
        self.name, self.address = "", fleet.address
        self.workers: list[Worker] = []
        self.cleanup = ExitStack()

    def add_worker(self) -> Worker:
        slots = 1 if self.case.apart else self.case.habits.processes
        folder = self.folder / f"worker{len(list(self.folder.glob('worker*.toml')))}"
        worker = Worker(self.fleet, self.address, folder, self.case.seed, slots)
        self.cleanup.callback(lambda: kill(worker.process))
        worker.wait_until_known()
        return worker

    def submit(self, path: Path) -> None:
        if self.case.slow_link:
            self.address = self.cleanup.enter_context(slow_link(self.fleet.address))
        self.workers = [self.add_worker() for _ in range(1 + self.case.apart)]
        self.name = json.loads(self.fleet.run("sweep", "submit", path, "-o", "json"))["sweep"]

    def follow(self, journal: Path) -> None:
        """Until the sweep has ended."""
        events = {f"reached-{n}": event for n, event in enumerate(self.case.events) if event.kind not in FAILURES}
        deadline = time.monotonic() + SECONDS_MAX
        while self.fleet.get(f"sweeps/{self.name}/summary")["state"] in ("running", "paused"):
            assert time.monotonic() < deadline, f"the sweep has not ended after {SECONDS_MAX} s"
            for _ in range(10):
                for name in events.keys() & os.listdir(journal):
                    self.cause(events.pop(name))
                time.sleep(0.05)
        # A sweep does not wait for the files of a worker that has returned, nor for the files that stay to be moved.
        if self.case.habits.writes_secret or any(event.kind in LOSSES for event in self.case.events):
            wait_until(lambda: all(worker.has_settled() for worker in self.workers), SECONDS_MAX)

    def cause(self, event: Event) -> None:
        worker = self.workers[event.rank % len(self.workers)]
        if event.kind == "pause":
            self.fleet.run("sweep", "pause", self.name)
            wait_until(self.is_idle, SECONDS_MAX)
            # The sweep may have ended instead.
            if self.fleet.get(f"sweeps/{self.name}/summary")["state"] == "paused":
                self.fleet.run("sweep", "resume", self.name)
        elif event.kind == "limit":
            self.fleet.run("sweep", "edit", self.name, "--set", "search.limit.time=1s")
        elif event.kind == "drain":
            self.fleet.run("fleet", "drain", worker.name, "--wait")
            if self.case.habits.resumes == "pointer":  # its absolute path is on this worker
                self.fleet.run("fleet", "resume", worker.name)
            else:
                self.workers[self.workers.index(worker)] = self.add_worker()
        elif event.kind == "silence":
            self.freeze(worker)
        else:
            kill(worker.process) if event.kind == "loss" else worker.process.terminate()
            worker.process.wait(SECONDS_MAX)
            worker.start()

    def freeze(self, worker: Worker) -> None:
        worker.process.send_signal(signal.SIGSTOP)
        (self.folder / "journal/frozen").touch()
        self.workers.append(self.add_worker())
        wait_until(lambda: any(start.attempt > 1 for start in read_journal(self.folder / "journal")), SECONDS_MAX)
        worker.process.send_signal(signal.SIGCONT)

    def is_idle(self) -> bool:
        return all(trial["state"] != "running" for trial in self.fleet.get(f"sweeps/{self.name}")["trials"])


def fetch(fleet: Coordinator, name: str, folder: Path) -> Trial:
    folder = folder / f"fetched-{name.split('/')[1]}"
    folder.mkdir()

    def contents(target: str, *words: str) -> list[bytes]:
        path = folder / target
        fleet.attempt(*words, path)
        files = [path] if path.is_file() else sorted(path.rglob("*"))
        return [file.read_bytes() for file in files if file.is_file()]

    document = fleet.get(f"trials/{name}")
    names = [checkpoint["checkpoint"] for checkpoint in document["checkpoints"]]
    places = re.findall(r"left in [^:]+:(\S+): (.+)", "\n".join(document.get("not_kept", [])))
    return Trial(
        document,
        log=fleet.get(f"trials/{name}/logs"),
        curve=fleet.get(f"trials/{name}/metrics?key={METRIC}"),
        checkpoints={one: contents(f"at-{one.split('@')[1]}", "checkpoint", "export", one) for one in names},
        best=contents("best", "checkpoint", "export", "--best", name) if names else [],
        artifacts=contents("files", "trial", "artifact", "get", name, ".") if document.get("artifacts") else [],
        left=[Path(place, name).read_bytes() for place, names in places for name in names.split(", ")],
    )
