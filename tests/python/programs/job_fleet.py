"""A fleet that runs shell scripts as jobs, and fetches what they have written."""

import json
import os
import re
import socket
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support.fleet import Fleet
from support.waiting import wait_until

KEY = "made-up-3f9a1c7e5b"


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class JobFleet(Fleet):
    environment = os.environ | {"API_KEY": KEY}

    def coordinator(self, launcher=(), **limits):
        """Starts the coordinator, or starts it again on the same port."""
        port = 0
        if "coordinator" in self.processes:
            self.end("coordinator")
            port = self.address.split(":")[1]
        config = self.folder / "coordinator.toml"
        config.write_text("".join(f"limits.{key} = {value}\n" for key, value in limits.items()))
        self.start_coordinator("--config", config, port=port, launcher=launcher)

    def worker(self, name="w1", *flags, launcher=(), slots=1):
        words = self.worker_words(self.folder / name, self.address, name=name, slots=slots)
        process = self.spawn(name, *words, *flags, launcher=launcher)
        self.until(lambda: any(one["worker"] == name for one in self.json("fleet", "status")["workers"]))
        return process

    def spec(self, script, **settings):
        """`$MARKS` is a folder that the script shares with the test."""
        (self.cwd / "train.sh").write_text(f"set -e\n{script}\n")
        usual = {"name": "job", "command": ["sh", "train.sh"], "env": {"MARKS": str(self.folder)}}
        (self.cwd / "job.yaml").write_text(json.dumps({"kind": "sweep", "version": 1, **usual, **settings}))
        return "job.yaml"

    def job(self, script, **settings):
        """Runs a job to its end, and returns what the user reads."""
        done = self.attempt("run", self.spec(script, **settings))
        assert done.returncode == 0, done.stdout + done.stderr + self.logs()
        return done.stdout + done.stderr

    def submit(self, script, **settings):
        return self.json("sweep", "submit", self.spec(script, **settings))["sweep"]

    def until(self, condition):
        wait_until(condition, 60, details=self.logs)

    def reaches(self, mark):
        self.until((self.folder / mark).exists)

    def trial(self, name="last/0"):
        return self.json("trial", "show", name)

    def names(self, trial="last/0"):
        return {artifact["name"] for artifact in self.trial(trial).get("artifacts", [])}

    def fetch(self, trial="last/0"):
        with tempfile.TemporaryDirectory() as folder:
            self.run("trial", "artifact", "get", trial, ".", f"{folder}/got")
            return files_in(Path(folder, "got"))

    def warnings(self):
        return {one["topic"]: one["text"] for one in self.json("sweep", "show", "last").get("warnings", [])}


def named_path(text):
    """The file that a note says is left on this machine."""
    found = re.search(rf"left in {re.escape(socket.gethostname())}:(\S+): (\S+)", text)
    assert found, text
    return Path(*found.groups())


@contextmanager
def job_fleet(folder):
    fleet = JobFleet(folder / "fleet")
    fleet.cwd = folder / "project"
    fleet.cwd.mkdir()
    try:
        yield fleet
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name, kill=True)
