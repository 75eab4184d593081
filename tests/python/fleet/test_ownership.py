"""Copies of a data directory, backups and the collector: nothing that is needed is deleted, and everything else is."""

import itertools
import json
import random
import shutil
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from store_programs import FILES, check_checkpoints, program
from support.coordinators import coordinators
from support.paths import BONFIRE
from support.seaweed import BUCKET
from support.stores import StoreFleet, moto
from support.waiting import wait_until

NO_KEYS = b"<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>"
MODEL = """
kind: sweep
version: 1
name: rows
task: classification
data: { dataset: ./rows.csv, label: label }
model: { kind: linear }
train: { epochs: 1 }
"""


@pytest.fixture(scope="module")
def store_port():
    with moto() as port:
        yield port


@pytest.fixture
def fleet(tmp_path, store_port):
    running = StoreFleet(tmp_path, store_port)
    yield running
    running.close()


def refusal(fleet, data):
    """Why a coordinator does not start in this directory."""
    command = [BONFIRE, "coordinator", "--data", data, "--port", "0", "--config", fleet.config(1)]
    done = subprocess.run(command, capture_output=True, text=True, env=fleet.credentials, cwd=fleet.folder, timeout=120)
    assert done.returncode == 1, done.stderr
    return done.stderr


def offline(fleet, data, *arguments):
    return fleet.run("coordinator", *arguments, "--data", data, environment=fleet.credentials)


def put(fleet, name, content):
    assert fleet.request("PUT", f"{FILES}/0/{name}", content).status == 200


def wait_for_collector(fleet):
    """Until it has deleted a file that is newer than all others."""
    before = set(fleet.objects("files/"))
    put(fleet, "passing", random.randbytes(16))
    new = set(fleet.objects("files/")) - before
    assert fleet.request("DELETE", f"{FILES}/0/passing").status == 200
    wait_until(lambda: not new & set(fleet.objects("files/")), 180)


def test_a_copy_is_refused_however_far_its_log_has_got(fleet):
    fleet.coordinator()
    (fleet.folder / "empty.yaml").write_text("kind: sweep\nversion: 1\nname: empty\nmodel: { kind: noop }\n")
    fleet.run("sweep", "submit", "empty.yaml")
    fleet.end("coordinator")
    shutil.copytree(fleet.data, fleet.folder / "copy")
    for priority in range(1, 9):  # edits do not use the store
        edit = ["sweep", "edit", "empty", "--set", f"resources.priority={priority}"]
        fleet.run(*edit, "--data", "copy", environment=fleet.credentials)
    fleet.coordinator()
    put(fleet, "model", b"weights")
    assert "still runs" in refusal(fleet, "copy")
    fleet.end("coordinator")
    assert "newer or restored" in refusal(fleet, "copy")
    # Version 0.1.0 knows no stamps, and refuses a marker without a position.
    marker = json.load(fleet.s3.get_object(Bucket=BUCKET, Key=f"{fleet.prefix}/fleet.json")["Body"])
    assert marker["stamp"] and "position" not in marker

    # The original needs no confirmation and does not wait, after a crash and under another name.
    fleet.coordinator()
    fleet.end("coordinator", kill=True)
    fleet.data = fleet.data.rename(fleet.folder / "moved")
    fleet.coordinator()
    assert fleet.request("GET", f"{FILES}/0/model").content == b"weights"
    assert "waiting 30 s" not in fleet.logs()


def test_a_directory_that_is_copied_after_a_crash_keeps_files_that_it_does_not_know(fleet):
    fleet.coordinator()
    put(fleet, "model", b"weights")
    fleet.end("coordinator", kill=True)
    unknown = f"files/{'ab' * 32}.{1:016x}.5.0"
    fleet.s3.put_object(Bucket=BUCKET, Key=f"{fleet.prefix}/{unknown}", Body=b"later")
    fleet.data = shutil.copytree(fleet.data, fleet.folder / "copy")
    fleet.coordinator(orphan_seconds=2)
    wait_for_collector(fleet)
    assert unknown in fleet.objects() and fleet.json("gc")["backups"]["bytes"] == 5
    assert fleet.request("GET", f"{FILES}/0/model").content == b"weights"
    fleet.end("coordinator")
    assert "newer or restored" in refusal(fleet, "data")


