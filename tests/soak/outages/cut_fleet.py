"""A fleet with each process on a machine of its own. The machines are network namespaces on one switch."""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from support.fleet import Fleet
from support.waiting import wait_until

COORDINATORS = ["first", "second", "third"]
WORKERS = ["a", "b", "c", "d", "e"]
ADDRESSES = {name: f"10.77.0.{number}" for number, name in enumerate(["laptop", *COORDINATORS, *WORKERS], 1)}
# A packet for this hardware address leaves its sender, and no machine takes it. So nobody gets an error.
NOBODY = "02:00:00:00:00:01"


def namespace(machine: str) -> str:
    return f"bonfire-{os.getpid()}-{machine}"


def ip(words: str) -> str:
    return subprocess.check_output(["ip", *words.split()], text=True)


class CutFleet(Fleet):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder / COORDINATORS[0])
        self.address = ",".join(f"{ADDRESSES[name]}:7400" for name in COORDINATORS)
        self.token = "ab" * 32

    def start(self) -> None:
        switch = namespace("switch")
        ip(f"netns add {switch}")
        ip(f"-n {switch} link add switch up type bridge")
        for machine, address in ADDRESSES.items():
            own = namespace(machine)
            ip(f"netns add {own}")
            ip(f"link add net0 netns {own} type veth peer name to-{machine} netns {switch}")
            ip(f"-n {switch} link set to-{machine} master switch up")
            ip(f"-n {own} address add {address}/24 dev net0")
            ip(f"-n {own} link set net0 up")
            ip(f"-n {own} link set lo up")
        for name in COORDINATORS:
            self.start_on(name, "coordinator", "--listen", "0.0.0.0", "--insecure", "--join", self.address)
        wait_until(lambda: self.attempt("fleet", "status").returncode == 0, details=self.logs)

    def start_on(self, machine: str, *words: object) -> None:
        launcher = ["ip", "netns", "exec", namespace(machine), self.binary]
        self.spawn(machine, *words, "--data", self.folder / machine, "--token", self.token, launcher=launcher)

    def start_worker(self, name: str, slots: int) -> None:
        flags = ["--name", name, "--slots", slots, "--gpus=none", "--shared", self.folder]
        self.start_on(name, "worker", "--coordinator", self.address, *flags)
        wait_until(lambda: self.states().get(name) == "ready", details=self.logs)

    def states(self) -> dict[str, str]:
        return {one["worker"]: one["state"] for one in self.json("fleet", "status")["workers"]}

    def leader(self) -> str:
        address = next(node["address"] for node in self.json("fleet", "status")["nodes"] if node["role"] == "leader")
        return next(name for name in COORDINATORS if address == f"{ADDRESSES[name]}:7400")

    def command(self, *words: object) -> list[str]:
        return ["ip", "netns", "exec", namespace("laptop"), *super().command(*words)]

    @contextmanager
    def cut(self, machines: Sequence[str], incoming: bool = True, outgoing: bool = True) -> Iterator[None]:
        """Drops the packets of these machines until the end of the block."""
        links = [
            (namespace(sender), ADDRESSES[receiver])
            for sender in ADDRESSES
            for receiver in ADDRESSES
            if sender != receiver and ((outgoing and sender in machines) or (incoming and receiver in machines))
        ]
        for sender, receiver in links:
            ip(f"-n {sender} neighbour replace {receiver} lladdr {NOBODY} nud permanent dev net0")
        yield
        for sender, receiver in links:
            ip(f"-n {sender} neighbour delete {receiver} dev net0")

    def remove(self) -> None:
        for name in list(self.processes):
            self.end(name, kill=True)
        for own in set(map(namespace, [*ADDRESSES, "switch"])) & set(ip("netns list").split()):
            for process in ip(f"netns pids {own}").split():
                with suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)
            ip(f"netns delete {own}")
