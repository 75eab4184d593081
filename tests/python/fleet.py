"""A coordinator with a worker, for tests that talk to it as users do."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

BONFIRE = os.environ["BONFIRE_BIN"]


class Fleet:
    """Where it listens, and its token."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.url = "http://" + (data / "address").read_text().strip()
        self.token = (data / "token").read_text().strip()

    def run(self, *arguments: str) -> str:
        """What a command prints."""
        command = [BONFIRE, *arguments, "--coordinator", self.url.removeprefix("http://"), "--token", self.token]
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextmanager
def fleet(data: Path, *arguments: str, binary: str = BONFIRE) -> Iterator[Fleet]:
    """Runs until the end of the block."""
    (data / "address").unlink(missing_ok=True)  # a killed process leaves it behind
    with (data.parent / f"{data.name}.log").open("w") as log:
        command = [binary, "up", "--data", str(data), "--port", "0", *arguments]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        while not (data / "address").exists():
            assert process.poll() is None, (data.parent / f"{data.name}.log").read_text()
            time.sleep(0.05)
        yield Fleet(data)
    finally:
        process.terminate()
        process.wait(60)