def test_a_prefix_with_any_file_is_refused_also_behind_an_empty_page(fleet):
    fleet.s3.put_object(Bucket=BUCKET, Key=f"{fleet.prefix}/notes.txt", Body=b"notes")

    def empty_first_page(request):
        if "list-type" in request.path and "continuation-token" not in request.path:
            return request.respond(200, NO_KEYS + b"</ListBucketResult>")
        request.path = request.path.replace("continuation-token=next", "max-keys=9")
        return False

    fleet.proxy.fault = empty_first_page
    assert "it has notes.txt" in refusal(fleet, "data")


def test_a_new_coordinator_starts_although_another_one_disturbs_its_probe(fleet):
    error = f"<Error><Key>{fleet.prefix}/probe</Key><Code>UnknownError</Code><Message>UnknownError</Message></Error>"
    answers = [f"<DeleteResult>{error}</DeleteResult>".encode()] * 2

    def as_ceph(request):
        return "?delete" in request.path and answers and request.respond(200, answers.pop())

    fleet.proxy.fault = as_ceph
    fleet.coordinator()
    assert not answers and "probe" not in fleet.objects()


def test_a_backup_keeps_the_checkpoints_of_a_running_trial_until_gc_frees_them(fleet):
    fleet.coordinator(orphan_seconds=2)
    fleet.worker()
    put(fleet, "model", b"weights")
    fleet.run("sweep", "submit", program(fleet, 1000, epochs=100_000, pause=0.05))
    wait_until(lambda: fleet.json("checkpoint", "list", "last"), 180)
    offline(fleet, "data", "backup", "fleet.backup")
    (fleet.folder / "end").touch()
    wait_until(lambda: fleet.json("sweep", "show", "last")["state"] == "completed", 180)
    fleet.run("sweep", "delete", "last")
    assert fleet.request("DELETE", f"{FILES}/0/model").status == 200
    wait_for_collector(fleet)

    drill = offline(fleet, "drill", "restore", "fleet.backup", "--store", f"{fleet.store}-drill", "-o", "json")
    assert json.loads(drill)["missing"] == 0
    check_checkpoints(fleet, 1000, lambda *words: fleet.run(*words, "--data", "drill", environment=fleet.credentials))

    kept = fleet.json("gc")["backups"]
    assert kept["count"] == 1 and kept["bytes"] > 1000
    assert fleet.json("gc", "--backups", "--older-than", "1h")["backups"] == kept
    assert fleet.json("gc", "--backups", "--dry-run")["backups"]["freed_bytes"] == kept["bytes"]
    assert fleet.json("gc", "--backups")["backups"]["freed_bytes"] == kept["bytes"]
    wait_until(lambda: list(fleet.objects()) == ["fleet.json"], 180)


def test_files_of_deleted_models_and_deployments_are_freed_and_no_others(fleet):
    fleet.coordinator(orphan_seconds=4)
    fleet.worker()
    (fleet.folder / "rows.csv").write_text("x,label\n" + "".join(f"{x},{'ab'[x > 19]}\n" for x in range(40)))
    (fleet.folder / "rows.yaml").write_text(MODEL)
    fleet.run("run", "rows.yaml")
    for name in ("kept", "deleted"):
        fleet.run("model", "register", "last", name)
    fleet.run("sweep", "delete", "last")
    fleet.run("model", "delete", "deleted")

    # The spec for retraining refers to the files of a program, as it does to a pretrained network.
    spec = json.loads((fleet.folder / program(fleet, 10, epochs=1)).read_text())
    (fleet.folder / "saves.yaml").write_text(json.dumps({**spec, "data": {"dataset": "./rows.csv"}}))
    deployment = {"kind": "deployment", "name": "d", "model": "kept", "replicas": 0}
    deployment["monitor"] = {"drift": 0.2, "on_drift": {"run": "saves.yaml"}}
    (fleet.folder / "d.yaml").write_text(json.dumps(deployment))
    fleet.run("run", "saves.yaml")
    fleet.run("apply", "d.yaml")
    retrain = json.loads(fleet.json("deployment", "show", "d")["retrain"]["spec"])
    archive = f"blobs/{retrain['program']['archive']['digest']}"
    fleet.run("sweep", "delete", "saves")
    wait_for_collector(fleet)
    assert fleet.objects(archive)
    fleet.run("predict", "kept", "rows.csv")

    fleet.run("deployment", "delete", "d")
    fleet.run("model", "delete", "kept")
    wait_until(lambda: not fleet.objects(archive) and not fleet.objects("files/"), 180)


