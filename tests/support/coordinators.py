"""Several coordinators of one fleet, which can be killed."""

import errno
import json
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import contextmanager
from pathlib import Path

from support.fleet import Fleet
from support.needs import NAMESPACE
from support.ports import free_ports
from support.waiting import wait_until


class Coordinators(Fleet):
    """Their folders, ports and processes. `processes` has only the coordinators, by their ports."""

    def __init__(self, folder: Path, count: int, disks: bool = False) -> None:
        self.disks = disks
        self.ports = free_ports(count)
        super().__init__(folder / str(self.ports[0]))
        self.address = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.token = "ab" * 32
        self.others: list[subprocess.Popen] = []
        # How much longer a start may take, because it reads, copies and stores a large state.
        self.state_seconds = 0

    def start(self, port: int, *more: str) -> None:
        arguments = ["--data", self.folder / str(port), "--port", str(port), "--join", self.address, *more]
        launcher = [self.binary]
        if self.disks:
            disk = self.folder / str(port)
            disk.mkdir(exist_ok=True)
            launcher = [*NAMESPACE, f'mount -t tmpfs -o size=128m tmpfs "{disk}" && exec "$@"', "sh", self.binary]
        self.spawn(port, "coordinator", *arguments, "--token", self.token, launcher=launcher)

    def worker(self, name: str) -> None:
        place = ["--coordinator", self.address, "--token", self.token, "--data", self.folder / name]
        self.spawn(name, "worker", "--slots", "1", *place)
        self.others.append(self.processes.pop(name))

    def roles(self) -> dict[int, str]:
        """The role of each coordinator, by port. Waits until one of them leads."""
        command = self.command("fleet", "status", "-o", "json")

        def roles_with_a_leader() -> dict[int, str] | None:
            began = time.monotonic()
            done = subprocess.run(command, capture_output=True, text=True)
            if done.returncode == 0:
                nodes = json.loads(done.stdout)["nodes"]
                roles = {int(node["address"].split(":")[1]): node["role"] for node in nodes}
                # A coordinator that has just lost the lead may still respond.
                if "leader" in roles.values():
                    return roles
            else:
                assert done.returncode == 4, done.stderr
                # With several addresses, a command waits 10 s for a leader. On a slow machine, that may be too short.
                assert len(self.ports) == 1 or time.monotonic() - began > 9, done.stderr
            return None

        return wait_until(roles_with_a_leader, 120 + self.state_seconds, details=self.logs)

    def listens(self, port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def wait(self) -> None:
        """Until all are there."""
        wait_until(
            lambda: len(roles := self.roles()) >= len(self.ports) and "away" not in roles.values(),
            120 + self.state_seconds,
            details=self.roles,
        )

    def replace(self, port: int) -> None:
        """Its disk is lost, and it comes back with an empty one."""
        self.kill(port)
        shutil.rmtree(self.folder / str(port))
        self.start(port)
        self.wait()

    def leader(self) -> int:
        """The port of the leader. Waits until there is one."""
        return next(port for port, role in self.roles().items() if role == "leader")

    def filler(self, port: int) -> Path:
        """A file on the disk of a coordinator, which only its process sees."""
        return Path(f"/proc/{self.processes[port].pid}/root{self.folder}/{port}/filler")

    def fill(self, port: int) -> None:
        """Leaves no space on the disk of a coordinator."""
        with self.filler(port).open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(4096))
            except OSError as error:
                assert error.errno == errno.ENOSPC

    def pause(self, port: int, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Stops the process of the leader until another one is elected."""
        others = [self.folder / f"{other}.log" for other in self.ports if other != port]

        def elections() -> int:
            return sum(log.read_text().count("this coordinator leads") for log in others)

        before = elections()
        self.processes[port].send_signal(signal.SIGSTOP)
        try:
            meanwhile()
            wait_until(lambda: elections() != before, 60, details=self.logs)
        finally:
            self.processes[port].send_signal(signal.SIGCONT)

    def kill(self, port: int) -> None:
        self.processes[port].kill()
        self.processes[port].wait()


@contextmanager
def coordinators(
    folder: Path, first: Path | None = None, count: int = 3, more: Sequence[str] = (), disks: bool = False
):
    """Run until the end of the block. The first one goes on with a data directory, if there is one.

    With `disks`, each has a small disk of its own.
    """
    three = Coordinators(folder, count, disks)
    if first:
        three.token = (first / "token").read_text().strip()
        three.state_seconds = sum(file.stat().st_size for file in first.glob("log/*.snap")) // 10**6
        first.rename(folder / str(three.ports[0]))
    for port in three.ports:
        three.start(port, *more)
    try:
        seconds = 60 + three.state_seconds
        wait_until(lambda: all(three.listens(port) for port in three.ports), seconds, details=three.logs)
        three.leader()  # they listen before one of them leads
        yield three
    finally:
        for process in [*three.others, *three.processes.values()]:
            process.terminate()
        deadline = time.monotonic() + 60
        for process in [*three.others, *three.processes.values()]:
            process.wait(max(1, deadline - time.monotonic()))
