"""A fleet of the previous release is upgraded while it trains, as docs/guides/backups.md says, and loses nothing."""

import json
import os
import shutil
import ssl
import urllib.request
from contextlib import suppress

import pytest
import yaml

from support.coordinators import Coordinators
from support.hold import Hold
from support.paths import BONFIRE, RELEASED, ROOT
from support.waiting import wait_until

pytestmark = pytest.mark.released

WORKERS = ["second", "third"]

# After every third epoch, it waits for a file. It cannot continue from a checkpoint, so a restart would show.
SCRIPT = """
for epoch in 1 2 3 4 5 6 7 8 9; do
  echo "x is $1 in epoch $epoch"
  echo "$1 $epoch" | tee -a history.txt > "$BONFIRE_SAVES/$epoch"
  echo "{\\"epoch\\": $epoch, \\"loss\\": $(($1 * 10 - epoch))}" >> "$BONFIRE_METRICS"
  echo "{\\"epoch\\": $epoch, \\"checkpoint\\": \\"$BONFIRE_SAVES/$epoch\\"}" >> "$BONFIRE_METRICS"
  case $epoch in 3 | 6) touch "$2/at-$epoch"; until [ -e "$2/pass-$epoch" ]; do sleep 0.1; done ;; esac
done
"""


class UpgradedFleet(Coordinators):
    binary = RELEASED

    def start_member(self, port):
        self.start(port, "--config", self.folder / "coordinator.toml")

    def start_worker(self, name):
        place = ["--coordinator", self.address, "--token", self.token, "--data", self.folder / name]
        self.spawn(name, "worker", "--name", name, "--slots=1", "--gpus=none", *place)

    def workers(self):
        return {worker["worker"]: worker["state"] for worker in self.json("fleet", "list")}

    def submit(self, name, **spec):
        file = self.folder / f"{name}.yaml"
        file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **spec}))
        return self.json("sweep", "submit", file)["sweep"]

    def submit_network(self, name):
        data = {"dataset": "digits.csv", "label": "label"}
        model = {"kind": "mlp", "hidden": [64], "dropout": 0.1}
        return self.submit(name, data=data, task="classification", model=model, train={"epochs": 20})

    def submit_script(self, name, gates):
        search = {"objective": {"metric": "loss", "goal": "minimize"}, "sampler": {"kind": "grid"}}
        search |= {"limit": {"parallel": 1}, "parameters": {"x": {"values": [1, 2]}}}
        return self.submit(name, command=["sh", "train.sh", "{x}", str(gates)], files=["train.sh"], search=search)

    def trial(self, name):
        return self.json("trial", "show", name)

    def wait_for_end(self, trial):
        wait_until(lambda: self.trial(trial)["state"] == "completed", details=lambda: self.trial(trial))

    def outcome(self, name):
        """All of a completed trial that does not depend on the time."""
        trial = self.trial(name)
        found = {key: trial[key] for key in ("state", "attempts", "epochs", "value", "parameters", "exact")}
        found["checkpoints"] = [(checkpoint["step"], checkpoint["value"]) for checkpoint in trial["checkpoints"]]
        found["artifacts"] = {artifact["name"]: artifact["digest"] for artifact in trial["artifacts"]}
        found["printed"] = [line["text"] for line in self.json("trial", "logs", name) if "x is" in line["text"]]

        points = [point for point in self.json("trial", "metrics", name) if point["key"] != "samples_per_second"]
        found["curves"] = [(point["key"], point["step"], point["value"]) for point in points]

        self.run("checkpoint", "verify", name)
        file = self.folder / f"{name.replace('/', '-')}.safetensors"
        self.run("checkpoint", "export", name, file)
        content = file.read_bytes()
        is_network = "command" not in trial["spec"]
        # The header of a network's file names its trial.
        found["weights"] = content[8 + int.from_bytes(content[:8], "little") :] if is_network else content
        return found


@pytest.fixture
def fleet(tmp_path):
    shutil.copy(ROOT / "configs/data/digits.csv", tmp_path)
    (tmp_path / "train.sh").write_text(SCRIPT)
    (tmp_path / "coordinator.toml").write_text("encrypt = true\n[limits]\nsnapshot_log_bytes = 16384\n")
    fleet = UpgradedFleet(tmp_path, 3)
    fleet.environment = os.environ | Hold(tmp_path).variables
    try:
        # The token of an encrypted fleet has the fingerprint of its authority, so the first coordinator makes it.
        first = ["--data", fleet.data, "--port", fleet.ports[0], "--config", tmp_path / "coordinator.toml"]
        fleet.spawn(fleet.ports[0], "coordinator", *first, "--join", fleet.address)
        fleet.token = wait_until(lambda: (fleet.data / "token").exists() and (fleet.data / "token").read_text().strip())
        for port in fleet.ports[1:]:
            fleet.start_member(port)
        fleet.wait()
        for name in WORKERS:
            fleet.start_worker(name)
        wait_until(lambda: fleet.workers() == dict.fromkeys(WORKERS, "ready"), details=fleet.logs)
        yield fleet
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name, kill=True)


