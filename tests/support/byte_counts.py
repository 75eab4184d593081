"""A fleet whose workers have separate caches, and reach the coordinator through relays that count bytes."""

import json
import multiprocessing
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from support.coordinators import Coordinators, coordinators
from support.hold import Hold
from support.paths import BONFIRE
from support.relay import Relay
from support.waiting import wait_until


class CountedWorker(Relay):
    """`downloaded` and `uploaded` are its bytes from and to the coordinator."""

    process: subprocess.Popen[bytes]
    # The most bytes that each connection downloads in a second.
    rate: float | None = None

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.totals, self.lock = multiprocessing.RawArray("Q", 2), threading.Lock()

    @property
    def uploaded(self) -> int:
        return self.totals[0]

    @property
    def downloaded(self) -> int:
        return self.totals[1]

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        try:
            is_download = source.getpeername()[1] == self.port
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(int(min(self.rate or 1 << 18, 1 << 18))):
                with self.lock:
                    self.totals[is_download] += len(data)
                if is_download and (rate := self.rate):
                    time.sleep(len(data) / rate)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # workers are killed at any time

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(120)


class CountedFleet:
    def __init__(self, running: Coordinators) -> None:
        self.running, self.folder, self.run, self.show = running, running.folder, running.run, running.json
        self.hold = Hold(self.folder)
        self.workers: list[CountedWorker] = []
        self.ends: list[Callable[[], None]] = []

    def counted_worker(self, name: str, cache: int = 20 << 30, is_forked: bool = False) -> CountedWorker:
        """Starts a worker with one slot. It has the cache of an earlier one with this name.

        With `is_forked`, its relay has a process of its own, and its trials the lowest priority. Otherwise, many
        relays and trials on a few cores would delay heartbeats.
        """
        worker = CountedWorker(self.running.ports[0])
        runner = multiprocessing.get_context("fork").Process if is_forked else threading.Thread
        relay_task = runner(target=worker.serve_forever, args=(0.2,), daemon=True)
        relay_task.start()
        self.ends += [relay_task.kill if is_forked else worker.shutdown, worker.server_close]
        settings = {"name": name, "cache_bytes_max": cache} | ({"executor.nice": 19} if is_forked else {})
        words = self.running.worker_words(self.folder / name, worker.address, **settings)
        worker.process = self.running.spawn(name, *words, launcher=["env", f"BONFIRE_HOLD={self.folder}", BONFIRE])
        self.running.others.append(self.running.processes.pop(name))
        self.workers.append(worker)
        wait_until(lambda: worker.downloaded or worker.process.poll() is not None, 120, details=self.running.logs)
        assert worker.downloaded, self.running.logs()
        return worker

    def submit(self, spec: dict[str, Any]) -> str:
        file = self.folder / "spec.yaml"
        file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": "counted", **spec}))
        return str(self.show("sweep", "submit", str(file))["sweep"])

    def finish(self, sweep: str, trial: int = 0) -> tuple[bytes, dict[tuple[str, int], float]]:
        """Waits for a trial, which must use each row once in an epoch. Returns its weights and validation metrics."""
        wait_until(lambda: self.show("sweep", "show", sweep)["state"] != "running", 900, details=self.running.logs)
        name, file = f"{sweep}/{trial}", self.folder / f"{sweep}-{trial}.safetensors"
        assert self.show("trial", "show", name)["state"] == "completed", self.run("trial", "logs", name)
        self.run("checkpoint", "export", name, str(file))
        points = self.show("trial", "metrics", name)
        assert {point["value"] for point in points if point["key"] == "rows.complete"} == {1}
        return file.read_bytes(), {(p["key"], p["step"]): p["value"] for p in points if p["key"].startswith("valid.")}


@contextmanager
def counted_fleet(folder: Path) -> Iterator[CountedFleet]:
    with coordinators(folder, count=1) as running:
        fleet = CountedFleet(running)
        yield fleet
    for end in fleet.ends:
        end()


def write_images(file: Path, rows: int, side: int, classes: int = 4) -> int:
    """Square images that are sorted by class. Returns their prepared size, with a float for each byte."""
    random = np.random.default_rng(1)
    labels = np.arange(rows) * classes // rows
    patterns = random.integers(0, 8, (classes, side * side), dtype="u1")
    pixels = patterns[labels] + random.integers(0, 248, (rows, side * side), dtype="u1")
    images = pa.FixedSizeListArray.from_arrays(pa.array(pixels.ravel()), side * side)
    pq.write_table(pa.table({"image": images, "y": [f"c{label}" for label in labels]}), file)
    return rows * (side * side + 1) * 4
