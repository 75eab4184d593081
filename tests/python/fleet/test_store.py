"""Blobs in an object store: moto, or SeaweedFS and Ceph in `scripts/soak.sh store`."""

import base64
import hashlib
import http.client
import json
import os
import random
import shutil
import threading
import time
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from azure.storage.blob import BlobServiceClient

from ceph import ceph
from store_programs import FILES, check_checkpoints, program
from support.coordinators import coordinators
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS, seaweed
from support.stores import AZURE_KEY, SLOW_DOWN, StoreFleet, azurite, moto
from support.waiting import wait_until

IS_SOAK = "BONFIRE_STORE_KILLS" in os.environ
STORE = os.environ.get("BONFIRE_STORE_KIND", "weed") if IS_SOAK else "moto"
KILLS = int(os.environ.get("BONFIRE_STORE_KILLS", "4"))
OUTAGE_SECONDS = float(os.environ.get("BONFIRE_STORE_OUTAGE", "0"))
MIB = 1 << 20
DIGITS = f"""
kind: sweep
version: 1
name: digits
data:
  dataset: {Path("configs/data/digits-images.parquet").resolve()}
  label: label
  image: {{ column: image, shape: [1, 8, 8] }}
task: classification
model: {{ kind: cnn, channels: [4], hidden: 8 }}
train: {{ epochs: 1 }}
"""


@pytest.fixture(scope="module")
def store_port(tmp_path_factory):
    start = {"weed": seaweed, "ceph": ceph, "moto": lambda _: moto()}[STORE]
    with start(tmp_path_factory.mktemp(STORE)) as port:
        yield port


@pytest.fixture
def fleet(tmp_path, store_port):
    running = StoreFleet(tmp_path, store_port)
    yield running
    running.close()


def wait_for_end(fleet):
    state = wait_until(lambda: (state := fleet.json("sweep", "show", "last")["state"]) != "running" and state, 180)
    trial = fleet.json("trial", "why", "last/0")
    assert (state, trial["state"]) == ("completed", "completed"), trial
    # An attempt that finds its checkpoint missing fails, and the next one starts from an earlier checkpoint.
    assert "checkpoint" not in json.dumps([attempt["end"] for attempt in trial["attempts"]]), trial


def attach(fleet, content):
    """Uploads a file as an artifact of a trial, and returns its digest."""
    (fleet.folder / "artifact").write_bytes(content)
    return fleet.json("trial", "artifact", "add", "last/0", "artifact")["digest"]


def test_run_with_a_store_gives_the_same_weights(fleet):
    (fleet.folder / "digits.yaml").write_text(DIGITS)
    for data, more in [("disk", []), ("stored", ["--store", fleet.store])]:
        fleet.run("run", "digits.yaml", "--data", data, *more, environment=fleet.credentials)
        fleet.run(
            "checkpoint", "export", "last/0", f"{data}.safetensors", "--data", data, environment=fleet.credentials
        )
    assert (fleet.folder / "disk.safetensors").read_bytes() == (fleet.folder / "stored.safetensors").read_bytes()
    assert not list((fleet.folder / "stored/blobs").iterdir())
    stored = {name.removeprefix("blobs/")[:64] for name in fleet.objects("blobs/")}
    assert stored & {file.name for file in (fleet.folder / "disk/blobs").iterdir()}

    # Only what needs the store needs credentials.
    assert "digits" in fleet.run("sweep", "list", "--data", "stored", environment=WITHOUT_CREDENTIALS)
    for command in (["run", "digits.yaml"], ["checkpoint", "export", "last/0", "other.safetensors"]):
        refused = fleet.attempt(*command, "--data", "stored", environment=WITHOUT_CREDENTIALS)
        assert refused.returncode == 1 and "AWS_ACCESS_KEY_ID" in refused.stderr, refused.stderr


def test_a_store_in_azure(fleet):
    with azurite(fleet.folder) as port:
        account = f"AccountName=test;AccountKey={AZURE_KEY};BlobEndpoint=http://127.0.0.1:{port}/test"
        container = BlobServiceClient.from_connection_string(account).create_container("fleets")
        fleet.store = "az://fleets/a"
        fleet.credentials = {**WITHOUT_CREDENTIALS, "AZURE_STORAGE_CONNECTION_STRING": account}
        fleet.coordinator()
        fleet.worker()
        fleet.run("run", program(fleet, 5 * MIB, epochs=2))
        check_checkpoints(fleet, 5 * MIB)
        fleet.run("sweep", "delete", "last")
        wait_until(lambda: list(container.list_blob_names()) == ["a/fleet.json"], 180)
        assert "pass through" not in fleet.logs()