def together(fleet, meanwhile):
    """As on machines: all coordinators stop, and then start with the new binary."""
    for port in fleet.ports:
        fleet.end(port)
    meanwhile()
    fleet.binary = BONFIRE
    for port in fleet.ports:
        fleet.start_member(port)


def rolling(fleet, meanwhile):
    """As a StatefulSet does: the next pod is replaced only when the last one passes the probes of the manifest."""
    manifest = yaml.safe_load((ROOT / "configs/kubernetes/three/coordinator.yaml").read_text())
    (container,) = manifest["spec"]["template"]["spec"]["containers"]
    unverified = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), unverified)

    def passes_probes(port):
        with suppress(OSError):
            opener.open(f"https://127.0.0.1:{port}{container['readinessProbe']['httpGet']['path']}", timeout=5).close()
            return fleet.listens(port - 7400 + container["livenessProbe"]["tcpSocket"]["port"])
        return False

    for port in reversed(fleet.ports):
        fleet.end(port)
        if port == fleet.ports[1]:
            meanwhile()
        fleet.binary = BONFIRE
        fleet.start_member(port)
        wait_until(lambda port=port: passes_probes(port), 60, process=fleet.processes[port], details=fleet.logs)


@pytest.mark.parametrize("upgrade_coordinators", [together, rolling])
def test_running_trials_end_as_without_an_upgrade(fleet, tmp_path, upgrade_coordinators):
    open_gates = tmp_path / "open"
    open_gates.mkdir()
    for epoch in 3, 6:
        (open_gates / f"pass-{epoch}").touch()
    calm_network = fleet.submit_network("calm-network")
    calm_script = fleet.submit_script("calm-script", open_gates)
    fleet.run("sweep", "watch", calm_network)
    fleet.run("sweep", "watch", calm_script)
    calm_trials = [f"{calm_network}/0", f"{calm_script}/0", f"{calm_script}/1"]
    expected = [fleet.outcome(trial) for trial in calm_trials]

    hold = Hold(tmp_path)
    hold.at(100)
    network = fleet.submit_network("network")
    script = fleet.submit_script("script", tmp_path)
    wait_until(lambda: (tmp_path / "at-3").exists() and hold.is_reached(), details=fleet.logs)
    backup = fleet.execute([RELEASED, "coordinator", "backup", str(tmp_path / "fleet.backup"), f"--data={fleet.data}"])
    assert backup.returncode == 0, backup.stderr

    def train_without_a_leader():
        (tmp_path / "pass-3").touch()
        hold.at(200)
        wait_until(lambda: (tmp_path / "at-6").exists() and hold.is_reached(), details=fleet.logs)

    upgrade_coordinators(fleet, train_without_a_leader)
    fleet.wait()
    wait_until(lambda: fleet.workers() == dict.fromkeys(WORKERS, "outdated"), 60, details=fleet.workers)
    assert "needs an upgrade" in fleet.run("fleet", "status")
    assert fleet.trial(f"{network}/0")["state"] == "running"

    # The old workers finish what they run, and do not get the second trial of the script.
    hold.release()
    (tmp_path / "pass-6").touch()
    fleet.wait_for_end(f"{script}/0")
    wait_until(lambda: "needs an upgrade" in fleet.run("sweep", "show", script), 60, details=fleet.logs)
    assert not any(trial["attempts"] for trial in fleet.json("trial", "list", script)[1:])

    for name in WORKERS:
        fleet.run("fleet", "close", name, "--wait")
        fleet.end(name)
        fleet.start_worker(name)
        fleet.run("fleet", "resume", name)
        wait_until(lambda name=name: fleet.workers().get(name) == "ready", 60, details=fleet.workers)
    fleet.run("sweep", "watch", network)
    fleet.run("sweep", "watch", script)

    assert [fleet.outcome(trial) for trial in [f"{network}/0", f"{script}/0", f"{script}/1"]] == expected
    assert [fleet.outcome(trial) for trial in calm_trials] == expected

    # The upgraded fleet survives the loss of any coordinator.
    for port in fleet.ports:
        fleet.end(port, kill=True)
        assert fleet.outcome(f"{network}/0") == expected[0]
        fleet.start_member(port)
        fleet.wait()
