"""A real fleet that goes through a sequence of steps, beside a plain model of what it has acknowledged.

A step is a method's name and a number. The number chooses among what exists, and a step without an object does
nothing. So every part of a sequence is a sequence, too.
"""

import copy
import json
import random
import shutil
import sqlite3
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from programs import check_restarts, check_results, submit_program
from real_fleet import ORPHAN_SECONDS, RealFleet
from support.paths import BONFIRE
from support.ports import free_ports
from support.seaweed import BUCKET
from support.waiting import wait_until

FILES = "/api/2.0/mlflow-artifacts/artifacts"
# Each step with its weight.
STEPS = {
    "add_dataset": 2,
    "update_dataset": 2,
    "train": 3,
    "pause": 2,
    "fork": 1,
    "refit": 1,
    "use_pool": 2,
    "log": 4,
    "register": 3,
    "alias": 1,
    "deploy": 2,
    "retrain": 2,
    "delete": 5,
    "collect": 2,
    "rotate": 1,
    "run_program": 2,
    "kill": 3,
    "freeze": 3,
    "lose_store": 3,
    "restart": 2,
    "back_up": 3,
    "restore": 2,
    "take_copy": 2,
    "start_copy": 2,
}


@dataclass
class Acknowledged:
    datasets: dict[str, str] = field(default_factory=dict)  # the newest version
    sweeps: dict[str, bytes | None] = field(default_factory=dict)  # the weights of trial 0, once it has completed
    runs: dict[str, set[str]] = field(default_factory=dict)  # the names of parameters
    files: dict[str, bytes] = field(default_factory=dict)  # by run
    models: dict[str, str] = field(default_factory=dict)  # the predictions of NAME@VERSION and NAME@ALIAS
    deployments: dict[str, str] = field(default_factory=dict)  # the model
    pooled: list[str] = field(default_factory=list)  # a sweep that keeps a job of the pool busy
    programs: dict[str, int] = field(default_factory=dict)  # sweeps that keep running, with their marks
    deleted_sweeps: set[str] = field(default_factory=set)


def pick(names: Iterable[str], number: int) -> str | None:
    listed = list(names)
    return listed[number % len(listed)] if listed else None


