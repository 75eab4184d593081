"""A coordinator with a worker, for tests that talk to it as users do."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from waiting import wait_until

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
    log = data.parent / f"{data.name}.log"
    with log.open("w") as output:
        command = [binary, "up", "--data", str(data), "--port", "0", *arguments]
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        wait_until((data / "address").exists, process=process, details=log.read_text)
        yield Fleet(data)
    finally:
        process.terminate()
        process.wait(60)
