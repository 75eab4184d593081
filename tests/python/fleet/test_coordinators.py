"""Whichever coordinator is lost, nothing else is, and training goes on."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import grpc
import mlflow
import pytest

from support import needs
from support.coordinators import coordinators
from support.hold import Hold
from support.paths import BONFIRE
from support.ports import free_ports
from support.waiting import wait_until

KILLS = int(os.environ.get("BONFIRE_LEADER_KILLS", "3"))
EPOCHS = 5
SPEC = f"""
kind: sweep
version: 1
name: cnn
data:
  dataset: {Path("configs/data/digits-images.parquet").resolve()}
  label: label
  image: {{ column: image, shape: [1, 8, 8] }}
  batch: 32
task: classification
model: {{ kind: cnn, channels: [16, 32], hidden: 64 }}
train: {{ epochs: {EPOCHS} }}
checkpoint: {{ every: 1 epoch }}
search:
  sampler: {{ kind: sobol, seed: 1 }}
  limit: {{ trials: 4 }}
  parameters: {{ optimizer.lr: {{ min: 3e-4, max: 1e-2, log: true }} }}
"""


@pytest.fixture
def three(tmp_path):
    with coordinators(tmp_path) as running:
        yield running


def weights(run, folder):
    """A digest of each trial's last weights."""
    digests = []
    for trial in range(4):
        file = folder / f"{trial}.safetensors"
        run("checkpoint", "export", f"last/{trial}", str(file))
        digests.append(hashlib.sha256(file.read_bytes()).hexdigest())
    return digests


def test_training_goes_on_while_leaders_are_killed(three, tmp_path, monkeypatch):
    spec = tmp_path / "cnn.yaml"
    spec.write_text(SPEC)
    alone = tmp_path / "alone"

    def run(*arguments):
        subprocess.run([BONFIRE, *arguments, "--data", alone, "--quiet"], check=True, stdout=subprocess.DEVNULL)

    def sweeps():
        return json.loads(three.run("sweep", "list", "-o", "json"))

    run("run", str(spec), "--workers", "2", "--slots", "1")
    expected = weights(run, tmp_path)
    hold = Hold(tmp_path)
    monkeypatch.setenv("BONFIRE_HOLD", str(hold.folder))
    three.worker("one")
    three.worker("two")
    for number in range(KILLS):
        hold.at(60)  # in the second epoch
        leader = three.leader()
        with subprocess.Popen(three.command("run", str(spec), "--quiet"), stdout=subprocess.DEVNULL) as training:
            wait_until(lambda number=number: len(sweeps()) > number, 180)
            wait_until(lambda: json.loads(three.run("checkpoint", "list", "last", "-o", "json")), 180)
            wait_until(hold.is_reached, 180)
            assert training.poll() is None
            if number % 3 == 1:
                three.pause(leader, meanwhile=hold.release)
                assert three.leader() != leader
            elif number % 3 == 2:
                three.kill(leader)
                hold.release()
                three.replace(leader)
            else:
                three.kill(leader)
                hold.release()
                assert three.roles()[leader] == "away"
                three.start(leader)
            assert training.wait(300) == 0
        assert weights(three.run, tmp_path) == expected
        points = three.run("trial", "metrics", "last/0", "--key", "valid.loss").splitlines()
        assert len(points) > EPOCHS


