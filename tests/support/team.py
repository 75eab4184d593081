"""A fleet with several people, each with a token and a folder."""

import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support.fleet import Fleet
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
