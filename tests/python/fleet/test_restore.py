"""A restored fleet is another fleet: for workers and clients that have survived, for commands, and for its store."""

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from store_programs import FILES
from support.coordinators import coordinators
from support.paths import BONFIRE
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS
from support.stores import StoreFleet, moto
from support.waiting import wait_until

# It saves in epoch 1 and waits for the file GO. Then it reports what that file said when it appeared.
PROGRAM = """
import os, pathlib, time, bonfire
go = pathlib.Path(os.environ["GO"])
if not bonfire.resume:
    pathlib.Path("state").write_text("saved")
    bonfire.log(epoch=1, loss=1000)
    bonfire.save("state", epoch=1)
go.with_suffix(".folder").write_text(os.getcwd())
go.with_suffix(".began").write_text(str(bool(bonfire.resume)))
while not go.exists():
    time.sleep(0.02)
value = int(go.read_text())
print("the value is", value, flush=True)
bonfire.log(epoch=2, loss=value)
go.with_suffix(".ended").touch()
"""
OBJECTIVE = {"metric": "loss", "goal": "minimize"}
SEARCH = {"objective": OBJECTIVE, "limit": {"trials": 9}, "parameters": {"x": {"min": 0.0, "max": 1.0}}}
EXTERNAL = {"trials": "external", "search": SEARCH}


@pytest.fixture(scope="module")
def store_port():
    with moto() as port:
        yield port


@pytest.fixture
def fleet(tmp_path, store_port):
    running = StoreFleet(tmp_path, store_port)
    yield running
    running.close()


def spec(fleet, name, **more):
    head = {"kind": "sweep", "version": 1, "name": name}
    (fleet.folder / f"{name}.yaml").write_text(json.dumps(head | more))
    return f"{name}.yaml"


def program(fleet, name):
    """In a folder of its own, which is all that is uploaded."""
    (fleet.folder / name).mkdir()
    (fleet.folder / name / "train.py").write_text(PROGRAM)
    env = {"GO": str(fleet.folder / f"{name}.go")}
    file = spec(fleet, name, command=[sys.executable, "train.py"], env=env, search={"objective": OBJECTIVE})
    return (fleet.folder / file).rename(fleet.folder / name / file)


def go(fleet, name, value):
    (fleet.folder / "value").write_text(str(value))
    (fleet.folder / "value").rename(fleet.folder / f"{name}.go")


def offline(fleet, data, *arguments):
    return fleet.attempt(*arguments, "--data", data, "-o", "json", environment=fleet.credentials)


def back_up(fleet):
    done = offline(fleet, fleet.data, "coordinator", "backup", "fleet.backup")
    assert done.returncode == 0, done.stderr


def restore(fleet, data, *more):
    """The exit code, and what is lacking."""
    done = offline(fleet, data, "coordinator", "restore", "fleet.backup", *more)
    assert done.stdout, done.stderr
    lacks = json.loads(done.stdout)["lacks"]
    assert all(name in done.stderr for name in lacks)
    return done.returncode, lacks


def start_on_disk(fleet, name):
    fleet.data = fleet.folder / name
    fleet.spawn("coordinator", "coordinator", "--data", fleet.data, "--port", str(fleet.port))
    wait_until((fleet.data / "address").exists, 180, details=fleet.logs)
    fleet.token = (fleet.data / "token").read_text().strip()


def put(fleet, name):
    assert fleet.request("PUT", f"{FILES}/0/{name}", name.encode()).status == 200