def test_checkpoints_do_not_pass_through_the_coordinator(fleet):
    fleet.coordinator()
    fleet.worker()
    uploaded = []
    fleet.proxy.fault = lambda request: request.is_signed and uploaded.append(request.length)
    fleet.run("run", program(fleet, 96 * MIB, epochs=1))
    traffic = sum(fleet.relay.counts) + sum(fleet.proxy.counts)
    print(f"coordinator: {traffic} bytes, checkpoints: {sum(uploaded)} bytes")
    assert sum(uploaded) > 96 * MIB
    assert traffic < sum(uploaded) / 100
    check_checkpoints(fleet, 96 * MIB)


def test_files_for_all_kinds_of_clients(fleet):
    fleet.coordinator()
    fleet.worker()
    fleet.run("run", program(fleet, 10, epochs=1))
    content = random.Random(1).randbytes(17 * MIB)
    digest = attach(fleet, content)
    path, pieces = f"/v1/blobs/{digest}", fleet.objects(f"blobs/{digest}")
    assert list(pieces.values()) == [16 * MIB, MIB]

    def download():
        return fleet.attempt("trial", "artifact", "get", "last/0", "artifact", "copy")

    assert download().returncode == 0 and (fleet.folder / "copy").read_bytes() == content
    across = fleet.request("GET", path, headers={"range": f"bytes={16 * MIB - 5}-{16 * MIB + 4}"})
    assert (across.status, across.content) == (206, content[16 * MIB - 5 : 16 * MIB + 5])

    # No address is signed for a finished blob.
    md5 = {"piece-md5": base64.b64encode(hashlib.md5(b"other").digest())}
    upload = int(min(pieces).split(".")[1], 16)
    assert fleet.request("POST", f"{path}/pieces?bytes={len(content)}&upload={upload}&index=1", None, md5).status == 204
    address = fleet.request("POST", f"/v1/blobs/{'0' * 64}/pieces?bytes=5&upload=1&index=0", None, md5)
    assert "content-md5" in address.getheader("location")
    if IS_SOAK:  # moto checks neither signatures nor checksums
        for claimed in (b"other", b"wrong"):
            headers = {"content-md5": base64.b64encode(hashlib.md5(claimed).digest())}
            with pytest.raises(HTTPError, match=r"40[03]"):
                urlopen(Request(address.getheader("location"), b"wrong", headers, method="PUT"))

    # A damaged object is never delivered. It is set aside, and a client without signed addresses stores it again.
    (fleet.folder / "copy").unlink()
    fleet.s3.put_object(Bucket=BUCKET, Key=f"{fleet.prefix}/{max(pieces)}", Body=bytes(MIB))
    assert download().returncode != 0 and not (fleet.folder / "copy").exists()
    assert fleet.request("HEAD", path).status == 404
    assert fleet.request("PUT", path, content[:-1] + b"?").status == 422
    assert fleet.request("HEAD", path).status == 404
    assert fleet.request("PUT", path, content).status == 201
    assert fleet.request("GET", path).content == content

    for name, logged in [("notes.txt", b"notes"), ("empty.txt", b"")]:
        assert fleet.request("PUT", f"{FILES}/0/{name}", logged).status == 200
        assert fleet.request("GET", f"{FILES}/0/{name}").content == logged
    shown = next(name for name, size in fleet.objects("files/").items() if size).removeprefix("files/")[:64]
    assert fleet.request("GET", f"/show/{shown}/notes.txt").content == b"notes"
    assert not list((fleet.data / "runs/files").iterdir())


def test_outages_delay_and_are_explained(fleet):
    fleet.coordinator()
    fleet.worker()
    fleet.run("sweep", "submit", program(fleet, 1000, epochs=10_000, pause=0.5))
    wait_until(lambda: fleet.json("checkpoint", "list", "last"), 180)
    # At first, only the worker is throttled.
    fleet.proxy.fault = lambda request: request.is_signed and request.respond(503, SLOW_DOWN)
    wait_until(lambda: "SlowDown" in fleet.run("trial", "why", "last/0"), 180)
    fleet.proxy.fault = lambda request: request.respond(503, SLOW_DOWN)
    (fleet.folder / "end").touch()
    fleet.end("coordinator", kill=True)
    fleet.coordinator()
    time.sleep(OUTAGE_SECONDS)
    wait_until(lambda: "wait for the store" in fleet.run("trial", "why", "last/0"), 180)
    fleet.proxy.heal()
    wait_for_end(fleet)
    check_checkpoints(fleet, 1000)
    if IS_SOAK:  # on a slow machine, the worker may miss the restart of the coordinator
        assert len(fleet.json("trial", "why", "last/0")["attempts"]) == 1
    assert "X-Amz" not in fleet.logs()


