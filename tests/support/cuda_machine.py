"""A machine with emulated NVIDIA GPUs: runs the real binary against the stand-ins, and reads which calls they got."""

import json
import os
import re
import subprocess
import sysconfig
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from support.emulator import build_stand_ins
from support.paths import BONFIRE, ROOT
from support.ptx import Launch
from support.tiny_networks import (
    CLASSES,
    DECODERS,
    write_bert,
    write_language_task,
    write_pictures,
    write_resnet,
    write_task,
)
from support.waiting import wait_until

DATA = ROOT / "configs" / "data"
MODELS = ["linear", "mlp", "cnn", "transformer"]
FAMILIES = ["resnet", "bert"]
# The name, the family and the settings of each network of full size.
NETWORKS = [
    ("ResNet-50", "resnet", ["data.batch=32"]),
    ("BERT-base", "bert", ["data.batch=32", "data.text.context=128"]),
]


def has_toolkit() -> bool:
    """Whether this machine has a CUDA toolkit of its own, which a test cannot hide from a worker."""
    return any(Path("/usr/local").glob("cuda*")) or Path("/opt/cuda").exists() or Path("/usr/include/cuda.h").exists()


def write_spec(folder: Path, kind: str) -> Path:
    """A spec for one trial of a built-in model with its default sizes, on a GPU. An epoch has 12 steps.

    For one of FAMILIES, all of a tiny network is trained. DECODERS get adapters, but llama is the built-in model.
    """
    data: dict[str, Any] = {"label": "label", "split": {"train": 0.4, "valid": 0.05, "test": 0.55}}
    task = "classification"
    if kind in ("transformer", "llama"):
        (folder / "text.txt").write_bytes(
            (DATA / "moby_dick.txt").read_bytes()[:3_700].decode(errors="ignore").encode()
        )
        data, task = {"dataset": "./text.txt", "text": {"column": "text", "context": 32}, "batch": 8}, "language_model"
    elif kind == "cnn":
        data |= {"dataset": str(DATA / "digits-images.parquet"), "image": {"column": "image", "shape": [1, 8, 8]}}
    else:
        data["dataset"] = str(DATA / "digits.parquet")
    spec = {"kind": "sweep", "version": 1, "name": kind, "data": data, "task": task, "model": {"kind": kind}}
    if kind in FAMILIES:
        spec = write_task(folder, kind)
    elif kind in DECODERS and kind != "llama":
        spec = write_language_task(folder, kind)
    spec |= {"train": {"epochs": 1}, "resources": {"gpu": 1}, "retry": {"attempts": 1}}
    path = folder / f"{kind}.yaml"
    path.write_text(json.dumps(spec))
    return path


def write_networks(folder: Path) -> None:
    """With rows for three steps. The specs use them in place of the tiny networks."""
    write_resnet(folder / "resnet", bottleneck=True, full_size=True)
    write_pictures(folder / "pictures", 120)
    write_bert(folder / "bert", full_size=True)
    texts = [f"{row} {'the sky ' * 64},{CLASSES[row % 3]}" for row in range(120)]
    (folder / "texts.csv").write_text("\n".join(["text,label", *texts]))


@dataclass
class Calls:
    """What a process has asked of the driver. Each call is its name, followed by its values."""

    pid: int
    calls: list[list[str]]

    def values(self, name: str) -> list[str]:
        """The first value of each call with this name."""
        return [call[1] for call in self.calls if call[0] == name]

    def passes(self) -> list["Calls"]:
        """Splits the calls at each training batch, whose input and targets have a stream of their own."""
        streams = {call[2] for call in self.calls if call[0] == "launch"}
        passes: list[Calls] = []
        if not streams:
            return passes
        copies = 0
        for call in self.calls:
            if call[0] == "upload" and call[2] not in streams:
                copies += 1
                if copies % 2 == 1:
                    passes.append(Calls(self.pid, []))
            if passes:
                passes[-1].calls.append(call)
        return passes