def test_reports_of_a_surviving_worker_do_not_count_also_after_a_second_restore(fleet):
    def take(name):
        """Waits for a file of the program, and deletes it."""
        file = fleet.folder / name
        wait_until(file.exists, 180, details=fleet.logs)
        text = file.read_text()
        file.unlink()
        return text

    start_on_disk(fleet, "data")
    fleet.worker()
    worker = fleet.processes["worker"]
    fleet.run("sweep", "submit", program(fleet, "ann"))
    take("ann.began")
    wait_until(lambda: fleet.json("checkpoint", "list", "ann/0"), 180)
    back_up(fleet)
    folder = take("ann.folder")
    for value in (1, 2):
        # The trial ends with a value that only the lost fleet may get. Each restored fleet gives it the attempt 2.
        fleet.end("coordinator", kill=True)
        go(fleet, "ann", value)
        take("ann.ended")
        take("ann.go")
        assert restore(fleet, f"restored{value}") == (0, [])
        start_on_disk(fleet, f"restored{value}")
        take("ann.began")
        assert take("ann.folder") == folder
    go(fleet, "ann", 3)
    wait_until(lambda: fleet.json("sweep", "show", "ann")["state"] == "completed", 180)
    trial = fleet.json("trial", "show", "ann/0")
    assert (trial["value"], trial["attempts"], trial["attempt_history"][1]["from_step"] > 0) == (3, 2, True)
    printed = [line["text"] for line in fleet.json("trial", "logs", "ann/0") if "the value" in line["text"]]
    assert printed == ["the value is 3"] and worker.poll() is None


def test_numbers_that_clients_remember_do_not_lead_to_other_things(fleet):
    def experiment(name):
        created = fleet.request("POST", "/api/2.0/mlflow/experiments/create", json.dumps({"name": name}))
        return json.loads(created.content)["experiment_id"]

    def tell(given, value):
        return fleet.attempt("trial", "tell", given["trial"], "--attempt", str(given["attempt"]), "--value", value)

    start_on_disk(fleet, "data")
    fleet.run("sweep", "submit", spec(fleet, "asked", **EXTERNAL))
    asked = [fleet.json("trial", "ask", "asked")]
    back_up(fleet)
    asked.append(fleet.json("trial", "ask", "asked"))
    experiments = [experiment("first")]
    # The watcher sleeps through the restore.
    place = ["--coordinator", fleet.address, "--token", fleet.token]
    fleet.spawn("watch", "sweep", "watch", "asked", "-o", "jsonl", *place)
    watch, shown = fleet.processes["watch"], fleet.folder / "watch.log"
    wait_until(lambda: "progress" in shown.read_text(), 180, details=fleet.logs)
    watch.send_signal(signal.SIGSTOP)
    for name in ("second", "third"):
        fleet.end("coordinator", kill=True)
        assert restore(fleet, name) == (0, [])
        start_on_disk(fleet, name)
        again = [fleet.json("trial", "ask", "asked") for _ in range(2)]
        assert [given["trial"] for given in again] == [given["trial"] for given in asked[:2]]
        for given in asked:
            refused = tell(given, "111")
            assert refused.returncode == 1 and "restored" in refused.stderr
        assert [tell(given, "2").returncode for given in again] == [0, 0]
        asked += again
        experiments.append(experiment(name))
    assert len(set(experiments)) == 3
    watch.send_signal(signal.SIGCONT)
    assert watch.wait(120) == 1 and "was restored" in shown.read_text()


def test_a_change_is_refused_if_the_flag_and_the_variable_name_different_fleets(fleet):
    def named(*arguments):
        variables = {"BONFIRE_COORDINATOR": fleet.address, "BONFIRE_TOKEN": fleet.token}
        return fleet.attempt(*arguments, environment=WITHOUT_CREDENTIALS | variables)

    start_on_disk(fleet, "data")
    fleet.run("sweep", "submit", spec(fleet, "asked", **EXTERNAL))
    back_up(fleet)
    assert named("coordinator", "restore", "fleet.backup", "--data", "drill").returncode == 0
    fleet.spawn("drill", "coordinator", "--data", fleet.folder / "drill", "--port", "0")
    wait_until((fleet.folder / "drill/address").exists, 180)
    shutil.copytree(fleet.data, fleet.folder / "copy")
    for data in ("drill", "copy", "misspelt"):
        refused = named("sweep", "cancel", "asked", "--data", data)
        assert refused.returncode == 2 and "BONFIRE_COORDINATOR" in refused.stderr
    assert named("token", "rotate", "--data", "drill").returncode == 2
    assert named("token", "create", "ann", "--role", "read", "--data", "data").returncode == 0
    read = named("sweep", "show", "asked", "--data", "drill", "-o", "json")
    assert json.loads(read.stdout)["state"] == "running" and "not the one in drill" in read.stderr
    # The variable names the fleet by another address than its directory has.
    assert named("sweep", "pause", "asked", "--data", "data").returncode == 0
    assert named("sweep", "resume", "asked", "--data", "copy", "--coordinator", fleet.address).returncode == 0


