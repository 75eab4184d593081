"""Starts and stops the servers of other programs on loopback."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TypeVar

START_SECONDS_MAX = 300
T = TypeVar("T")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


@contextmanager
def running(commands: list[list[str]], ask: Callable[[], T | None]) -> Iterator[T]:
    """Starts the commands, and yields the first answer of `ask`. Kills them and their children afterwards."""
    with tempfile.TemporaryFile("w+") as log, ExitStack() as stack:
        processes = []
        for command in commands:
            processes.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))
            stack.callback(kill, processes[-1])
        deadline = time.monotonic() + START_SECONDS_MAX
        answer = None
        while answer is None:
            if time.monotonic() > deadline or any(process.poll() is not None for process in processes):
                log.seek(0)
                raise SystemExit(f"{' '.join(commands[0])} did not start:\n{log.read()}")
            time.sleep(0.2)
            with suppress(OSError):
                answer = ask()
        yield answer


def kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def fetch(url: str, body: bytes | None = None) -> bytes:
    with urllib.request.urlopen(url, body, timeout=10) as response:
        content: bytes = response.read()
        return content


@contextmanager
def mlflow_server() -> Iterator[str]:
    """Yields the address of an MLflow server with SQLite and one process."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-m", "mlflow", "server", "--host=127.0.0.1", f"--port={port}", "--workers=1"]
        command += [f"--backend-store-uri=sqlite:///{folder}/runs.db", f"--artifacts-destination={folder}/files"]
        with running([command], lambda: fetch(f"{url}/health")):
            yield url