@pytest.mark.slow
def test_one_becomes_three_and_lost_ones_are_replaced(tmp_path):
    spec = tmp_path / "cnn.yaml"
    spec.write_text(SPEC.replace(f"epochs: {EPOCHS}", "epochs: 2"))
    first = tmp_path / "first"

    def alone(*arguments):
        subprocess.run([BONFIRE, *arguments, "--data", first, "--quiet"], check=True, stdout=subprocess.DEVNULL)

    alone("run", str(spec))
    alone("apply", str(write_dataset(tmp_path)))
    expected = weights(alone, tmp_path)
    with coordinators(tmp_path, first) as three:
        assert weights(three.run, tmp_path) == expected
        three.run("dataset", "update", "towns")
        for port in three.ports:
            three.replace(port)
            assert weights(three.run, tmp_path) == expected
        # Two are lost at once.
        last = three.leader()
        for port in three.ports:
            three.kill(port)
        for port in set(three.ports) - {last}:
            shutil.rmtree(tmp_path / str(port), ignore_errors=True)
            three.start(port)
        three.start(last, "--anew")
        three.leader()
        assert weights(three.run, tmp_path) == expected
        backup(three, last, tmp_path / "fleet.backup")
        three.kill(last)
        alone = subprocess.run([BONFIRE, "coordinator", "--data", tmp_path / str(last)], capture_output=True, text=True)
        assert alone.returncode == 1 and "belongs to one of several coordinators" in alone.stderr
        shutil.rmtree(tmp_path / str(last))
        three.leader()
        assert weights(three.run, tmp_path) == expected
        three.run("dataset", "update", "towns")
    # All are lost.
    with coordinators(tmp_path, tmp_path / "restored", count=1, more=["--anew"]) as one:
        assert weights(one.run, tmp_path) == expected
        one.run("dataset", "update", "towns")


def test_anew_is_refused_while_the_stored_group_has_a_majority(three):
    three.wait()
    stray, other, _ = three.ports
    group = (three.folder / str(stray) / "nodes.json").read_text()
    alone = ["coordinator", "--data", three.folder / str(stray), "--port", stray, "--join", f"127.0.0.1:{stray}"]
    # With one of the others, a usual start gives the fleet its majority back.
    for port in stray, other:
        three.kill(port)
        refused = subprocess.run([BONFIRE, *map(str, alone), "--anew"], capture_output=True, text=True, timeout=60)
        assert refused.returncode == 1 and "start this coordinator without --anew" in refused.stderr
    assert (three.folder / str(stray) / "nodes.json").read_text() == group
    three.start(stray)
    three.leader()


def test_replaced_coordinators_that_return_do_not_stay_a_second_fleet(three):
    three.wait()
    first, *others = three.ports
    for port in three.ports:
        three.kill(port)
    whole_group, three.address = three.address, f"127.0.0.1:{first}"
    three.start(first, "--anew")
    wait_until(lambda: three.attempt("sweep", "list").returncode == 0, 60, details=three.logs)
    three.address = whole_group

    def logs():
        return "".join(three.log_of(port).read_text() for port in others)

    def return_and_stop(meanwhile):
        refusals = logs().count("removed or replaced")
        for port in others:
            three.start(port)
        meanwhile()
        assert [three.processes[port].wait(60) for port in others] == [1, 1]
        assert logs().count("removed or replaced") == refusals + 2

    def elect_while_the_new_group_hangs():
        wait_until(lambda: logs().count("this coordinator leads") > elections, 60, details=logs)
        three.processes[first].send_signal(signal.SIGCONT)

    elections = logs().count("this coordinator leads")
    return_and_stop(meanwhile=lambda: None)
    assert logs().count("this coordinator leads") == elections
    three.processes[first].send_signal(signal.SIGSTOP)
    return_and_stop(meanwhile=elect_while_the_new_group_hangs)
    assert three.leader() == first


def test_an_upload_that_only_the_leader_has_is_copied_before_it_is_used(three, tmp_path):
    """As after the coordinator that had its second copy has lost its disk."""
    spec, own = tmp_path / "one.yaml", ["--data", tmp_path / "own", "--quiet"]
    spec.write_text("kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop, x: 0.5 }\n")
    (tmp_path / "best.pt").write_text("weights")
    for command in [["run", spec], ["trial", "artifact", "add", "one/0", tmp_path / "best.pt"]]:
        subprocess.run([BONFIRE, *command, *own], check=True, stdout=subprocess.DEVNULL)
    (blob,) = (file for file in (tmp_path / "own/blobs").iterdir() if file.read_bytes() == b"weights")
    three.wait()
    three.worker("one")
    three.run("run", str(spec), "--quiet")
    leader = three.leader()
    shutil.copy(blob, tmp_path / f"{leader}/blobs")
    request = b"\x0a\x05one/0\x12\x07best.pt\x1a\x20" + bytes.fromhex(blob.name) + b"\x20\x07"
    with grpc.insecure_channel(f"127.0.0.1:{leader}") as channel:
        add = channel.unary_unary("/bonfire.v1.Control/AddArtifact")
        add(request, metadata=[("authorization", f"Bearer {three.token}")])
    assert sum((tmp_path / f"{port}/blobs" / blob.name).exists() for port in three.ports) >= 2