def test_a_backup_is_whole_on_a_follower_that_was_away_and_fails_on_a_stopped_one(tmp_path):
    def command(*words):
        return subprocess.run([BONFIRE, "coordinator", *words, "-o", "json"], capture_output=True, text=True)

    (tmp_path / "empty.yaml").write_text(
        "kind: sweep\nversion: 1\nname: empty\nmodel: { kind: noop }\ntrain: { epochs: 3 }\n"
    )
    file = tmp_path / "fleet.backup"
    with coordinators(tmp_path) as three:
        away = next(port for port, role in three.roles().items() if role != "leader")
        data = tmp_path / str(away)
        three.kill(away)
        three.worker("worker")
        three.run("run", str(tmp_path / "empty.yaml"))
        metrics = json.loads(three.run("trial", "metrics", "empty/0", "-o", "json"))
        for done in command("backup", file, "--data", data), command("restore", file, "--data", tmp_path / "old"):
            assert done.returncode == 1 and "is stopped" in json.loads(done.stdout)["lacks"][0]
        three.start(away)
        wait_until(lambda: three.listens(away), 180)
        for done in command("backup", file, "--data", data), command("restore", file, "--data", tmp_path / "new"):
            assert done.returncode == 0, done.stderr
        variables = {**os.environ, "BONFIRE_COORDINATOR": three.address}
        (tmp_path / "copy").mkdir()
        for name in ("format", "token", "nodes.json"):
            shutil.copy(data / name, tmp_path / "copy")
        for folder, code in (tmp_path / "new", 2), (tmp_path / "copy", 2), (data, 0):
            delete = [BONFIRE, "sweep", "delete", "empty", "--data", folder]
            assert subprocess.run(delete, env=variables, capture_output=True).returncode == code
    (tmp_path / "later").mkdir()
    with coordinators(tmp_path / "later", first=tmp_path / "new", count=1) as one:
        assert metrics and json.loads(one.run("trial", "metrics", "empty/0", "-o", "json")) == metrics


def test_a_stopped_member_warns_of_a_new_token_and_names_an_unfinished_restore(tmp_path):
    with coordinators(tmp_path) as three:
        three.wait()
        data = tmp_path / str(next(iter(three.processes)))
    done = subprocess.run([BONFIRE, "token", "rotate", "--data", data], capture_output=True, text=True, check=True)
    assert "the others accept the old token" in done.stderr
    (data / "restoring").touch()
    done = subprocess.run([BONFIRE, "sweep", "list", "--data", data], capture_output=True, text=True)
    assert "has not finished" in done.stderr


def test_files_that_a_disk_has_lost_or_damaged_are_named(fleet):
    start_on_disk(fleet, "data")
    for name in ("lost", "damaged", "whole"):
        put(fleet, name)
    stored = {file.read_bytes(): file for file in (fleet.data / "runs/files").iterdir()}
    stored[b"lost"].unlink()
    stored[b"damaged"].write_bytes(b"dama9ed")
    done = offline(fleet, "data", "coordinator", "backup", "fleet.backup")
    assert (done.returncode, json.loads(done.stdout)["lacks"]) == (1, ["file 0/lost"])
    assert restore(fleet, "drill") == (1, ["file 0/damaged", "file 0/lost"])


