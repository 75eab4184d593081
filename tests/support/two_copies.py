"""A trial whose worker is lost behind a tunnel, and returns after the trial has restarted elsewhere."""

import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from support.counting import Job
from support.fleet import Fleet
from support.relay import Relay
from support.waiting import wait_until

FIRST_LOSSES = [9, 8, 7, 6, 5, 4]
# The first copy reports three steps before its tunnel closes, and three afterwards. The second copy has better values.
SCRIPT = f"""
import json, os, pathlib, sys, time
marks = pathlib.Path(sys.argv[1])
def wait_for(name):
    while not (marks / name).exists():
        time.sleep(0.05)
copy = "second" if (marks / "away").exists() else "first"
pathlib.Path("model.pt").write_text(copy)
with open(os.environ["BONFIRE_METRICS"], "a", buffering=1) as metrics:
    for step, loss in enumerate({FIRST_LOSSES} if copy == "first" else [1] * 8, 1):
        print(json.dumps(dict(step=step, epoch=step, loss=loss)), file=metrics)
        print(copy, step, flush=True)
        if step == 3:
            wait_for("away")
wait_for("end-" + copy)
"""


class Tunnel(Relay):
    """A relay that closes all connections while it is away."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.is_away = False
        self.connections: list[socket.socket] = []

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        self.connections.append(request)
        if not self.is_away:
            super().finish_request(request, client_address)

    def go_away(self) -> None:
        self.is_away = True
        for connection in list(self.connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


@contextmanager
def two_copies(fleet: Fleet) -> Iterator[tuple[Job, Tunnel]]:
    """Yields while both copies run. The first copy ends once the file `end-first` is in the fleet's folder."""

    def start_worker(name: str, address: str) -> None:
        fleet.spawn(name, *fleet.worker_words(fleet.folder / name, address, name=name))

    with Tunnel(int(fleet.address.rsplit(":", 1)[1])) as tunnel:
        threading.Thread(target=tunnel.serve_forever, daemon=True).start()
        try:
            start_worker("first", tunnel.address)
            (fleet.folder / "copies").mkdir()
            (fleet.folder / "copies/train.py").write_text(SCRIPT)
            search = {"objective": {"metric": "loss", "goal": "minimize"}}
            job = Job(fleet, "copies", command=[sys.executable, "train.py", str(fleet.folder)], search=search)
            wait_until(lambda: job.trial().get("value") == FIRST_LOSSES[2], 90, details=fleet.logs)

            start_worker("second", fleet.address)
            tunnel.go_away()
            (fleet.folder / "away").touch()
            wait_until(lambda: job.trial()["value"] == 1, 90, details=job.why)
            yield job, tunnel
        finally:
            for name in {"first", "second"} & set(fleet.processes):
                fleet.end(name, kill=True)
            tunnel.shutdown()
