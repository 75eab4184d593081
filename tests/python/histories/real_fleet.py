"""The processes of a fleet with a pool, and the requests that a history sends to them."""

import http.client
import json
import os
import signal
import subprocess
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.ports import free_ports
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS, client, with_credentials
from support.stores import Proxy
from support.waiting import wait_until

ORPHAN_SECONDS = 8
# A job is a worker on this machine. Both commands note the job, and the process that has run them.
POOL = """
[[pools]]
name = "here"
kind = "command"
max = 1
idle = "2s"
worker = ["{binary}", "worker"]
start = '''
echo $BONFIRE_JOB $PROCESS >> started
$BONFIRE_WORKER --address 127.0.0.1 >> job.log 2>&1 &
echo $! > $BONFIRE_JOB.pid'''
stop = '''
echo $BONFIRE_JOB $PROCESS >> stopped
if grep -qs "BONFIRE_JOB=$BONFIRE_JOB" /proc/$(cat $BONFIRE_JOB.pid)/environ; then kill $(cat $BONFIRE_JOB.pid); fi'''
"""


def is_segment(file: Path) -> bool:
    """`gc` turns journals of metrics into segments. These stay, with the logs of the fleet's own sweeps or empty."""
    with suppress(FileNotFoundError, IsADirectoryError), file.open("rb") as content:
        return content.read(4) == b"BFTS"
    return False