def test_what_cannot_work_is_refused_at_the_start(fleet):
    def refusal(data, store=fleet.store, environment=fleet.credentials):
        done = fleet.attempt("run", program(fleet, 10, 1), "--data", data, "--store", store, environment=environment)
        assert done.returncode in (1, 2), done.stdout
        return done.stderr

    assert "expected s3://" in refusal("new", store="fleets/a")
    assert "AWS_ACCESS_KEY_ID" in refusal("new", environment=WITHOUT_CREDENTIALS)
    if STORE != "weed":  # SeaweedFS creates it
        assert "name of the bucket" in refusal("new", store="s3://no-such-bucket/a")
    denied = b"<Error><Code>AccessDenied</Code></Error>"
    fleet.proxy.fault = lambda request: request.is_deletion and request.respond(403, denied)
    assert "cannot delete from" in refusal("new")
    fleet.proxy.heal()

    fleet.run("run", "saves.yaml", "--data", "first", "--store", fleet.store, environment=fleet.credentials)
    assert "another fleet" in refusal("new")
    assert "restore" in refusal("first", store=f"{fleet.store}-other")
    shutil.copytree(fleet.folder / "first", fleet.folder / "copy")
    fleet.run("run", "saves.yaml", "--data", "first", environment=fleet.credentials)
    fleet.run("checkpoint", "export", "last/0", "exported", "--data", "first", environment=fleet.credentials)
    assert "newer or restored" in refusal("copy")
    fleet.s3.delete_object(Bucket=BUCKET, Key=f"{fleet.prefix}/fleet.json")
    assert "fleet.json" in refusal("first")
    assert "not empty" in refusal("new")


def test_a_fleet_moves_by_backup_and_restore(fleet):
    def on(data):
        return lambda *arguments: fleet.run(*arguments, "--data", data, environment=fleet.credentials)

    def refusal(data, *arguments):
        done = fleet.attempt(*arguments, "--data", data, environment=fleet.credentials)
        assert done.returncode == 1, done.stdout
        return done.stderr

    on("disk")("run", program(fleet, 1000, epochs=2))
    assert "restore" in refusal("disk", "run", "saves.yaml", "--store", fleet.store)
    on("disk")("coordinator", "backup", "disk.backup")
    on("data")("coordinator", "restore", "disk.backup", "--store", fleet.store)
    assert not list((fleet.data / "blobs").iterdir())
    fleet.coordinator()
    check_checkpoints(fleet, 1000)
    assert fleet.request("PUT", f"{FILES}/0/notes.txt", b"notes").status == 200
    assert fleet.store in on("data")("coordinator", "backup", "stored.backup")
    if IS_SOAK:
        assert "still runs" in refusal("same", "coordinator", "restore", "stored.backup")
    fleet.end("coordinator")

    # Into the same store: the previous directory is shut out.
    on("same")("coordinator", "restore", "stored.backup")
    check_checkpoints(fleet, 1000, on("same"))
    assert "newer or restored" in refusal("data", "run", "saves.yaml")
    on("same")("run", program(fleet, 2000, epochs=1))
    assert "does not know" in refusal("older", "coordinator", "restore", "stored.backup")
    assert not (fleet.folder / "older").exists()

    on("same")("coordinator", "backup", "same.backup")
    before = fleet.objects()
    moved = json.loads(
        on("moved")("coordinator", "restore", "same.backup", "--store", f"{fleet.store}-2", "-o", "json")
    )
    blobs = {name[:70] for name in before if name.startswith(("blobs/", "files/"))}
    assert (moved["copied"], moved["missing"]) == (len(blobs), 0)
    for name in before:
        fleet.s3.delete_object(Bucket=BUCKET, Key=f"{fleet.prefix}/{name}")
    fleet.data, fleet.store = fleet.folder / "moved", f"{fleet.store}-2"
    fleet.coordinator()
    check_checkpoints(fleet, 2000)
    assert fleet.request("GET", f"{FILES}/0/notes.txt").content == b"notes"