def test_a_new_group_finds_a_leader_with_two_coordinators_although_a_blob_is_lost(tmp_path):
    first = tmp_path / "first"
    subprocess.run([BONFIRE, "apply", write_dataset(tmp_path), "--data", first, "--quiet"], check=True)
    subprocess.run([BONFIRE, "dataset", "update", "towns", "--data", first, "--quiet"], check=True)
    (lost,) = (file for file in (first / "blobs").iterdir() if file.read_bytes().startswith(b"PAR1"))
    lost.unlink()
    with coordinators(tmp_path, first) as three:
        three.wait()
        leader = three.leader()
        followers = [tmp_path / f"{port}.log" for port in three.ports if port != leader]
        checks = [log.read_text().count("copying missing blobs") for log in followers]
        for log, before in zip(followers, checks, strict=True):
            wait_until(lambda log=log, before=before: log.read_text().count("copying missing blobs") > before + 1)
        three.kill(leader)
        assert three.leader() != leader


def test_named_tokens_are_known_to_all(three):
    three.wait()
    makes, _, revokes = three.ports

    def token(port, *arguments):
        command = [BONFIRE, "token", *arguments, "--data", three.folder / str(port)]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def roles(port):
        return [listed["role"] for listed in json.loads(token(port, "list", "-o", "json"))]

    def works(secret):
        command = [BONFIRE, "fleet", "status", "--coordinator", three.address, "--token", secret]
        return subprocess.run(command, capture_output=True).returncode == 0

    secret = token(makes, "create", "ann", "--role", "read")
    wait_until(lambda: all("ann" in token(port, "list") for port in three.ports), 30)
    three.kill(makes)
    wait_until(lambda: works(secret), 30)
    token(revokes, "revoke", "ann")
    three.start(makes)
    # Only the tokens that the coordinators have created for workers are left.
    wait_until(lambda: all(roles(port) == ["worker"] * 3 for port in three.ports), 30)
    three.wait()
    wait_until(lambda: not works(secret), 30)


def test_coordinators_are_removed(three):
    three.wait()

    def leave(port):
        command = three.command("fleet", "leave", f"127.0.0.1:{port}")
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    follower = next(port for port, role in three.roles().items() if role == "follower")
    three.kill(follower)
    other = next(port for port, role in three.roles().items() if role == "follower")
    refused = leave(other)
    assert refused.returncode == 2 and "only 1 of 2 coordinators" in refused.stderr
    assert "none of the coordinators" in leave(1).stderr
    assert leave(follower).returncode == 0
    # Either of the two may win the election that follows a removal.
    leader = three.leader()
    (other,) = set(three.ports) - {follower, leader}
    assert leave(leader).returncode == 0
    assert three.roles() == {other: "leader"}
    assert three.processes[leader].wait(30) == 1
    assert "removed" in (three.folder / f"{leader}.log").read_text()
    refused = leave(other)
    assert refused.returncode == 2 and "only coordinator" in refused.stderr


@pytest.mark.slow
def test_another_one_leads_while_a_disk_is_full(tmp_path):
    needs.mounts()
    spec = tmp_path / "cnn.yaml"
    spec.write_text(SPEC.replace(f"epochs: {EPOCHS}", "epochs: 2"))
    with coordinators(tmp_path, disks=True) as three:
        three.wait()
        three.worker("one")
        full = three.leader()
        three.fill(full)
        # A single request. If a command repeated it, another coordinator could take over in the meantime.
        headers = {"Authorization": f"Bearer {three.token}"}
        url = f"http://127.0.0.1:{full}/v1/blobs/{'0' * 64}"
        with pytest.raises(HTTPError) as refused:
            urlopen(Request(url, bytes(1 << 20), headers, method="PUT"), timeout=60)
        assert refused.value.code == 507 and "disk is full" in refused.value.read().decode()
        wait_until(lambda: three.leader() != full, 60)
        three.run("run", str(spec), "--quiet")
        other = three.leader()
        assert other != full
        expected = weights(three.run, tmp_path)
        three.filler(full).unlink()
        three.wait()
        # It is needed now.
        three.kill(other)
        three.leader()
        assert weights(three.run, tmp_path) == expected