class RealFleet(Fleet):
    command_seconds_max = 180

    def __init__(self, folder: Path, count: int, store_port: int | None, first_binary: str) -> None:
        self.cwd, self.binary, self.store_port = folder, first_binary, store_port
        self.ports = free_ports(count)
        super().__init__(folder / str(self.ports[0]))
        self.names = 0
        self.address = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.prefix = uuid.uuid4().hex
        # All processes inherit the mark, by which those are found that stay behind.
        self.mark = self.prefix
        self.environment = {
            **(with_credentials(store_port) if store_port else WITHOUT_CREDENTIALS),
            "HISTORY": self.mark,
        }
        self.data_of = {port: folder / str(port) for port in self.ports}
        # Each coordinator has its own way to the store. Workers use that of the leader, by its signed addresses.
        self.proxies = {port: Proxy(store_port) for port in self.ports} if store_port else {}
        for proxy in self.proxies.values():
            threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        # The times in which attempts may end early: those of one sweep, or with `None` all.
        self.causes: list[tuple[float, float, str | None]] = []

    @contextmanager
    def cause(self, sweep: str | None = None) -> Iterator[None]:
        began = time.time()
        yield
        self.causes.append((began, time.time(), sweep))

    def name(self, kind: str) -> str:
        self.names += 1
        return f"{kind}{self.names}x"

    def config(self) -> list[str]:
        store = f'store = "s3://{BUCKET}/{self.prefix}"\n' if self.store_port else ""
        limits = f"[limits]\nblob_orphan_seconds = {ORPHAN_SECONDS}\nsnapshot_log_bytes = 16384\n"
        (self.folder / f"{self.prefix}.toml").write_text(store + limits + POOL.format(binary=self.binary))
        return ["--config", f"{self.prefix}.toml"]

    def spawn(self, key: int | str, *words: object) -> None:
        environment = {**self.environment, "PROCESS": str(key)}
        if isinstance(key, int) and self.proxies:
            environment |= with_credentials(self.proxies[key].server_port)
        super().spawn(key, *words, environment=environment)

    def start(self, key: int | str, *more: str) -> None:
        first = self.data_of[self.ports[0]]
        if isinstance(key, str):
            place = [
                "--coordinator",
                self.address,
                "--token-file",
                first / "worker-token",
                "--data",
                self.folder / "worker",
            ]
            before = self.connections()
            self.spawn(key, "worker", "--slots", "5", "--gpus", "none", "--address", "127.0.0.1", *place)
            wait_until(lambda: self.connections() > before, 180)
            return
        group = ["--join", self.address] if len(self.ports) > 1 else []
        token = [] if key == self.ports[0] else ["--token-file", first / "token"]
        (self.data_of[key] / "address").unlink(missing_ok=True)
        self.spawn(
            key, "coordinator", "--data", self.data_of[key], "--port", key, *self.config(), *group, *token, *more
        )
        wait_until(lambda: (self.data_of[key] / "address").exists() or self.processes[key].poll() is not None, 180)

    def connections(self) -> int:
        """How often the worker has connected."""
        log = self.folder / "worker.log"
        return log.read_text().count("connected to the coordinator") if log.exists() else 0

    def start_all(self, *first_flags: str) -> None:
        for port in self.ports:
            self.start(port, *(first_flags if port == self.ports[0] else ()))
        self.leader()
        if "worker" not in self.processes:
            self.start("worker")

    def replace(self, key: int | str, is_kill: bool) -> None:
        """Ends a process and starts it again. Only the worker's end may cost an attempt."""
        with self.cause() if key == "worker" else nullcontext():
            self.end(key, is_kill)
            self.start(key)
        self.leader()

    @contextmanager
    def frozen(self, key: int | str) -> Iterator[None]:
        process = self.processes[key]
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    @contextmanager
    def without_store(self, ports: list[int], is_silent: bool) -> Iterator[None]:
        """The requests of these coordinators fail at once, or get no response until the end of the block."""
        is_back = threading.Event()

        def fail(request: Any) -> Any:
            is_back.wait(None if is_silent else 0)
            return request.respond(503, b"<Error><Code>ServiceUnavailable</Code></Error>")

        for port in ports:
            self.proxies[port].fault = fail
        try:
            yield
        finally:
            for port in ports:
                self.proxies[port].heal()
            is_back.set()

    def end(self, key: int | str, is_kill: bool) -> None:
        process = self.processes[key]
        process.kill() if is_kill else process.terminate()
        process.wait(120)
        del self.processes[key]

    def attempt(self, *words: str, data: Path | None = None) -> subprocess.CompletedProcess[str]:
        token = str(self.data_of[self.ports[0]] / "token")
        place = ["--data", str(data)] if data else ["--coordinator", self.address, "--token-file", token]
        return self.execute([self.binary, *words, *place, "-o", "json"])

    def run(self, *words: str, data: Path | None = None) -> Any:
        return json.loads(super().run(*words, data=data))

    def request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        token = (self.data_of[self.ports[0]] / "token").read_text().strip()
        with closing(http.client.HTTPConnection("127.0.0.1", self.ports[0], timeout=120)) as connection:
            connection.request(method, path, body, {"authorization": f"Bearer {token}"})
            response = connection.getresponse()
            content = response.read()
        assert response.status == 200, f"{method} {path}: {response.status} {content[:300]!r}"
        return content

    def mlflow(self, path: str, **body: str) -> Any:
        method = "POST" if body else "GET"
        return json.loads(self.request(method, f"/api/2.0/mlflow/{path}", json.dumps(body).encode() if body else None))

    def leader(self) -> int:
        """Waits until all coordinators are there, and one leads."""

        def find() -> int | None:
            for port in self.ports:
                status = self.processes[port].poll()
                assert status is None, (
                    f"coordinator {port} ended with {status}:\n{self.log_of(port).read_text()[-4000:]}"
                )
            done = self.attempt("fleet", "status")
            if done.returncode != 0 or len(self.ports) == 1:
                return self.ports[0] if done.returncode == 0 else None
            roles = {node["role"]: int(node["address"].split(":")[1]) for node in json.loads(done.stdout)["nodes"]}
            with suppress(OSError, AssertionError, http.client.HTTPException):
                self.request("GET", "/v1/datasets")
                return None if "away" in roles else roles.get("leader")
            return None

        return int(wait_until(find, 180))

    def running(self, *marks: str) -> list[int]:
        """The processes that were started for this history, and have `marks` in their environment."""
        found = []
        for environment in Path("/proc").glob("[0-9]*/environ"):
            with suppress(OSError):
                if {f"HISTORY={self.mark}", *marks} <= set(environment.read_text(errors="replace").split("\0")):
                    found.append(int(environment.parent.name))
        return found

    def jobs(self, record: str) -> list[list[str]]:
        """The jobs that were `started` or `stopped`, each with the process that did it."""
        file = self.folder / record
        return [line.split() for line in file.read_text().splitlines()] if file.exists() else []

    def stored(self) -> list[str]:
        folders = [data / folder for data in self.data_of.values() for folder in ("blobs", "runs/files")]
        names = [str(file) for folder in folders for file in folder.iterdir() if not is_segment(file)]
        if self.store_port:
            objects = client(self.store_port).list_objects_v2(Bucket=BUCKET, Prefix=f"{self.prefix}/")
            names += [item["Key"] for item in objects["Contents"] if not item["Key"].endswith("fleet.json")]
        return names

    def close(self) -> None:
        """Kills everything, also the jobs of the pool."""
        for key in list(self.processes):
            self.end(key, is_kill=True)
        self.kill_marked()
        for proxy in self.proxies.values():
            proxy.shutdown()
            proxy.socket.close()

    def kill_marked(self, *marks: str) -> None:
        # A process may start another one before it is killed.
        while processes := self.running(*marks):
            for process in processes:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
