"""C2: a checkpoint to and from SeaweedFS, beside rclone with the same file. Prints one JSON object per line."""

import argparse
import filecmp
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from fcntl import F_SETPIPE_SZ, fcntl
from pathlib import Path
from typing import Any, NamedTuple

from support.fleet import Fleet
from support.seaweed import BUCKET, KEY, SECRET, WITHOUT_CREDENTIALS, seaweed, with_credentials

# The file is already there when the time begins, as it is for rclone.
PROGRAM = """
if [ -n "$BONFIRE_RESUME" ]; then echo "$BONFIRE_RESUME" > "$FILE.new"; mv "$FILE.new" "$FILE.restored"
  exec sleep 600; fi
ln "$FILE" "$BONFIRE_SAVES/state"; touch "$FILE.began"
echo '{"epoch": 1, "checkpoint": "'"$BONFIRE_SAVES/state"'"}' >> "$BONFIRE_METRICS"
exec sleep 600
"""


class Cost(NamedTuple):
    seconds: float
    processor_seconds: float
    memory_mb: float


class Distance:
    """A relay to the store that delays each request. The bytes stay in the kernel."""

    def __init__(self, store_port: int) -> None:
        self.server, self.store_port, self.seconds = socket.create_server(("127.0.0.1", 0)), store_port, 0.0
        self.port: int = self.server.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            near, far = self.server.accept()[0], socket.create_connection(("127.0.0.1", self.store_port))
            for ends in [(near, far), (far, near)]:
                ends[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        out, into = os.pipe()
        fcntl(into, F_SETPIPE_SZ, 1 << 20)
        with suppress(OSError):
            while start := source.recv(8, socket.MSG_PEEK):
                if start.startswith((b"GET /", b"PUT /", b"POST /", b"HEAD /", b"DELETE /")):
                    time.sleep(self.seconds)
                left = os.splice(source.fileno(), into, 1 << 20)
                while left:
                    left -= os.splice(out, target.fileno(), left)
            target.shutdown(socket.SHUT_WR)
        os.close(out)
        os.close(into)


def wait(is_done: Callable[[], object]) -> None:
    end = time.monotonic() + 600
    while not is_done():
        assert time.monotonic() < end
        time.sleep(0.02)


def processor_seconds(pid: int) -> float:
    """Of a process and its descendants."""
    with suppress(OSError):
        ticks = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:15]
        children = [
            int(one) for file in Path(f"/proc/{pid}/task").glob("*/children") for one in file.read_text().split()
        ]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK") + sum(map(processor_seconds, children))
    return 0


def bonfire_costs(fleet: Fleet, file: Path) -> list[Cost]:
    """From the program's report until the checkpoint is listed; and from `sweep resume` until the program runs."""

    def get(path: str) -> Any:
        request = urllib.request.Request(f"{fleet.url}/v1/{path}", headers={"Authorization": f"Bearer {fleet.token}"})
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    def used() -> float:
        return sum(processor_seconds(process.pid) for process in fleet.processes.values())

    def start_worker() -> float:
        shutil.rmtree(fleet.folder / "worker", ignore_errors=True)
        fleet.spawn("worker", *fleet.worker_words(fleet.folder / "worker", fleet.address))
        wait(lambda: "ready" in json.dumps(get("fleet")))
        os.sync()
        return used()

    def cost(seconds: float, before: float) -> Cost:
        status = Path(f"/proc/{fleet.processes['worker'].pid}/status").read_text()
        return Cost(seconds, used() - before, int(status.split("VmHWM:")[1].split()[0]) * 1024 / 1e6)

    spec = {"kind": "sweep", "version": 1, "name": "save", "command": ["sh", "-c", PROGRAM], "files": [], "keep": []}
    file.with_suffix(".yaml").write_text(json.dumps({**spec, "env": {"FILE": str(file)}}))
    began, restored, before = file.with_suffix(".began"), file.with_suffix(".restored"), start_worker()
    fleet.run("sweep", "submit", file.with_suffix(".yaml"))
    wait(began.exists)
    wait(lambda: get("trials/last/0/checkpoints"))
    save = cost(time.time() - began.stat().st_mtime, before)
    fleet.run("sweep", "pause", "last")
    fleet.end("worker")
    before, start = start_worker(), time.time()
    fleet.run("sweep", "resume", "last")
    wait(restored.exists)
    restore = cost(restored.stat().st_mtime - start, before)
    assert filecmp.cmp(file, restored.read_text().strip(), shallow=False)
    fleet.run("sweep", "cancel", "last")
    fleet.end("worker")
    began.unlink()
    restored.unlink()
    return [save, restore]


