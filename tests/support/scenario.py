"""What the tests of Slurm and of Kubernetes have in common: a coordinator with pools, and a sweep that is disturbed."""

import json
import os
import re
import socket
import subprocess
import time
from datetime import datetime
from itertools import pairwise

from support.paths import BONFIRE, ROOT
from support.waiting import wait_until

CONFIGS = ROOT / "configs"
TRIALS = 6
YIELDED = {"saved and yielded its slot", "yielded its slot and saved nothing new"}


def output(*command, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def write_spec(folder, text):
    (folder / "project").mkdir(exist_ok=True)
    spec = folder / "project" / "spec.yaml"
    spec.write_text(f"kind: sweep\nversion: 1\nname: test\n{text}\n")
    return spec


class Commands:
    """For a class with `folder`, `run` and `log`."""

    def json(self, *arguments):
        return json.loads(self.run(*arguments, "-o", "json"))

    def submit(self, text):
        return self.run("sweep", "submit", write_spec(self.folder, text)).strip()

    def logged_at(self, text):
        lines = self.log().splitlines()
        return datetime.fromisoformat(next(line for line in lines if text in line).split()[0])

    def jobs(self):
        return [job for pool in self.json("fleet", "status")["pools"] for job in pool["jobs"]]

    def busy_workers(self):
        return [worker for worker in self.json("fleet", "list") if worker["running"] and worker["state"] == "ready"]

    def wait_for_reason(self, text):
        """Until both the sweep and the list of workers show it."""
        wait_until(lambda: text in (self.json("sweep", "show", "last")["reason"] or ""), 120)
        assert text in self.run("fleet", "list")

    def completed(self):
        wait_until(lambda: self.json("sweep", "show", "last")["state"] != "running", 900)
        sweep = self.json("sweep", "show", "last")
        assert {trial["state"] for trial in sweep["trials"]} == {"completed"}, sweep
        return sweep


class Coordinator(Commands):
    """Runs until the end of a `with` block."""

    def __init__(self, folder, config, environment=None):
        self.folder, self.data, self.environment = folder, folder / "data", environment
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        (folder / "coordinator.toml").write_text(config)

    def __enter__(self):
        command = [BONFIRE, "coordinator", "--config", "coordinator.toml", "--data", self.data]
        (self.data / "address").unlink(missing_ok=True)
        with (self.folder / "coordinator.log").open("a") as log:
            self.process = subprocess.Popen(
                [*command, "--listen", f"127.0.0.1:{self.port}"],
                cwd=self.folder,
                env=self.environment,
                stdout=log,
                stderr=log,
            )
        wait_until(lambda: (self.data / "address").exists() or self.process.poll() is not None, 120)
        assert self.process.poll() is None, (self.folder / "coordinator.log").read_text()
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait(60)

    def kill_and_start(self):
        self.process.kill()
        self.process.wait()
        self.__enter__()

    def run(self, *arguments):
        return output(BONFIRE, *arguments, "--data", self.data)

    def log(self):
        return (self.folder / "coordinator.log").read_text()

    def files_of_pools(self):
        return list((self.data / "pools").iterdir())


def training(epochs):
    """Only the order to save writes a checkpoint before the end, and no attempt may be lost or fail."""
    return f"""
data: {{ dataset: {CONFIGS / "data/digits.csv"}, label: label, batch: 16 }}
task: classification
model: {{ kind: mlp, hidden: [512, 512], dropout: 0.1 }}
train: {{ epochs: {epochs} }}
checkpoint: {{ every: {epochs} epochs }}
retry: {{ attempts: 1, lost: 0 }}
search:
  objective: {{ metric: valid.loss, goal: minimize }}
  sampler: {{ kind: sobol, seed: 1 }}
  limit: {{ trials: {TRIALS} }}
  parameters: {{ optimizer.lr: {{ min: 1e-5, max: 1e-4 }} }}"""


def weights(run, folder):
    """`run` runs a command of bonfire on the fleet."""
    sweep = json.loads(run("sweep", "show", "last", "-o", "json"))["sweep"]
    files = [folder / f"{sweep}-{number}.safetensors" for number in range(TRIALS)]
    for number, file in enumerate(files):
        run("checkpoint", "export", f"{sweep}/{number}", file)
    return [file.read_bytes() for file in files]


def undisturbed(folder, seconds):
    """A spec that takes at least about this long on this machine, however busy it is, and its weights."""

    def run(epochs):
        began = os.times().children_user
        output(BONFIRE, "run", write_spec(folder, training(epochs)), "--data", folder / "calm")
        return os.times().children_user - began

    short, longer = run(1), run(9)
    cores = min(len(os.sched_getaffinity(0)), 8)
    epochs = int(seconds * cores / max((longer - short) / 8, 0.05))
    run(epochs)
    return training(epochs), weights(lambda *words: output(BONFIRE, *words, "--data", folder / "calm"), folder)


def disturbed_sweep(coordinator, cluster, spec, expected, ends=YIELDED):
    """`cluster.jobs()` has the names of all jobs, each with its place or None. `cluster.cancel(NAME)` ends one."""
    wait_until(lambda: all(p["state"] == "ready" for p in coordinator.json("fleet", "status")["pools"]), 120)
    assert cluster.jobs() == {} and coordinator.json("fleet", "list") == []
    sweep = coordinator.submit(spec)
    began = time.monotonic()
    wait_until(cluster.jobs, 120)
    listed = time.monotonic() - began
    asked = coordinator.logged_at("asking for a worker") - coordinator.logged_at("a sweep started")
    print(f"a job is asked for after {asked.total_seconds():.1f} s, and listed after {listed:.1f} s")

    wait_until(lambda: len(coordinator.busy_workers()) == 4, 120)
    first = cluster.jobs()
    assert len(first) == 4 and len(set(first.values())) == 4, first
    workers = [line for line in output("ps", "-eww", "-o", "args").splitlines() if "cluster-job=" in line]
    assert len(workers) >= 4 and not any(re.search("[0-9a-f]{64}", line) for line in workers)

    coordinator.kill_and_start()
    wait_until(lambda: [job["state"] for job in coordinator.jobs()] == ["working"] * 4, 120)
    assert cluster.jobs() == first

    cancelled = coordinator.busy_workers()[0]["worker"]
    cluster.cancel(f"bonfire-{cancelled}")
    coordinator.completed()
    attempts = [coordinator.json("trial", "why", f"{sweep}/{number}")["attempts"] for number in range(TRIALS)]
    handed_over = [(before, after) for each in attempts for before, after in pairwise(each)]
    assert {before["end"] for before, _ in handed_over} <= ends, attempts
    saved_on = {before["worker"] for before, after in handed_over if after["from_step"] > before["from_step"]}
    print(f"{len(handed_over)} trials were handed over, by {len(saved_on)} workers")
    assert cancelled in saved_on, attempts
    assert saved_on - {cancelled}, f"no job has reached its time limit: {attempts}"
    assert weights(coordinator.run, coordinator.folder) == expected

    wait_until(lambda: not cluster.jobs() and not coordinator.jobs(), 120)
    assert "job:" not in coordinator.run("token", "list")
    assert coordinator.files_of_pools() == []