@pytest.mark.slow
@pytest.mark.parametrize("is_database_ahead", [False, True])
def test_a_fleet_restored_from_busy_coordinators_stores_what_it_confirms(tmp_path, is_database_ahead):
    def call(group, path, body=None):
        group.address = f"127.0.0.1:{group.ports[0]}"
        response = StoreFleet.request(
            group, "POST" if body else "GET", f"/api/2.0/mlflow/{path}", body and json.dumps(body)
        )
        assert response.status == 200, response.content
        return json.loads(response.content)

    def log(group, key):
        call(group, "runs/log-parameter", {"run_id": run, "key": key, "value": "1"})
        return key

    def keep_logging():
        while not stop.is_set():
            confirmed.append(log(three, f"busy{next(numbers)}"))

    confirmed, numbers, stop, backup = [], itertools.count(), threading.Event(), tmp_path / "fleet.backup"
    with coordinators(tmp_path) as three, ThreadPoolExecutor() as threads:
        run = call(three, "runs/create", {"experiment_id": "0"})["run"]["info"]["run_id"]
        loggers = [threads.submit(keep_logging) for _ in range(4)]
        try:
            wait_until(lambda: len(confirmed) > 50, 180)
            before = set(confirmed)
            subprocess.run(
                [BONFIRE, "coordinator", "backup", backup, "--data", tmp_path / str(three.leader())], check=True
            )
        finally:
            stop.set()
        for logger in loggers:
            logger.result()
    restored = tmp_path / "restored"
    subprocess.run([BONFIRE, "coordinator", "restore", backup, "--data", restored], check=True)
    if is_database_ahead:  # as in backups of earlier versions
        with closing(sqlite3.connect(restored / "runs/runs.db")) as database, database:
            database.execute("UPDATE stored SET entry = entry + 1000")
    (tmp_path / "later").mkdir()
    with coordinators(tmp_path / "later", first=restored, count=1, more=["--anew"]) as one:
        after = {log(one, f"later{number}") for number in range(10)}
        stored = {parameter["key"] for parameter in call(one, f"runs/get?run_id={run}")["run"]["data"]["params"]}
    assert before | after <= stored


def test_copies_stop_no_job_of_the_original(fleet):
    folder = fleet.folder
    (folder / "pool.toml").write_text(f"""
[[pools]]
name = "here"
kind = "command"
max = 1
idle = "2s"
worker = ["{BONFIRE}", "worker"]
start = 'cd {folder}; test ! -e started || exit 0; touch started; $BONFIRE_WORKER --address 127.0.0.1 &'
stop = 'echo $BONFIRE_JOB >> {folder}/stopped'
""")

    def start(name, port=0):
        place = ["--data", folder / name, "--port", str(port), "--config", folder / "pool.toml"]
        # A copy looks at the job only when the worker, which never connects to the copy, counts as lost.
        fleet.spawn(name, "coordinator", *place, "--worker-timeout=10s", environment=fleet.credentials)

    def stopped():
        return (folder / "stopped").read_text().split() if (folder / "stopped").exists() else []

    start("data", fleet.port)
    wait_until((fleet.data / "address").exists, 180)
    fleet.token = (fleet.data / "token").read_text().strip()
    (folder / "long.yaml").write_text(
        "kind: sweep\nversion: 1\nname: long\nmodel: { kind: noop, sleep: 1s }\ntrain: { epochs: 600 }\n"
    )
    fleet.run("sweep", "submit", "long.yaml")
    job = wait_until(lambda: fleet.json("fleet", "list"), 180)[0]["worker"]
    try:
        wait_until(lambda: "has_joined" in (fleet.data / "tokens.json").read_text(), 180)
        offline(fleet, "data", "backup", "fleet.backup")
        offline(fleet, "restored", "restore", "fleet.backup")
        shutil.copytree(fleet.data, folder / "copied")
        for name in ("restored", "copied"):
            start(name)
        for name in ("restored", "copied"):
            wait_until(lambda log=folder / f"{name}.log": "left alone" in log.read_text() or job in stopped(), 180)
        assert job not in stopped()
    finally:
        fleet.run("sweep", "cancel", "long")
    wait_until(lambda: job in stopped(), 180)