def test_drills_notice_a_lost_file_and_a_copy_of_the_bucket_gives_a_fleet(fleet):
    def key(name):
        return {"Bucket": BUCKET, "Key": f"{fleet.prefix}/{name}"}

    fleet.coordinator()
    put(fleet, "early")
    (early,) = fleet.objects("files/")
    put(fleet, "late")
    blind = fleet.attempt("coordinator", "backup", "blind", "--data", fleet.data, environment=WITHOUT_CREDENTIALS)
    assert blind.returncode == 0 and "would not be noticed" in blind.stderr
    back_up(fleet)
    fleet.end("coordinator")
    for copy, names in ("mirror", [early, "fleet.json"]), ("bare", [early]):
        for name in names:
            fleet.s3.copy_object(Bucket=BUCKET, Key=f"{fleet.prefix}-{copy}/{name}", CopySource=key(name))
    assert restore(fleet, "first", "--store", f"{fleet.store}-drill") == (0, [])
    for name, store in ("beside", f"{fleet.store}-2"), ("nested", f"{fleet.store}/drill"):
        done = offline(fleet, name, "coordinator", "restore", "fleet.backup", "--store", store)
        is_nested = name == "nested"
        assert (done.returncode, f"is inside {fleet.store}," in done.stderr) == (2 * is_nested, is_nested)
    fleet.s3.delete_object(**key(early))
    done = offline(fleet, fleet.data, "coordinator", "backup", "later.backup")
    assert (done.returncode, json.loads(done.stdout)["lacks"]) == (1, ["file 0/early"])
    code, (lost,) = restore(fleet, "second", "--store", f"{fleet.store}-drill")
    assert code == 1 and lost.startswith("file 0/early (gone from the store of the backup")
    assert restore(fleet, "third", "--store", f"{fleet.store}-new") == (1, ["file 0/early"])

    def bucket_is_gone(request):
        is_live = any(f"{fleet.prefix}{slash}" in request.path for slash in ("/", "%2F"))
        return is_live and request.respond(404, b"<Error><Code>NoSuchBucket</Code></Error>")

    fleet.proxy.fault, live = bucket_is_gone, fleet.store
    for copy in ("mirror", "bare"):
        fleet.data, fleet.store = fleet.folder / copy, f"{live}-{copy}"
        code, (access, lost) = restore(fleet, copy, "--store", fleet.store)
        assert (code, lost) == (1, "file 0/late") and live in access
        fleet.coordinator()
        assert fleet.request("GET", f"{FILES}/0/early").content == b"early"
        fleet.end("coordinator")


def test_commands_that_only_read_a_copy_leave_the_store_as_it_is(fleet):
    (fleet.folder / "rows.csv").write_text("x,y\n1,2\n3,4\n")
    fleet.coordinator()
    fleet.run("dataset", "add", "rows.csv")
    fleet.run("sweep", "submit", spec(fleet, "asked", **EXTERNAL))
    fleet.run("sweep", "cancel", "asked")
    # After a crash, taking the store would also wait for 30 seconds.
    fleet.end("coordinator", kill=True)
    shutil.copytree(fleet.data, fleet.folder / "copy")
    methods = []
    fleet.proxy.fault = lambda request: methods.append(request.command)
    for words in ["dataset", "export", "rows", "out.csv"], ["gc", "--dry-run"], ["sweep", "watch", "asked"]:
        done = offline(fleet, "copy", *words)
        assert done.stdout, done.stderr
    assert set(methods) == {"GET"} and "3,4" in (fleet.folder / "out.csv").read_text()
    fleet.coordinator()
    put(fleet, "model")


@pytest.mark.parametrize("kind", ["wants no quotes", "ignores conditions"])
def test_stores_differ_in_conditional_writes(fleet, kind):
    def change_condition(request):
        if tag := request.headers["If-Match"]:
            del request.headers["If-Match"]
            if kind == "wants no quotes":
                if '"' in tag:
                    return request.respond(412, b"<Error><Code>PreconditionFailed</Code></Error>")
                request.headers["If-Match"] = f'"{tag}"'
        return False

    fleet.proxy.fault = change_condition
    for name in ("first", "second"):
        fleet.coordinator()
        put(fleet, name)
        fleet.end("coordinator")
    assert ("ignores conditional writes" in fleet.logs()) == (kind == "ignores conditions")


def test_in_a_bucket_with_versions_the_leader_only_writes_its_stamp_when_it_is_asked(fleet):
    def versions():
        return len(fleet.s3.list_object_versions(Bucket="versions", Prefix="fleet/fleet.json")["Versions"])

    fleet.s3.create_bucket(Bucket="versions")
    fleet.s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    fleet.store = "s3://versions/fleet"
    fleet.coordinator()
    fleet.end("coordinator")
    fleet.coordinator()
    before, methods = versions(), []
    fleet.proxy.fault = lambda request: request.path.endswith("fleet.json") and methods.append(request.command)
    put(fleet, "model")
    wait_until(lambda: methods, 180)
    back_up(fleet)
    assert versions() == before
    refused = offline(fleet, "second", "coordinator", "restore", "fleet.backup")
    assert "still runs" in refused.stderr and versions() == before + 2