@pytest.mark.slow
def test_a_deletion_of_the_previous_leader_does_not_hit_a_new_upload(fleet, monkeypatch):
    for name, value in fleet.credentials.items():
        monkeypatch.setenv(name, value)
    config = fleet.config()
    with coordinators(fleet.folder, more=["--config", str(config)]) as three:
        three.worker("one")
        spec = str(fleet.folder / program(fleet, 1000, epochs=1))
        three.run("run", spec)
        held, release, done = threading.Event(), threading.Event(), threading.Event()

        def hold(request):
            if not request.is_deletion or held.is_set():
                return False
            held.set()
            release.wait(300)
            request.forward()
            done.set()
            return True

        fleet.proxy.fault = hold
        first = set(fleet.objects("blobs/"))
        three.run("sweep", "delete", "last")
        assert held.wait(180)
        three.kill(three.leader())
        wait_until(lambda: not fleet.objects("blobs/"), 180)
        three.leader()
        three.run("run", spec)
        assert {name[:70] for name in first} & {name[:70] for name in fleet.objects("blobs/")}
        release.set()
        assert done.wait(180)
        check_checkpoints(fleet, 1000, three.run)
        assert not [file for port in three.ports for file in (fleet.folder / str(port) / "blobs").iterdir()]


def test_files_that_wait_for_their_deletion_are_not_used_again(fleet):
    fleet.coordinator()
    for name, files in [("first", ["train.py", "saves.yaml"]), ("second", ["train.py"])]:
        spec = json.loads((fleet.folder / program(fleet, 10, epochs=1)).read_text())
        (fleet.folder / f"{name}.yaml").write_text(json.dumps({**spec, "name": name, "files": files}))
        fleet.run("sweep", "submit", f"{name}.yaml")
        fleet.run("sweep", "cancel", name)
    digests = {name.removeprefix("blobs/")[:64] for name in fleet.objects("blobs/")}
    held, release = threading.Event(), threading.Event()
    fleet.proxy.fault = lambda request: request.is_deletion and (held.set() or not release.wait(300))
    fleet.run("sweep", "delete", "first")
    assert held.wait(180)
    # Its file has to wait for the deletion of the first one.
    fleet.run("sweep", "delete", "second")
    assert [fleet.request("HEAD", f"/v1/blobs/{digest}").status for digest in digests] == [404, 404]
    release.set()
    fleet.worker()
    fleet.run("run", "second.yaml")


def test_kills_lose_nothing_and_leave_nothing(fleet):
    chance, size, orphan_seconds = random.Random(1), 5 * MIB, 5

    def strike(victim, target, moment):
        """At the next upload or deletion, kills a process or only the connection."""
        lock, done = threading.Lock(), threading.Event()

        def fault(request):
            is_upload = request.is_piece and request.command == "PUT"
            if not (is_upload if target == "upload" else request.is_deletion) or not lock.acquire(blocking=False):
                return False
            with suppress(OSError, http.client.HTTPException):
                if moment == "during":
                    request.connect(request.body[: request.length // 2]).close()
                elif moment == "after":
                    request.forward()
            if victim != "connection":
                fleet.end(victim, kill=True)
            done.set()
            if moment == "late":
                time.sleep(1)
                request.forward()
            request.close_connection = True
            return True

        fleet.proxy.fault = fault
        assert done.wait(180), fleet.logs()
        if victim == "coordinator":
            fleet.coordinator(orphan_seconds)
        elif victim == "worker":
            fleet.worker()

    fleet.coordinator(orphan_seconds)
    fleet.worker()
    kinds = [("worker", "upload"), ("coordinator", "deletion"), ("coordinator", "upload"), ("worker", "deletion")]
    for first in range(0, KILLS, len(kinds)):
        fleet.run("sweep", "submit", program(fleet, size, epochs=100_000, pause=0.5))
        for victim, target in [("connection", "upload"), *kinds[: KILLS - first]]:
            strike(victim, target, chance.choice(["before", "during", "after", "late"]))
        (fleet.folder / "end").touch()
        wait_for_end(fleet)
        check_checkpoints(fleet, size)
        fleet.run("sweep", "delete", "last")
    assert fleet.request("PUT", f"{FILES}/0/notes.txt", b"notes").status == 200
    assert fleet.request("PUT", f"{FILES}/0/notes.txt", b"newer").status == 200
    assert fleet.request("PUT", f"{FILES}/0/again.txt", b"newer").status == 200
    wait_until(lambda: len(fleet.objects()) == 2, 180)
    assert "fleet.json" in fleet.objects()
    assert fleet.request("GET", f"{FILES}/0/notes.txt").content == b"newer"
    assert not fleet.s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads")