def rclone_costs(file: Path, port: int) -> list[Cost]:
    settings = ["--config=", "--s3-provider=SeaweedFS", f"--s3-endpoint=http://127.0.0.1:{port}"]
    settings += [f"--s3-access-key-id={KEY}", f"--s3-secret-access-key={SECRET}", "--s3-no-check-bucket", "--quiet"]
    remote, copy, costs = f":s3:{BUCKET}/rclone/{time.time_ns()}", file.with_suffix(".copy"), []
    for ends in [(str(file), remote), (remote, str(copy))]:
        os.sync()
        began = time.monotonic()
        process = subprocess.Popen(["rclone", "copyto", *ends, *settings], env=WITHOUT_CREDENTIALS, stdout=sys.stderr)
        _, status, usage = os.wait4(process.pid, 0)
        assert status == 0
        costs.append(Cost(time.monotonic() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6))
    assert filecmp.cmp(file, copy, shallow=False)
    copy.unlink()
    return costs


def measure(folder: Path, port: int, pairs: int, mb: int) -> list[list[list[Cost]]]:
    """The runs of bonfire, and those of rclone."""
    fleet, file, config = Fleet(folder / "data"), folder / "state", folder / "coordinator.toml"
    fleet.environment = WITHOUT_CREDENTIALS
    config.write_text(f'store = "s3://{BUCKET}/fleet"\n')
    runs: list[list[list[Cost]]] = [[], []]
    try:
        fleet.start_coordinator("--config", config, environment=with_credentials(port))
        for pair in range(pairs):
            # New content, because bonfire does not upload what the store already has.
            file.unlink(missing_ok=True)
            with file.open("wb") as output:
                output.writelines(os.urandom(1_000_000) for _ in range(mb))
            for side in (pair % 2, 1 - pair % 2):
                runs[side].append(rclone_costs(file, port) if side else bonfire_costs(fleet, file))
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name)
    return runs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--mb", type=int, nargs="+", default=[200, 2000], help="sizes of the checkpoint")
    arguments, load = parser.parse_args(), os.getloadavg()[0]
    for mb, delay in [(mb, delay) for mb in arguments.mb for delay in (0, 30)]:
        with tempfile.TemporaryDirectory() as name, seaweed(folder := Path(name)) as port:
            distance = Distance(port)
            distance.seconds = delay / 1000
            runs = measure(folder, distance.port if delay else port, arguments.pairs, mb)
        for index, what in enumerate(["saved to", "restored from"]):
            for field, unit in enumerate(["MB/s", "MB per processor second"]):
                ours, theirs = ([mb / run[index][field] for run in side] for side in runs)
                ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
                row = {
                    "name": f"C2 a checkpoint of {mb} MB {what} a store, {delay} ms for each request",
                    "value": statistics.median(ours),
                    "unit": unit,
                    "peer": "rclone",
                    "peer_value": statistics.median(theirs),
                    "ratio": statistics.median(ratios),
                    "ratio_low": min(ratios),
                    "memory_mb": max(run[index].memory_mb for run in runs[0]),
                    "runs": arguments.pairs,
                    "load": load,
                }
                print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
