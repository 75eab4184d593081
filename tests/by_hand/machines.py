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

from fleet import BONFIRE
from waiting import wait_until

# `python3` is the interpreter itself: a virtual environment or a shim would take longer to start than a script runs.
ENVIRONMENT = {"PATH": f"{Path(sys.base_prefix) / 'bin'}:{os.defpath}"}
SECONDS_MAX = 180
# A slow link carries this many bytes in ten seconds, and is fast from then on.
SLOW_BYTES = 640_000


class Coordinator:
    def __init__(self, data: Path) -> None:
        self.address = (data / "address").read_text().strip()
        self.token_file = data / "token"

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [BONFIRE, *map(str, words), "--coordinator", self.address, "--token-file", str(self.token_file)]
        return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=SECONDS_MAX)

    def run(self, *words: object) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, f"{' '.join(map(str, words))}: {done.stderr}"
        return done.stdout

    def get(self, path: str) -> Any:
        headers = {"Authorization": f"Bearer {self.token_file.read_text().strip()}"}
        request = urllib.request.Request(f"http://{self.address}/v1/{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=SECONDS_MAX) as response:
            return json.load(response)


@contextmanager
def coordinator(folder: Path) -> Iterator[Coordinator]:
    data, log = folder / "coordinator", folder / "coordinator.log"
    process = spawn(log, "coordinator", "--data", data, "--port", 0)
    try:
        wait_until((data / "address").exists, process=process, details=log.read_text)
        yield Coordinator(data)
    finally:
        kill(process)


class Worker:
    def __init__(self, fleet: Coordinator, address: str, folder: Path, seed: int, slots: int) -> None:
        self.fleet, self.folder, self.name = fleet, folder, f"s{seed}-{folder.name}"
        folder.with_suffix(".toml").write_text(
            f'coordinators = ["{address}"]\ntoken_file = "{fleet.token_file}"\ndata_dir = "{folder}"\n'
            f'name = "{self.name}"\naddress = "127.0.0.1"\nslots = {slots}\n'
            f'[labels]\nseed = "s{seed}"\n[executor]\nnice = 0\n'
        )
        self.start()

    def start(self) -> None:
        config, log = self.folder.with_suffix(".toml"), self.folder.with_suffix(".log")
        self.process = spawn(log, "worker", "--gpus", "none", "--config", config)

    def wait_until_known(self) -> None:
        def is_known() -> bool:
            return any(worker["worker"] == self.name for worker in self.fleet.get("fleet")["workers"])

        wait_until(is_known, SECONDS_MAX, process=self.process, details=self.folder.with_suffix(".log").read_text)


def spawn(log: Path, *words: object) -> subprocess.Popen[bytes]:
    with log.open("a") as output:
        command = [BONFIRE, *map(str, words)]
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=ENVIRONMENT)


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
