"""Opens the fleets that released versions have stored, and reads all that a user can see of them.

tests/released/record.py calls these functions with a released binary, and the tests call them with today's.
"""

import csv
import errno
import hashlib
import json
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.ports import free_ports
from support.waiting import wait_until

# A group's log has the addresses of its members, so they cannot be chosen anew. support/ports.py never gives these out.
MEMBERS = {"first": 30600, "second": 30602, "third": 30604}
# Sweeps that train for too long to wait for their end, and sweeps that end soon.
LONG_SWEEPS = {"killed", "long", "paused"}
SHORT_SWEEPS = {"script", "folders", "follower", "halted", "cut", "queued", "climbing", "evolving"}
# What the registered models predict, if not the flowers.
ROWS = {"photos": "photos", "sales": "sales.csv"}
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Documents = dict[str, Any]


@contextmanager
def ports_of_members() -> Iterator[None]:
    """Waits until no other process of the tests uses the ports of MEMBERS."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as claim:

        def is_claimed() -> bool:
            try:
                claim.bind("\0bonfire-test-ports-released")
            except OSError as error:
                assert error.errno == errno.EADDRINUSE
                return False
            return True

        wait_until(is_claimed, 600)
        yield


class StoredFleet(Fleet):
    """Coordinators on the data directories in `folder`, which `ports` names. Commands run in `folder/inputs`."""

    command_seconds_max = 300

    def __init__(self, folder: Path, ports: dict[str, int], is_group: bool, binary: str) -> None:
        super().__init__(folder / next(iter(ports)))
        self.ports = ports
        self.binary = binary
        self.cwd = folder / "inputs"
        self.address = ",".join(f"127.0.0.1:{port}" for port in ports.values())
        self.url = "http://" + self.address.split(",")[0]
        self.join = ["--join", self.address] if is_group else []

    def start_member(self, name: str, *flags: object) -> None:
        self.spawn(name, "coordinator", "--data", self.folder / name, "--port", self.ports[name], *self.join, *flags)

    def start(self, *flags: object) -> None:
        self.token = (self.data / "token").read_text().strip()
        for name in self.ports:
            self.start_member(name, *flags)
        wait_until(self.is_ready, 120, details=self.logs)

    def is_ready(self) -> bool:
        assert all(self.processes[name].poll() is None for name in self.ports), self.logs()
        try:
            status = self.get("/v1/fleet")
        except OSError:
            return False
        return isinstance(status, dict) and all(node["role"] != "away" for node in status["nodes"])

    def stop(self) -> None:
        for name in reversed(list(self.processes)):
            self.end(name)

    def fetch(self, path: str, body: object = None, token: str = "") -> bytes | int:
        """The body of the response, or the status of a refusal."""
        content = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {token or self.token}", "Content-Type": "application/json"}
        try:
            with DIRECT.open(urllib.request.Request(self.url + path, content, headers), timeout=120) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            return error.code

    def get(self, path: str, body: object = None, token: str = "") -> Any:
        response = self.fetch(path, body, token)
        return response if isinstance(response, int) else json.loads(response)


@contextmanager
def opened(folder: Path, way: str, binary: str) -> Iterator[StoredFleet]:
    """`way` is `data` for a single coordinator, `group`, `backup`, or a member that goes on without the others."""
    if way == "group":
        with ports_of_members():
            yield from running(StoredFleet(folder, MEMBERS, True, binary))
        return

    fleet = StoredFleet(folder, {way: free_ports(1)[0]}, way != "data", binary)
    if way == "backup":
        done = fleet.execute([binary, "coordinator", "restore", "../fleet.backup", "--data", str(fleet.data)])
        assert done.returncode == 0, done.stderr
    yield from running(fleet, *(["--anew"] if way in MEMBERS else []))


def running(fleet: StoredFleet, *flags: str) -> Iterator[StoredFleet]:
    try:
        # The state stands still while the coordinators wait for the workers that they had.
        fleet.start("--worker-timeout=1h", *flags)
        yield fleet
    finally:
        fleet.stop()


def stored(fleet: StoredFleet) -> Documents:
    """The documents of all that the fleet has, by their paths or commands, and the hashes of its files."""
    found: Documents = {}

    def read(path: str) -> Any:
        found[path] = fleet.get(path)
        return found[path]

    def ask(*words: str) -> Any:
        found[" ".join(words)] = fleet.json(*words)
        return found[" ".join(words)]

    blobs = set()
    for sweep in read("/v1/sweeps"):
        for part in "/spec", "/metrics", "/mlflow":
            read(f"/v1/sweeps/{sweep['sweep']}{part}")
        for listed in read(f"/v1/sweeps/{sweep['sweep']}")["trials"]:
            trial = read(f"/v1/trials/{listed['trial']}")
            read(f"/v1/trials/{listed['trial']}/metrics")
            read(f"/v1/trials/{listed['trial']}/logs")
            blobs.update(artifact["digest"] for artifact in trial["artifacts"])
            for checkpoint in trial["checkpoints"]:
                blobs.update([checkpoint["manifest"], *checkpoint["chunks"]])

    for dataset in read("/v1/datasets"):
        read(f"/v1/sources/{dataset['name']}")
        for version in dataset["versions"]:
            manifest = read(f"/v1/datasets/{dataset['name']}@{version}/manifest")
            blobs.update(file["blob"]["digest"] for file in manifest["files"])

    for digest in sorted(blobs - {None}):  # the model `noop` has checkpoints without files
        content = fleet.fetch(f"/v1/blobs/{digest}")
        found[f"/v1/blobs/{digest}"] = content if isinstance(content, int) else hashlib.sha256(content).hexdigest()

    for experiment in read("/v1/experiments"):
        read(f"/v1/runs?experiment={experiment['id']}")
    for path in "/v1/features", "/v1/deployments", "/v1/fleet", "/v1/queue":
        read(path)
    for model in ask("model", "list"):
        ask("model", "show", model["name"])
        ask("model", "history", model["name"])
        read(f"/v1/rollouts/{model['name']}")

    listed = fleet.execute([fleet.binary, "token", "list", "--data", str(fleet.data), "-o", "json"])
    found["token list"] = json.loads(listed.stdout)
    for file in sorted(fleet.folder.glob("inputs/*.token")):
        found[file.name] = fleet.get("/v1/caller", token=file.read_text().strip())
    return found


def predicted(fleet: StoredFleet) -> Documents:
    """What each version of each registered model predicts for its first rows."""
    found = {}
    for model in fleet.json("model", "list"):
        for version in fleet.json("model", "show", model["name"])["versions"]:
            name = f"{model['name']}@{version['version']}"
            fleet.run("predict", name, ROWS.get(model["name"], "flowers.csv"), "../predicted.csv")
            rows = list(csv.DictReader((fleet.folder / "predicted.csv").read_text().splitlines()))[:60]
            found[name] = [{key: number_or_text(row[key]) for key in row if key.startswith("pr")} for row in rows]
    return found


def number_or_text(text: str) -> float | str:
    try:
        return float(text)
    except ValueError:
        return text


def continued(fleet: StoredFleet) -> Documents:
    """Restarts the coordinators, adds a worker, and returns how the unfinished work goes on."""
    fleet.stop()
    fleet.start("--worker-timeout=5s")
    sweeps = {sweep["sweep"].rpartition("-")[0]: sweep for sweep in fleet.get("/v1/sweeps")}
    long_sweeps = sorted(LONG_SWEEPS & set(sweeps))
    short_sweeps = sorted(SHORT_SWEEPS & set(sweeps))
    goals = {name: fleet.get(f"/v1/trials/{sweeps[name]['sweep']}/0")["epochs"] + 2 for name in long_sweeps}

    found: Documents = {}
    for name in long_sweeps + short_sweeps:
        if (fleet.folder / f"inputs/{name}.yaml").exists():
            found[f"{name}.yaml"] = fleet.json("sweep", "submit", f"{name}.yaml", "--resume")["sweep"]
        elif sweeps[name]["state"] == "paused":
            fleet.run("sweep", "resume", sweeps[name]["sweep"])
    words = fleet.worker_words(fleet.folder / "worker", fleet.address.split(",")[0], slots=8)
    fleet.spawn("worker", *words, "--labels=name=later")

    wait_until(lambda: pause_at_goals(fleet, sweeps, goals), details=fleet.logs)
    for name, goal in goals.items():
        trial = f"/v1/trials/{sweeps[name]['sweep']}/0"
        points = fleet.get(f"{trial}/metrics?key=valid.loss")
        curve = [point["value"] for point in points if point["epoch"] <= goal]
        found[name] = {"valid.loss": curve, "from_step": fleet.get(trial)["attempt_history"][-1]["from_step"]}
    for name in short_sweeps:
        found[name] = results(fleet, sweeps[name]["sweep"])

    for name, sweep in sweeps.items():
        if sweep["external"] and sweep["state"] == "running":
            found[name] = fleet.json("trial", "ask", sweep["sweep"])["parameters"]
    for deployment in fleet.get("/v1/deployments"):
        found[deployment["name"]] = served_class(fleet, deployment["name"])
    return found


def pause_at_goals(fleet: StoredFleet, sweeps: Documents, goals: dict[str, int]) -> bool:
    """Pauses each sweep whose first trial has passed its goal. Returns whether all are paused."""
    states = []
    for name, goal in goals.items():
        sweep = fleet.get(f"/v1/sweeps/{sweeps[name]['sweep']}")
        assert sweep["state"] != "failed", sweep
        if sweep["state"] == "running" and sweep["trials"][0]["epochs"] > goal:
            fleet.run("sweep", "pause", sweep["sweep"])
        states.append(sweep["state"])
    return "running" not in states


def results(fleet: StoredFleet, sweep: str) -> list[Documents]:
    """Waits for the end of a sweep, and returns what its trials have come to."""
    path = f"/v1/sweeps/{sweep}"
    wait_until(lambda: fleet.get(path)["state"] in ("completed", "failed"), details=lambda: fleet.get(path))

    found = []
    for listed in fleet.get(path)["trials"]:
        trial = fleet.get(f"/v1/trials/{listed['trial']}")
        result = {key: trial[key] for key in ("state", "parameters", "epochs", "value")}
        result["from_step"] = trial["attempt_history"][-1]["from_step"]
        result["artifacts"] = {artifact["name"]: artifact["digest"] for artifact in trial["artifacts"]}
        found.append(result)
    return found


def served_class(fleet: StoredFleet, deployment: str) -> str:
    request = {"rows": [{"length": 1.4, "width": 0.2, "colour": "white"}]}

    def answer() -> Any:
        response = fleet.get(f"/serve/{deployment}/v1/predict", request)
        return None if isinstance(response, int) else response

    return wait_until(answer, details=fleet.logs)["predictions"][0]["class"]
