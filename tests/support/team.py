"""A fleet with several people, each with a token and a folder."""

import json
import os
import shutil
import subprocess
import tempfile
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

from support.fleet import Fleet
from support.lab import build_stand_in
from support.waiting import wait_until


class Team(Fleet):
    def add(self, name, role, *flags):
        made = self.execute([self.binary, "token", "create", name, "--role", role, "--data", self.data, *flags])
        (self.folder / f"{name}.token").write_text(made.stdout)
        (self.folder / "home" / name).mkdir(parents=True)

    def start_worker(self, name, launcher=(), **settings):
        usual = {"name": name, "slots": 3, "shared": [self.folder / "home"]}
        words = self.worker_words(self.folder / name, self.address, **usual | settings)
        process = self.spawn(name, *words, launcher=[*launcher, self.binary])
        wait_until(lambda: name in self.run("fleet", "list"), process=process, details=self.logs)

    def start_gpu_worker(self, name, loads):
        """A worker with a GPU of the stand-in for each load."""
        if not (self.folder / "libnvidia-ml.so.1").exists():
            build_stand_in(self.folder)
        (self.folder / f"{name}-faults").mkdir()
        for number, load in enumerate(loads):
            self.set_load(name, number, load)
        variables = {"LD_LIBRARY_PATH": str(self.folder), "STAND_IN_GPUS": ",".join(["80"] * len(loads))}
        variables |= {"STAND_IN_FAULTS": str(self.folder / f"{name}-faults"), "PATH": os.environ["PATH"]}
        variables["STAND_IN_MACHINE"] = f"{name}-{os.getpid()}"  # other tests have other GPUs
        words = self.worker_words(self.folder / name, self.address, name=name)
        words.remove("--gpus=none")
        process = self.spawn(name, *words, f"--labels=name={name}", environment=variables)
        wait_until(lambda: name in self.run("fleet", "list"), process=process, details=self.logs)

    def set_load(self, worker, gpu, percent):
        (self.folder / f"{worker}-faults/GPU-{gpu}a.load").write_text(str(percent))

    def request(self, who, path, body=None):
        """The status and the text of the response. With a body, the method is POST."""
        token = (self.folder / f"{who}.token").read_text().strip() if who else self.token
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        try:
            response = urllib.request.urlopen(urllib.request.Request(self.url + path, data, headers))
        except urllib.error.HTTPError as error:
            response = error
        return response.status, response.read().decode()

    def start(self, who, *words, env=None, **options):
        token = (self.folder / f"{who}.token").read_text().strip()
        env = {"PATH": "/usr/bin:/bin", "BONFIRE_COORDINATOR": self.address, "BONFIRE_TOKEN": token} | (env or {})
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen([self.binary, *map(str, words)], env=env, cwd=self.home(who), **pipes | options)
        self.processes[process.pid] = process
        return process

    def home(self, who):
        return self.folder / "home" / who

    def by(self, who, *words, code=0, **options):
        """All that a command prints. With `code=None`, it must fail."""
        process = self.start(who, *words, stdin=subprocess.DEVNULL, **options)
        text = b"".join(process.communicate()).decode()
        assert process.returncode != 0 if code is None else process.returncode == code, text
        return text

    def submit(self, who, script, *flags):
        """Returns the name of a job that has printed `ready`."""
        sweep = self.by(who, "sweep", "submit", *flags, "--", "sh", "-c", script).split()[0]
        wait_until(lambda: "ready\n" in self.attempt("trial", "logs", f"{sweep}/0").stdout, 60, details=self.logs)
        return sweep


@contextmanager
def team(config=""):
    # Other accounts cannot pass through the folders of pytest.
    fleet = Team(Path(tempfile.mkdtemp(dir="/tmp"), "data"))
    os.chmod(fleet.folder, 0o711)
    (fleet.folder / "fleet.toml").write_text(config)
    try:
        fleet.start_coordinator("--config", fleet.folder / "fleet.toml")
        yield fleet
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name, kill=True)
        shutil.rmtree(fleet.folder, ignore_errors=True)