class History(RealFleet):
    def __init__(self, folder: Path, count: int, store_port: int | None, first_binary: str) -> None:
        super().__init__(folder, count, store_port, first_binary)
        self.known = Acknowledged()
        self.backup: tuple[str, Acknowledged] | None = None
        self.backup_time = 0.0
        self.copy: Path | None = None
        self.lost_jobs: set[str] = set()  # their machines were lost together with the fleet
        (folder / "rows.csv").write_text("x,label\n" + "".join(f"{x},{'ab'[x > 19]}\n" for x in range(40)))

    def weights(self, sweep: str) -> bytes:
        self.run("checkpoint", "export", f"{sweep}/0", "exported.safetensors")
        return (self.folder / "exported.safetensors").read_bytes()

    def predictions(self, model: str) -> str:
        self.run("predict", model, "rows.csv", "predicted.csv")
        return (self.folder / "predicted.csv").read_text()

    def write_spec(self, number: int, epochs: int) -> None:
        spec = {"kind": "sweep", "version": 1, "name": self.name("sweep"), "task": "classification"}
        spec |= {"data": {"dataset": "./rows.csv", "label": "label"}, "model": {"kind": "linear"}}
        spec |= {"train": {"epochs": epochs, "seed": number}, "checkpoint": {"every": "20 epochs"}}
        spec |= {"search": {"limit": {"trials": 1}, "parameters": {"optimizer.lr": {"min": 0.01, "max": 0.1}}}}
        (self.folder / "spec.yaml").write_text(json.dumps(spec))

    def submit(self, number: int, epochs: int) -> str:
        self.write_spec(number, epochs)
        return str(self.run("sweep", "submit", "spec.yaml")["sweep"])

    def wait_for(self, sweep: str, *states: str) -> None:
        def is_there() -> bool:
            shown = self.run("sweep", "show", sweep)
            assert shown["state"] != "failed", shown
            return shown["state"] in states and all(trial["state"] != "running" for trial in shown["trials"])

        wait_until(is_there, 180)

    def pause_sweep(self, sweep: str) -> None:
        with self.cause(sweep):
            self.run("sweep", "pause", sweep)
            self.wait_for(sweep, "paused")

    def completed(self, number: int) -> str | None:
        return pick((name for name, weights in self.known.sweeps.items() if weights), number)

    # Steps

    def add_dataset(self, number: int) -> None:
        name = self.name("table")
        with closing(sqlite3.connect(self.folder / f"{name}.db")) as database, database:
            database.execute("CREATE TABLE t AS SELECT ? AS x", [number % 3])  # some have the same rows
        spec = {"kind": "dataset", "name": name, "source": {"url": f"sqlite:{name}.db", "table": "t"}}
        (self.folder / "dataset.yaml").write_text(json.dumps(spec))
        self.run("apply", "dataset.yaml")
        self.known.datasets[name] = self.run("dataset", "show", name)["version"]

    def update_dataset(self, number: int) -> None:
        if name := pick(self.known.datasets, number):
            with closing(sqlite3.connect(self.folder / f"{name}.db")) as database, database:
                database.execute("INSERT INTO t VALUES (?)", [number])
            self.run("dataset", "update", name)
            self.known.datasets[name] = self.run("dataset", "show", name)["version"]

    def train(self, number: int) -> None:
        sweep = self.submit(number % 3, epochs=3)
        self.wait_for(sweep, "completed")
        self.known.sweeps[sweep] = self.weights(sweep)

    def pause(self, number: int) -> None:
        """Edits and pauses a sweep that replaces its checkpoints all the time. A backup may come in between."""
        sweep = self.submit(number, epochs=1_000_000)
        wait_until(lambda: self.run("checkpoint", "list", sweep), 180)
        self.known.sweeps[sweep] = None
        self.run("sweep", "edit", sweep, "--set", "search.limit.parallel=1")
        if number % 2:
            self.back_up(number)
        self.pause_sweep(sweep)

    def fork(self, number: int) -> None:
        if sweep := pick((name for name, weights in self.known.sweeps.items() if not weights), number):
            self.run("sweep", "resume", sweep)
            self.run("trial", "fork", f"{sweep}/0", "--set", "optimizer.lr=0.05")
            self.pause_sweep(sweep)

    def refit(self, number: int) -> None:
        if sweep := pick(
            (name for name, weights in self.known.sweeps.items() if weights and "refit" not in name), number
        ):
            new = self.run("trial", "refit", f"{sweep}/0")["sweep"]
            self.wait_for(new, "completed")
            self.known.sweeps[new] = self.weights(new)

    def use_pool(self, _: int) -> None:
        if self.known.pooled:
            return
        spec = {"kind": "sweep", "version": 1, "name": self.name("pooled"), "model": {"kind": "noop", "sleep": "1s"}}
        spec |= {"train": {"epochs": 3600}, "resources": {"labels": {"pool": "here"}}}
        (self.folder / "spec.yaml").write_text(json.dumps(spec))
        sweep = self.run("sweep", "submit", "spec.yaml")["sweep"]
        self.known.pooled.append(sweep)
        wait_until(
            lambda: any(trial["state"] == "running" for trial in self.run("sweep", "show", sweep)["trials"]), 180
        )

    def run_program(self, _: int) -> None:
        """It runs during the next steps, beside at most one other."""
        if len(self.known.programs) > 1:
            self.delete_sweep(next(iter(self.known.programs)))
        sweep, mark = submit_program(self)
        self.known.programs[sweep] = mark

    def log(self, number: int) -> None:
        run = self.mlflow("runs/create", experiment_id="0")["run"]["info"]["run_id"]
        self.mlflow("runs/log-parameter", run_id=run, key="first", value="1")
        content = random.Random(number % 4).randbytes(1000)  # some have the same content
        self.request("PUT", f"{FILES}/0/{run}/artifacts/file", content)
        self.known.runs[run], self.known.files[run] = {"first"}, content

    def register(self, number: int) -> None:
        if sweep := self.completed(number):
            name = f"model{number % 2}"
            version = self.run("model", "register", f"{sweep}/0", name)["version"]
            self.known.models[f"{name}@{version}"] = self.predictions(f"{sweep}/0")

    def alias(self, number: int) -> None:
        if version := pick((name for name in self.known.models if not name.endswith("@live")), number):
            self.run("model", "alias", version, "live")
            self.known.models[f"{version.split('@')[0]}@live"] = self.known.models[version]

    def deploy(self, number: int) -> None:
        if (model := pick(self.known.models, number)) and not self.known.deployments:
            name = self.name("served")
            (self.folder / "deployment.yaml").write_text(
                json.dumps({"kind": "deployment", "name": name, "model": model})
            )
            self.run("apply", "deployment.yaml")
            self.known.deployments[name] = model

    def retrain(self, number: int) -> None:
        """A fault comes between the start and the end."""
        if not (sweep := self.completed(number)):
            return
        name = self.name("retrained")
        self.run("model", "register", f"{sweep}/0", name, "--alias", "live")
        self.known.models[f"{name}@1"] = self.predictions(f"{sweep}/0")
        self.write_spec(number, epochs=3)
        file = {"kind": "deployment", "name": name, "model": f"{name}@live", "replicas": 0}
        file["monitor"] = {"drift": 0.2, "on_drift": {"run": "spec.yaml"}}
        (self.folder / "deployment.yaml").write_text(json.dumps(file))
        self.run("apply", "deployment.yaml")
        self.request("POST", f"/v1/deployments/{name}/retrainings")
        time.sleep(number % 7 / 4)
        [self.kill, self.rotate, self.restart, self.freeze, self.lose_store][number % 5](number // 5)
        wait_until(lambda: self.run("deployment", "show", name)["retrainings"][0]["state"] == "ended", 180)
        [record] = self.run("deployment", "show", name)["retrainings"]
        assert record["version"] == len(self.run("model", "show", name)["versions"]) == 2, record
        # There are too few rows for a comparison, so the new version is refitted only if the served one was.
        assert bool(record["refit"]) == ("refit" in sweep), record
        for new in filter(None, [record["sweep"], record["refit"]]):
            self.known.sweeps[new] = self.weights(new)
        self.known.models[f"{name}@2"] = self.predictions(f"{record['refit'] or record['sweep']}/0")
        wait_until(lambda: not [row for row in self.run("sweep", "list") if "bonfire.retraining" in row["tags"]], 180)
        self.run("deployment", "delete", name)

    def delete_sweep(self, name: str) -> None:
        known = self.known
        if name in known.pooled:
            known.pooled.remove(name)
        if not known.sweeps.pop(name, None):
            self.run("sweep", "cancel", name)
            self.wait_for(name, "cancelled")
        if name in known.programs:
            check_results(self, name, known.programs.pop(name))
        check_restarts(self, name)
        self.run("sweep", "delete", name)
        known.deleted_sweeps.add(name)

    def deletions(self) -> list[Callable[[], None]]:
        """One function for each thing that may be deleted now."""
        known, sweep = self.known, self.delete_sweep

        def dataset(name: str) -> None:
            self.run("dataset", "delete", name)
            del known.datasets[name]

        def run(name: str) -> None:
            self.mlflow("runs/delete", run_id=name)
            del known.runs[name], known.files[name]

        def model(name: str) -> None:
            self.run("model", "delete", name)
            known.models = {key: value for key, value in known.models.items() if not key.startswith(f"{name}@")}

        def deployment(name: str) -> None:
            self.run("deployment", "delete", name)
            del known.deployments[name]

        served = {name.split("@")[0] for name in known.deployments.values()}
        models = sorted({name.split("@")[0] for name in known.models} - served)
        kinds = [(sweep, known.sweeps), (dataset, known.datasets), (run, known.runs), (model, models)]
        kinds += [(deployment, known.deployments), (sweep, known.pooled), (sweep, known.programs)]
        return [lambda delete=delete, name=name: delete(name) for delete, names in kinds for name in names]

    def delete(self, number: int) -> None:
        if deletions := self.deletions():
            deletions[number % len(deletions)]()

    def collect(self, number: int) -> None:
        self.run("gc")
        if number % 2:
            time.sleep(ORPHAN_SECONDS * 1.25)  # lets the collector see everything as old

    def rotate(self, number: int) -> None:
        self.run("token", "rotate", data=self.data_of[self.ports[number % len(self.ports)]])
        wait_until(lambda: len({(data / "token").read_text() for data in self.data_of.values()}) == 1, 180)
        time.sleep(3)  # each coordinator notices its new file within a second, and then ends its role
        self.leader()

    def kill(self, number: int) -> None:
        self.replace(self.process(number), is_kill=True)

    def process(self, number: int) -> int | str:
        keys: list[int | str] = [*self.ports, self.leader(), "worker"]
        return keys[number % len(keys)]

    def freeze(self, number: int) -> None:
        """Stops a process for a moment, or for longer than any timeout."""
        key, seconds = self.process(number), [2, 7, 18][number // 5 % 3]
        is_lost = key == "worker" and seconds > 2
        with self.cause() if is_lost else nullcontext(), self.frozen(key):
            end = time.monotonic() + seconds
            if key != "worker" and len(self.ports) > 1 and seconds > 2:
                self.train(number)
            time.sleep(max(0, end - time.monotonic()))
        time.sleep(1)  # a leader that wakes up may still answer once
        self.leader()

    def lose_store(self, number: int) -> None:
        """The store fails or is silent, for all or only for the leader. What needs it waits, and the rest goes on."""
        if not self.store_port:
            return
        leader = self.leader()
        if len(self.ports) > 1 and number % 3 == 0:
            with self.without_store([leader], is_silent=number % 2 == 0):
                wait_until(lambda: self.leader() != leader, 180)
                self.train(number)
            return
        spec = {"kind": "sweep", "version": 1, "name": self.name("noop"), "model": {"kind": "noop", "sleep": "1s"}}
        (self.folder / "noop.yaml").write_text(json.dumps(spec | {"train": {"epochs": 3 + number % 12}}))
        with ThreadPoolExecutor() as threads, self.without_store(self.ports, is_silent=number % 2 == 0):
            waiting = [threads.submit(self.train, number)]
            waiting += [threads.submit(self.predictions, name) for name in list(self.known.models)[:1]]
            sweep = self.run("sweep", "submit", "noop.yaml")["sweep"]
            self.wait_for(sweep, "completed")
            self.run("sweep", "delete", sweep)
        for result in waiting:
            result.result()

    def upgrade(self, _: int) -> None:
        """The coordinators together, and then the worker."""
        self.binary = BONFIRE
        for port in self.ports:
            self.end(port, is_kill=False)
        # Each one waits for a majority.
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.start, self.ports))
        self.leader()
        self.replace("worker", is_kill=False)

    def restart(self, _: int) -> None:
        """One process after the other, and the leader as the last of the coordinators."""
        leader = self.leader()
        for key in [*sorted(self.ports, key=lambda port: port == leader), "worker"]:
            self.replace(key, is_kill=False)

    def back_up(self, number: int) -> None:
        """While a program logs."""
        self.log(number)
        run, stop, file = list(self.known.runs)[-1], threading.Event(), self.name("backup")

        def keep_logging(thread: int) -> None:
            for count in range(2000):
                if stop.is_set():
                    return
                self.mlflow("runs/log-parameter", run_id=run, key=f"{thread}-{count}", value="1")
                self.known.runs[run].add(f"{thread}-{count}")

        before, leader, self.backup_time = copy.deepcopy(self.known), self.leader(), time.time()
        threads = [threading.Thread(target=keep_logging, args=(thread,)) for thread in range(4)]
        for thread in threads:
            thread.start()
        try:
            self.run("coordinator", "backup", file, data=self.data_of[leader])
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        self.backup = file, before

    def restore(self, number: int) -> None:
        """The coordinators are lost. A worker that survives still runs a sweep from after the backup, whose number
        another program gets. With a store, the fleet continues in its prefix or in a new one."""
        if not self.backup:
            return
        survives = number % 3 > 0
        if survives:
            self.run_program(number)
            newest = list(self.known.programs)[-1]
            wait_until(lambda: any(trial["epochs"] for trial in self.run("trial", "list", newest)), 180)
        self.check_restarts()
        for port in self.ports:
            self.end(port, is_kill=len(self.ports) > 1)
            self.kill_marked(f"PROCESS={port}")
        if not survives:
            self.end("worker", is_kill=True)
            self.kill_marked()
        # The worker comes back at once, or when the new sweep is there.
        with self.frozen("worker") if survives and number % 3 == 1 else nullcontext():
            self.start_from_backup(number)
            # The restore has ended the attempts that ran at the backup. The next line may already check them.
            self.causes.append((self.backup_time, time.time(), None))
            self.run_program(number)
        for sweep in self.run("sweep", "list"):
            if sweep["state"] == "running" and sweep["sweep"] in self.known.sweeps:
                self.pause_sweep(sweep["sweep"])
        self.log(number)
        self.check()

    def start_from_backup(self, number: int) -> None:
        assert self.backup
        self.lost_jobs = {job for job, _ in self.jobs("started")}
        self.data_of = {port: self.folder / self.name("restored") for port in self.ports}
        self.known, self.copy, flags = copy.deepcopy(self.backup[1]), None, []
        if self.store_port:
            self.prefix = uuid.uuid4().hex if number % 2 else self.prefix
            flags = ["--store", f"s3://{BUCKET}/{self.prefix}"]
        restored = self.run("coordinator", "restore", self.backup[0], *flags, data=self.data_of[self.ports[0]])
        assert not restored.get("missing"), restored
        self.start_all(*(["--anew"] if len(self.ports) > 1 else []))

    def take_copy(self, _: int) -> None:
        """The disk of a coordinator is copied while that is stopped."""
        port, self.copy = self.ports[-1], self.folder / self.name("copy")
        self.end(port, is_kill=False)
        shutil.copytree(self.data_of[port], self.copy)
        self.start(port)
        self.leader()

    def start_copy(self, number: int) -> None:
        if not self.copy:
            return
        self.log(number)
        port = free_ports(1)[0]
        group = ["--join", f"127.0.0.1:{port}", "--anew"] if len(self.ports) > 1 else []
        self.spawn("copy", "coordinator", "--data", self.copy, "--port", port, *self.config(), *group)
        # A copy that is accepted gets the time to delete something.
        with suppress(subprocess.TimeoutExpired):
            self.processes["copy"].wait(ORPHAN_SECONDS * 2 if self.store_port else 2)
        self.end("copy", is_kill=True)
        self.kill_marked("PROCESS=copy")
        self.check()

    # Checks

    def check(self) -> None:
        """Everything that was acknowledged and not deleted can be read."""
        known = self.known
        assert not [
            job for job, process in self.jobs("stopped") if process == "copy" and job not in self.jobs_of_copies()
        ]
        for name, version in known.datasets.items():
            assert self.run("dataset", "show", name)["version"] == version, name
            self.run("dataset", "verify", name)
        listed = {sweep["sweep"] for sweep in self.run("sweep", "list")}
        assert listed >= {*known.sweeps, *known.pooled, *known.programs} and not listed & known.deleted_sweeps, listed
        for name, weights in known.sweeps.items():
            found = self.weights(name)
            assert found == weights if weights else found, name
        for run, names in known.runs.items():
            stored = self.mlflow(f"runs/get?run_id={run}")["run"]["data"].get("params", [])
            assert names <= {parameter["key"] for parameter in stored}, run
            assert self.request("GET", f"{FILES}/0/{run}/artifacts/file") == known.files[run], run
        for name, predictions in known.models.items():
            assert self.predictions(name) == predictions, name
        for name in known.deployments:
            wait_until(lambda name=name: self.run("deployment", "show", name)["replicas"], 180)
        for name, mark in known.programs.items():
            wait_until(lambda name=name: any(t["state"] == "completed" for t in self.run("trial", "list", name)), 180)
            check_results(self, name, mark)
        self.check_restarts()

    def check_restarts(self) -> None:
        for sweep in self.run("sweep", "list"):
            check_restarts(self, sweep["sweep"])

    def jobs_of_copies(self) -> set[str]:
        """The jobs that a copy has started itself."""
        return {job for job, process in self.jobs("started") if process == "copy"}

    def open_jobs(self) -> set[str]:
        started = {job for job, _ in self.jobs("started")}
        return started - {job for job, _ in self.jobs("stopped")} - self.lost_jobs - self.jobs_of_copies()

    def finish(self) -> None:
        """Checks, deletes everything, and checks that nothing is left."""
        self.check()
        while deletions := self.deletions():
            deletions[0]()
        for dataset in self.run("dataset", "list"):
            self.run("dataset", "delete", dataset["name"])
        if self.store_port and self.backup:
            time.sleep(ORPHAN_SECONDS)  # SeaweedFS may finish the write of a stopped coordinator seconds later
        self.run("gc", *(["--backups"] if self.store_port else []))
        with suppress(AssertionError):
            wait_until(lambda: not self.stored(), ORPHAN_SECONDS * 8)
        assert not self.stored(), f"never freed: {self.stored()}"
        with suppress(AssertionError):
            wait_until(lambda: not self.open_jobs(), 90)
        assert not self.open_jobs(), f"never stopped: {self.open_jobs()}"
        for key in reversed(sorted(self.processes, key=str)):
            self.end(key, is_kill=False)
        wait_until(lambda: not self.running(), 30)
