"""The processes around the trials: one coordinator for all seeds, and workers of their own for each."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.waiting import wait_until

# `python3` is the interpreter itself: a virtual environment or a shim would take longer to start than a script runs.
ENVIRONMENT = {"PATH": f"{Path(sys.base_prefix) / 'bin'}:{os.defpath}", "API_KEY": "made-up-3f9a1c7e5b"}
SECONDS_MAX = 180
# A slow link carries this many bytes in ten seconds, and is fast from then on.
SLOW_BYTES = 640_000


class Coordinator(Fleet):
    environment = ENVIRONMENT
    command_seconds_max = SECONDS_MAX

    def get(self, path: str) -> Any:
        headers = {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"http://{self.address}/v1/{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=SECONDS_MAX) as response:
            return json.load(response)


@contextmanager
def coordinator(folder: Path) -> Iterator[Coordinator]:
    fleet = Coordinator(folder / "coordinator")
    try:
        fleet.start_coordinator("--worker-timeout=10s")  # so that a frozen worker is soon lost
        yield fleet
    finally:
        kill(fleet.processes["coordinator"])


class Worker:
    def __init__(self, fleet: Coordinator, address: str, folder: Path, seed: int, slots: int) -> None:
        self.fleet, self.folder, self.name = fleet, folder, f"s{seed}-{folder.name}"
        settings = {"name": self.name, "slots": slots, "labels.seed": f"s{seed}", "executor.nice": 0}
        self.words = fleet.worker_words(folder, address, **settings)
        self.start()

    def start(self) -> None:
        # With the folder as its name, the process has its log beside that folder.
        self.process = self.fleet.spawn(str(self.folder), *self.words)

    def wait_until_known(self) -> None:
        def is_known() -> bool:
            return any(worker["worker"] == self.name for worker in self.fleet.get("fleet")["workers"])

        wait_until(is_known, SECONDS_MAX, process=self.process, details=self.folder.with_suffix(".log").read_text)

    def has_settled(self) -> bool:
        """Whether the fleet has taken or refused the files of all attempts."""
        try:
            is_free = not any(self.folder.glob("spool/trial-*"))
            records = self.folder.glob("outputs/*/record.json")
            return is_free and all(json.loads(record.read_text())["since"] for record in records)
        except FileNotFoundError:
            return False


def kill(process: subprocess.Popen[bytes]) -> None:
    """With all its descendants, as if their machine were switched off."""

    def freeze(pid: int) -> list[int]:
        found = [pid]
        with suppress(OSError):  # it has ended
            os.kill(pid, signal.SIGSTOP)
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                with suppress(OSError):
                    found += [other for child in children.read_text().split() for other in freeze(int(child))]
        return found

    for pid in freeze(process.pid) if process.poll() is None else []:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()


@contextmanager
def slow_link(target: str) -> Iterator[str]:
    """The address of a relay to `target` that slows down uploads. Small messages do not wait behind them."""
    host, port = target.split(":")
    wire, slow_bytes = threading.Lock(), SLOW_BYTES

    def copy(source: socket.socket, sink: socket.socket, is_upload: bool) -> None:
        nonlocal slow_bytes
        with suppress(OSError):
            while piece := source.recv(1 << 14 if slow_bytes > 0 else 1 << 20):
                if is_upload and len(piece) > 4096 and slow_bytes > 0:
                    with wire:
                        slow_bytes -= len(piece)
                        time.sleep(10 * len(piece) / SLOW_BYTES)
                sink.sendall(piece)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def relay(near: socket.socket) -> None:
        with suppress(OSError), near, socket.create_connection((host, int(port))) as far:
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            upload = threading.Thread(target=copy, args=(near, far, True), daemon=True)
            upload.start()
            copy(far, near, False)
            upload.join()

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=[server.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.getsockname()[1]}"
        finally:
            server.shutdown(socket.SHUT_RDWR)
