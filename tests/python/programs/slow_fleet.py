"""A fleet whose workers reach the coordinator through relays that count and throttle their uploads."""

import json
import socket
import sys
import threading
import time
from contextlib import suppress

from support.fleet import Fleet
from support.relay import Relay
from support.waiting import wait_until

START = """import bonfire, os, random, signal, sys, time
def weights(path, seed, size):
    with open(path, "wb") as file: file.write(random.Random(seed).randbytes(size))
rank = int(os.environ.get("RANK", 0))
"""


class SlowRelay(Relay):
    """Counts the bytes to the coordinator. `rate`: bytes per second of each connection."""

    rate, sent = None, 0

    def copy(self, source, target):
        with suppress(OSError):
            is_upload = target.getpeername()[1] == self.port
            while data := source.recv(1 << 15):
                if is_upload:
                    self.sent += len(data)
                    time.sleep(len(data) / rate if (rate := self.rate) else 0)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class SlowFleet(Fleet):
    def __init__(self, folder):
        super().__init__(folder / "data")
        self.relays = []
        self.start_coordinator("--worker-timeout=10s")  # so that a frozen worker is soon lost

    def log_of(self, name):
        return self.folder / "log"

    def start(self, *arguments):
        return self.spawn(len(self.processes), *arguments)

    def worker(self, rate=None):
        relay = SlowRelay(int(self.url.rsplit(":", 1)[1]))
        relay.rate = rate
        self.relays.append(relay)
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        data = self.folder / f"worker-{len(self.relays)}"
        return self.start(*self.worker_words(data, relay.address, drain_ms_max=3000))

    def start_worker(self, config):
        return self.start("worker", "--gpus", "none", "--config", config)

    def submit(self, script, **more):
        project = self.folder / "project"
        project.mkdir(exist_ok=True)
        (project / "train.py").write_text(START + script)
        spec = {"kind": "sweep", "version": 1, "name": "ends", "command": [sys.executable, "train.py"], **more}
        (project / "spec.yaml").write_text(json.dumps(spec))
        self.run("sweep", "submit", str(project / "spec.yaml"))

    def sweep(self):
        return self.json("sweep", "show", "last")

    def trial(self, name="last/0"):
        return self.json("trial", "show", name)

    def ended(self):
        wait_until(lambda: self.sweep()["state"] != "running", details=self.sweep)
        return self.sweep()

    def wait_for_log(self, text, count=1):
        wait_until(lambda: self.sweep()["trials"])
        wait_until(lambda: self.run("trial", "logs", "last/0").count(text) >= count, details=self.trial)

    def wait_for_upload(self):
        wait_until(lambda: "MiB left" in (self.sweep()["reason"] or ""), details=self.sweep)

    def exported(self, *flags):
        path = self.folder / f"exported-{time.monotonic_ns()}"
        self.run("checkpoint", "export", "last/0", str(path), *flags)
        return path

    def files(self, trial="last/0"):
        path = self.folder / f"files-{time.monotonic_ns()}"
        self.run("trial", "artifact", "get", trial, ".", str(path))
        return {str(file.relative_to(path)): file.read_text() for file in path.rglob("*") if file.is_file()}
