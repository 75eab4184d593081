"""Runs scripts with the real PyTorch on a fleet."""

import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import needs
from support.fleet import Fleet
from support.paths import BONFIRE
from support.waiting import wait_until

HERE = Path(__file__).parent


@pytest.fixture(autouse=True)
def torch_on_path(monkeypatch):
    monkeypatch.setenv("PATH", str(needs.torch_python().parent), prepend=os.pathsep)


@contextmanager
def background(*arguments):
    with subprocess.Popen([BONFIRE, *arguments]) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def coordinator(data):
    with background("coordinator", "--port", "0", "--data", data) as process:
        wait_until((data / "address").exists, process=process)
        yield Fleet(data)


def worker(running, folder):
    access = ["--coordinator", running.url.removeprefix("http://"), "--token-file", running.data / "token"]
    return background("worker", "--slots", "1", "--name", folder.name, "--data", folder, *access)


def document(running, *arguments):
    return json.loads(running.run(*arguments, "-o", "json"))


def wait_for(running, trial, condition):
    """Waits until the condition holds for the state and the log of the trial, and gives the log."""

    def holds():
        state, log = document(running, "trial", "show", trial)["state"], running.run("trial", "logs", trial)
        if condition(state, log):
            return [log]  # the log may be empty
        assert state not in ("completed", "failed"), log

    return wait_until(holds, 1800)[0]
