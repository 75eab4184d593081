"""Puts runs and trials into a fleet."""

import json
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.waiting import wait_until


class Project(Fleet):
    """A user's folder, from which commands go to a running fleet."""

    command_seconds_max = 120

    def __init__(self, data: Path, folder: Path) -> None:
        super().__init__(data)
        self.cwd = self.path = folder

    def command(self, *words: object) -> list[str]:
        return [self.binary, "--coordinator", self.address, "--token", self.token, *map(str, words)]

    def user(self, name: str, role: str) -> "Project":
        other = Project(self.data, self.path)
        create = [self.binary, "token", "create", name, "--role", role, "--data", self.data]
        other.token = subprocess.check_output(create, text=True).strip()
        return other

    def write(self, name: str, text: str) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def spec(self, **keys: object) -> str:
        self.write("tune.yaml", json.dumps({"kind": "sweep", "version": 1, "name": "tune", **keys}))
        return "tune.yaml"

    def sweep(self, *arguments: str, **keys: object) -> Any:
        """The trials of a spec that runs train.py."""
        return self.json("run", self.spec(command=[sys.executable, "train.py", *arguments], **keys))["trials"]

    def model(self, **keys: object) -> str:
        """The spec of a small built-in model."""
        self.write("rows.csv", "x,y\n" + "".join(f"{row % 17},{row % 17 > 8}\n" for row in range(200)))
        data = {"dataset": "./rows.csv", "label": "y"}
        usual = {"data": data, "task": "classification", "model": {"kind": "mlp"}, "train": {"epochs": 2}}
        return self.spec(**usual | keys)

    def wait_for(self, trial: str) -> None:
        wait_until(lambda: self.json("trial", "show", trial)["state"] == "completed", 60)

    def job(self, *arguments: str) -> str:
        return self.sweep(*arguments, files=["train.py"])[0]["trial"]

    def refusal(self, *words: object) -> str:
        done = self.attempt(*words)
        assert done.returncode == 2, done
        return done.stderr


def grid(**values: list[Any]) -> dict[str, Any]:
    parameters = {name: {"values": choices} for name, choices in values.items()}
    return {"objective": {"metric": "loss", "goal": "minimize"}, "sampler": {"kind": "grid"}, "parameters": parameters}


def call(server: Fleet, path: str, body: object, method: str = "POST") -> Any:
    headers = {"Authorization": f"Bearer {server.token}", "Content-Type": "application/json"}
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return json.load(urllib.request.urlopen(urllib.request.Request(server.url + path, data, headers, method=method)))


def post(server: Fleet, path: str, /, **body: object) -> Any:
    return call(server, f"/api/2.0/mlflow/{path}", body)


def new_experiment(server: Fleet, name: str) -> str:
    return post(server, "experiments/create", name=name)["experiment_id"]


def log_run(
    server: Fleet, experiment: str, name: str, metrics: Any = None, params: Any = None, tags: Any = None
) -> str:
    """Logs a finished run with a list of values for each metric, and returns its ID."""

    def pairs(values: Any) -> list[dict[str, str]]:
        return [{"key": key, "value": str(value)} for key, value in (values or {}).items()]

    run = post(server, "runs/create", experiment_id=experiment, run_name=name, tags=pairs(tags))["run"]["info"][
        "run_id"
    ]
    points = [
        {"key": key, "value": value, "step": step, "timestamp": 1000 * step}
        for key, values in (metrics or {}).items()
        for step, value in enumerate(values)
    ]
    for start in range(0, max(len(points), 1), 900):
        post(server, "runs/log-batch", run_id=run, metrics=points[start : start + 900], params=pairs(params))
    post(server, "runs/update", run_id=run, status="FINISHED", end_time=int(time.time() * 1000))
    return run


def run_names(page: Any) -> Any:
    return page.get_by_role("table", name="Runs", exact=True).locator("td.name a")
