"""Starts coordinators and workers, and talks to them as users do. Fleets with more parts extend `Fleet`."""

import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.paths import BONFIRE
from support.waiting import wait_until

Variables = Mapping[str, str] | None


class Fleet:
    """`data` is the folder of the coordinator. Logs and the files of workers lie beside that folder."""

    # These apply to all processes and commands. With `None`, they are those of the test.
    binary = BONFIRE
    environment: Variables = None
    cwd: Path | None = None
    command_seconds_max: float | None = None

    def __init__(self, data: Path) -> None:
        self.data, self.folder = data, data.parent
        self.processes: dict[int | str, subprocess.Popen[bytes]] = {}
        if (data / "address").exists():
            self.connect()

    def connect(self) -> None:
        self.address = (self.data / "address").read_text().strip()
        self.token = (self.data / "token").read_text().strip()
        self.url = f"http://{self.address}"

    def log_of(self, name: int | str) -> Path:
        return self.folder / f"{name}.log"

    def logs(self) -> str:
        return "\n".join(file.read_text() for file in self.folder.glob("*.log"))

    def spawn(
        self, name: int | str, *words: object, environment: Variables = None, launcher: Sequence[str] = ()
    ) -> subprocess.Popen[bytes]:
        """Starts bonfire in the background. `launcher`: the words before `words`, if not just the binary."""
        command = [*(launcher or [self.binary]), *map(str, words)]
        with self.log_of(name).open("a") as log:
            variables = environment or self.environment
            self.processes[name] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=variables, cwd=self.cwd
            )
        return self.processes[name]

    def start_coordinator(
        self, *flags: object, port: int = 0, verb: str = "coordinator", name: str = "coordinator", **options: Any
    ) -> None:
        """Returns when the coordinator listens. `options` are those of `spawn`."""
        (self.data / "address").unlink(missing_ok=True)  # a killed process leaves it behind
        # A large log takes longer to replay.
        seconds = 180 + sum(file.stat().st_size for file in self.data.glob("log/*")) // 10**6
        process = self.spawn(name, verb, "--data", self.data, "--port", port, *flags, **options)
        wait_until((self.data / "address").exists, seconds, process=process, details=self.log_of(name).read_text)
        self.connect()

    def worker_words(self, folder: Path, coordinator: str, **settings: object) -> list[str]:
        """Writes the configuration of a worker without GPUs, and returns the arguments that start the worker."""
        usual = {"coordinators": [coordinator], "token_file": self.data / "token", "data_dir": folder}
        settings = {**usual, "address": "127.0.0.1", "slots": 1, **settings}
        config = folder.with_suffix(".toml")
        config.write_text("".join(f"{key} = {json.dumps(settings[key], default=os.fspath)}\n" for key in settings))
        return ["worker", "--gpus=none", f"--config={config}"]

    def end(self, name: int | str, kill: bool = False, seconds: float = 120) -> None:
        process = self.processes[name]
        process.kill() if kill else process.terminate()
        process.wait(seconds)
        del self.processes[name]

    def command(self, *words: object) -> list[str]:
        return [self.binary, *map(str, words), "--coordinator", self.address, "--token", self.token]

    def execute(self, command: Sequence[str], environment: Variables = None) -> subprocess.CompletedProcess[str]:
        variables, seconds = environment or self.environment, self.command_seconds_max
        return subprocess.run(command, capture_output=True, text=True, env=variables, cwd=self.cwd, timeout=seconds)

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return self.execute(self.command(*words))

    def run(self, *words: object, **options: Any) -> str:
        """What a command prints. `options` are for the `attempt` of a subclass."""
        done = self.attempt(*words, **options)
        assert done.returncode == 0, f"{words}: {done.stderr}\n{self.logs()[-4000:]}"
        return done.stdout

    def json(self, *words: object, **options: Any) -> Any:
        return json.loads(self.run(*words, "-o", "json", **options))


@contextmanager
def fleet(data: Path, *flags: str, binary: str = BONFIRE) -> Iterator[Fleet]:
    """`bonfire up`, until the end of the block."""
    running = Fleet(data)
    running.log_of(data.name).unlink(missing_ok=True)
    try:
        running.start_coordinator(*flags, verb="up", name=data.name, launcher=[binary])
        yield running
    finally:
        running.end(data.name, seconds=60)
