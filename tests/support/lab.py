"""A coordinator, and workers with the stand-in for NVIDIA's library. Files play the faults of their machines."""

import json
import os
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.paths import ROOT
from support.waiting import wait_until

STAND_IN = ROOT / "tests/support/stand_in/nvml.c"

# Records where it runs, and fails where a real program would. Its arguments: its path without an ending, and what it
# does otherwise. The files of faults and the tests name a GPU without the machine's part of its UUID.
PROGRAM = """
CUDA_VISIBLE_DEVICES=$(echo "$CUDA_VISIBLE_DEVICES" | sed 's/-of-[^,]*//g')
env > $1.env$RANK
echo "${STAND_IN_FAULTS##*/} $CUDA_VISIBLE_DEVICES" >> $1.starts
check() {
  for fault in unmounted $CUDA_VISIBLE_DEVICES.lost $CUDA_VISIBLE_DEVICES.used; do
    # A file with an id stands for a process of the worker.
    if [ -e "$STAND_IN_FAULTS/$fault" ] && [ ! -s "$STAND_IN_FAULTS/$fault" ]; then echo $fault >&2; exit 1; fi
  done
}
check; eval "$2"; check
"""


class Lab(Fleet):
    def __init__(self, data: Path) -> None:
        super().__init__(data)
        # Part of the UUIDs. Fleets keep off each other's GPUs, so tests that run at once must not have the same ones.
        self.site = uuid.uuid4().hex[:8]

    def fault(self, machine: str, name: str) -> Path:
        """The file of a fault of the stand-in, or `unmounted`."""
        (self.folder / machine).mkdir(exist_ok=True)
        return self.folder / machine / name

    def start(self, machine: str, gpus: int, *flags: str, before: str = "", slots: int = 2, **variables: str) -> None:
        """Starts a worker, and waits until it is listed. `before`: commands for its shell."""
        variables["STAND_IN_MACHINE"] = f"{variables.get('STAND_IN_MACHINE', machine)}-{self.site}"
        variables |= {"LD_LIBRARY_PATH": str(self.folder), "STAND_IN_GPUS": ",".join(["80"] * gpus)}
        variables |= {"STAND_IN_FAULTS": str(self.fault(machine, "")), "BONFIRE_TOKEN": self.token}
        inherited = {name: value for name, value in os.environ.items() if name != "CUDA_VISIBLE_DEVICES"}
        words = ["worker", f"--name={machine}", f"--slots={slots}", f"--data={self.folder}/{machine}-data"]
        words += [f"--coordinator={self.address}", *flags]
        launcher = ["sh", "-c", f'{before}\nexec "$@"', "sh", self.binary]
        process = self.spawn(machine, *words, environment=inherited | variables, launcher=launcher)
        wait_until(lambda: self.worker(machine), process=process, details=self.log_of(machine).read_text)

    def worker(self, machine: str) -> dict[str, Any]:
        """Empty if it is not listed."""
        listed = self.json("fleet", "list")
        return next((worker for worker in listed if worker["worker"] == machine), {})

    def set_aside(self, machine: str) -> dict[str | None, tuple[str, str]]:
        """The state and the reason, by the GPU."""
        holds = self.worker(machine).get("set_aside", [])
        return {hold.get("device"): (hold["state"], hold["reason"]) for hold in holds}

    def wait_for(self, machine: str, states: dict[str | None, str]) -> dict[str | None, tuple[str, str]]:
        """Waits until exactly this is set aside."""
        holds: dict[str | None, tuple[str, str]] = {}

        def has_states() -> bool:
            nonlocal holds
            holds = self.set_aside(machine)
            return {device: state for device, (state, _) in holds.items()} == states

        wait_until(has_states, 120, process=self.processes[machine], details=lambda: holds)
        return holds

    def submit(self, name: str, work: str = "", resources: dict[str, Any] | None = None, **more: Any) -> None:
        """A job with one attempt, by default on one GPU."""
        spec = {"kind": "sweep", "version": 1, "name": name, "retry": {"attempts": 1}}
        spec |= {"command": ["sh", "job.sh", str(self.folder / name), work], "files": ["job.sh"]}
        spec |= {"resources": {"gpu": 1} if resources is None else resources, "secrets": ["STAND_IN_FAULTS"], **more}
        (self.folder / f"{name}.yaml").write_text(json.dumps(spec))
        self.run("sweep", "submit", str(self.folder / f"{name}.yaml"))

    def sweep(self, name: str) -> dict[str, Any]:
        return self.json("sweep", "show", name)

    def starts(self, name: str) -> list[str]:
        """The machine and the GPUs of each start of a job."""
        path = self.folder / f"{name}.starts"
        return path.read_text().splitlines() if path.exists() else []

    def complete(self, name: str) -> list[str]:
        """Waits until a job has completed, and returns its starts."""
        wait_until(lambda: self.sweep(name)["state"] != "running", details=lambda: self.sweep(name))
        assert self.sweep(name)["state"] == "completed", (self.sweep(name), self.starts(name))
        return self.starts(name)

    def variables(self, name: str, rank: str = "") -> dict[str, str]:
        lines = (self.folder / f"{name}.env{rank}").read_text().splitlines()
        return dict(line.partition("=")[::2] for line in lines)


def build_stand_in(folder: Path) -> None:
    subprocess.run(["cc", "-std=gnu2x", "-shared", "-fPIC", STAND_IN, "-o", folder / "libnvidia-ml.so.1"], check=True)


@contextmanager
def open_lab(folder: Path) -> Iterator[Lab]:
    build_stand_in(folder)
    (folder / "job.sh").write_text(PROGRAM)
    lab = Lab(folder / "fleet")
    try:
        lab.start_coordinator(name="fleet")
        yield lab
    finally:
        for name in reversed(list(lab.processes)):
            lab.end(name)