class Machine:
    """`gpus` is the value of STAND_IN_GPUS. `folder` gets the data directory and the records of the stand-ins."""

    def __init__(self, folder: Path, gpus: str, **variables: str) -> None:
        self.folder = folder
        self.records = folder / "records"
        self.records.mkdir(exist_ok=True)
        self.binary = BONFIRE
        # Nothing of this machine's own GPUs or toolkits is inherited.
        self.variables = {
            "PATH": f"{sysconfig.get_path('scripts')}:/usr/bin:/bin",
            "LD_LIBRARY_PATH": str(build_stand_ins()),
            "CUDA_PATH": str(build_stand_ins() / "toolkit"),
            "XDG_DATA_HOME": str(folder / "share"),
            "VK_ICD_FILENAMES": "none",
            "STAND_IN_GPUS": gpus,
            "STAND_IN_FOLDER": str(self.records),
            **variables,
        }

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        command = [self.binary, *map(str, arguments)]
        done = subprocess.run(
            command, cwd=self.folder, env=self.variables, capture_output=True, text=True, timeout=3600
        )
        assert not self.faults(), self.faults()
        return done

    def faults(self) -> str:
        """What the emulator has refused, such as an access outside a tensor, or a race."""
        return "".join(path.read_text() for path in self.records.glob("*.faults"))

    def shared_kernels(self) -> Path:
        """The cache of all tests. Only the kernels from the stand-in's toolkit tell the emulator their tensors."""
        name = "with-tensors" if "CUDA_PATH" in self.variables else "plain"
        folder = Path(os.environ["BONFIRE_TEST_KERNELS"], name)
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def share_kernels(self) -> None:
        """Gives the worker the kernels that other tests have compiled."""
        own = self.folder / "bonfire-data/workers/0/kernels/nvrtc-12.8"
        own.parent.mkdir(parents=True)
        own.symlink_to(self.shared_kernels())

    @contextmanager
    def fleet(self) -> Iterator[None]:
        """A coordinator and a worker that outlive their trials. Their log is the file `log`."""
        with (self.folder / "log").open("w") as log:
            command = [str(self.binary), "up", "--port", "0"]
            process = subprocess.Popen(command, cwd=self.folder, env=self.variables, stdout=log, stderr=log)
        try:
            wait_until((self.folder / "bonfire-data/address").exists, 600)
            wait_until(lambda: json.loads(self.output("fleet", "list", "-o", "json")), 600)
            yield
        finally:
            process.terminate()
            process.wait(60)

    def last_trial(self) -> Any:
        return json.loads(self.output("trial", "show", "last", "-o", "json"))

    def output(self, *arguments: str | Path) -> str:
        """What a command prints, which must succeed."""
        done = self.run(*arguments)
        if done.returncode != 0:
            raise RuntimeError(done.stdout + done.stderr + self.run("trial", "logs", "last").stdout)
        return done.stdout

    def train(self, kind: str, *settings: str) -> list[Calls]:
        """Runs a trial. Returns the calls of the processes that trained."""
        self.take_calls()
        self.output("run", write_spec(self.folder, kind), "--quiet", *(f"--set={setting}" for setting in settings))
        return [process for process in self.take_calls() if process.passes()]

    def launches(self, process: Calls, number: int) -> list[Launch]:
        """Those of one of the passes."""
        wanted = {id(call) for call in process.passes()[number].calls}
        memory, launches = {}, []
        for call in process.calls:
            if call[0] == "upload":
                memory[f"*{call[3]}"] = bytes.fromhex(call[4].strip("-"))
            elif call[0] == "launch" and id(call) in wanted:
                kernel, grid, threads = call[1].split("/")
                parameters = tuple(None if value[0] == "*" else bytes.fromhex(value) for value in call[3:])
                metadata = memory.get([value for value in call[3:] if value[0] == "*"][-1], b"")
                sizes = tuple(map(int, grid.split("x")))
                launches.append(Launch(self.records / f"{kernel}.ptx", sizes, int(threads), parameters, metadata))
        return launches

    def take_calls(self) -> list[Calls]:
        """The calls of each process since this was last called, the oldest process first."""
        processes = []
        for path in sorted(self.records.glob("*.calls"), key=lambda path: path.stat().st_mtime):
            processes.append(Calls(int(path.stem), [line.split() for line in path.read_text().splitlines()]))
            path.unlink()
        return processes


class CountingMachine(Machine):
    """For tests that only count calls. No kernel runs, and all results are zeros. NVRTC is found through `python3`."""

    def __init__(self, folder: Path, gpus: str, **variables: str) -> None:
        super().__init__(folder, gpus, STAND_IN_BLOCKS="none")
        del self.variables["CUDA_PATH"]
        self.variables |= variables


def arithmetic(machine: Machine, passes: list[Calls]) -> list[list[Any]]:
    """For each pass, the grid and the floating-point arithmetic of each kernel that has any.

    The kernels themselves may differ: whether burn overwrites an input or writes to new memory depends on timing.
    """

    @cache
    def describe(launch: str) -> Any:
        kernel, grid = launch.split("/", 1)
        ptx = (machine.records / f"{kernel}.ptx").read_text()
        instructions = Counter(re.findall(r"^\s+((?!ld|st|mov|se)\w+\S*\.f32\S*)\s", ptx, re.MULTILINE))
        return instructions and (grid, instructions)

    return [list(filter(None, map(describe, one.values("launch")))) for one in passes]