def backup(three, port, file):
    for command in (
        ["backup", file, "--data", three.folder / str(port)],
        ["restore", file, "--data", three.folder / "restored"],
    ):
        done = subprocess.run([BONFIRE, "coordinator", *command], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr


def write_dataset(folder):
    (folder / "towns.csv").write_text("id,town\n1,ulm\n2,bonn\n")
    file = folder / "towns.yaml"
    file.write_text("kind: dataset\nname: towns\nsource: { url: towns.csv }\n")
    return file


def test_a_fleet_of_its_own_is_not_replaced(three, tmp_path):
    three.wait()
    lost = next(port for port, role in three.roles().items() if role == "follower")
    three.kill(lost)
    shutil.rmtree(tmp_path / str(lost))
    spec = tmp_path / "one.yaml"
    spec.write_text("kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop, x: 0.5 }\n")
    own = ["--data", tmp_path / "own", "--quiet"]
    subprocess.run([BONFIRE, "run", spec, *own], check=True, stdout=subprocess.DEVNULL)
    place = ["--port", str(lost), "--join", three.address, "--data", tmp_path / "own"]
    (tmp_path / "own" / "token").write_text(f"{three.token}\n")
    refused = subprocess.run([BONFIRE, "coordinator", *place], capture_output=True, text=True, timeout=60)
    assert refused.returncode == 1 and "do not know this one" in refused.stderr


def test_what_programs_log_survives(three, monkeypatch):
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", three.token)
    monkeypatch.setenv("MLFLOW_ENABLE_ASYNC_LOGGING", "false")
    expected = []
    for number in range(3):
        leader = three.leader()
        client = mlflow.MlflowClient(f"http://127.0.0.1:{leader}")
        experiment = client.create_experiment(f"e{number}")
        run = client.create_run(experiment)
        client.log_metric(run.info.run_id, "loss", number / 4)
        expected.append((run.info.run_id, experiment, number / 4))
        three.kill(leader)
        client = mlflow.MlflowClient(f"http://127.0.0.1:{three.leader()}")
        for run_id, experiment, loss in expected:
            found = client.get_run(run_id)
            assert (found.info.experiment_id, found.data.metrics["loss"]) == (experiment, loss)
        three.start(leader)


def test_a_coordinator_must_be_in_its_own_list(tmp_path):
    with coordinators(tmp_path, count=1) as one:
        place = ["--port", str(free_ports(1)[0]), "--join", one.address, "--data", tmp_path / "new"]
        command = [BONFIRE, "coordinator", *place, "--token", one.token]
        refused = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert refused.returncode == 2 and "--join does not contain" in refused.stderr


def test_a_coordinator_without_the_others_says_that_it_is_not_in_its_list(tmp_path):
    port, other = free_ports(2)
    place = ["--port", str(port), "--join", f"127.0.0.1:{other}", "--data", tmp_path / "new"]
    file = tmp_path / "log"
    with file.open("w") as log, subprocess.Popen([BONFIRE, "coordinator", *place], stdout=log, stderr=log) as process:
        try:
            wait_until(
                lambda: "no address in --join leads to this coordinator" in file.read_text(), 30, details=file.read_text
            )
        finally:
            process.kill()


@pytest.mark.parametrize("address", ["first:port", ":7400", "first:65535"])
def test_a_wrong_address_is_refused_at_once(tmp_path, address):
    place = ["--join", address, "--data", tmp_path / "data"]
    refused = subprocess.run([BONFIRE, "coordinator", *place], capture_output=True, text=True, timeout=10)
    assert refused.returncode == 2 and "HOST:PORT" in refused.stderr
    assert not (tmp_path / "data").exists()
