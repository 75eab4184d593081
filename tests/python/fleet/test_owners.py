"""People share a fleet: each has their own `last`, a submitter keeps to its own work, and all see the queue."""

import json
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import contextmanager

import pytest

from support.fleet import Fleet
from support.paths import BONFIRE
from support.waiting import wait_until

MLFLOW = "/api/2.0/mlflow"
FILES = "/api/2.0/mlflow-artifacts/artifacts"
SECRET = "hunter2-of-bob"
HEAD = "kind: sweep\nversion: 1\n"
SAVER = "import bonfire\nopen('w', 'w').close()\nbonfire.log(epoch=1, loss=1.0)\nbonfire.save('w')\n"
LOGGER = """
import json, os, urllib.error, urllib.request

def post(call, **body):
    url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/" + call
    try:
        return urllib.request.urlopen(url, json.dumps(body).encode()).status
    except urllib.error.HTTPError as error:
        return error.code

own_run = post("runs/set-tag", run_id=os.environ["MLFLOW_RUN_ID"], key="k", value="v")
print("statuses:", own_run, *(post("model-versions/create", name=name, source="s3://b/m") for name in ["anns", "bobs"]))
"""
ROLES = {
    "ann": ["submitter", "--max-priority", "5", "--max-gpus", "1"],
    "bob": ["submitter"],
    "cy": ["user"],
    "new": ["user"],
}


class User(Fleet):
    """Has a token and a folder."""

    def __init__(self, data, name):
        super().__init__(data)
        self.folder = self.cwd = data.parent / name
        if not self.folder.exists():
            self.folder.mkdir()
            create = [BONFIRE, "token", "create", name, "--data", data, "--role", *ROLES[name]]
            (data.parent / f"{name}.token").write_bytes(subprocess.check_output(create))
        self.token = (data.parent / f"{name}.token").read_text().strip()

    def json(self, *arguments):
        return json.loads(self.run(*arguments, "-o", "json"))

    def refused(self, words, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode != 0 and words in done.stderr, (arguments, done.stdout, done.stderr)

    def write(self, name, text):
        (self.folder / f"{name}.yaml").write_text(f"{HEAD}name: {name}\n{text}\n")
        return f"{name}.yaml"

    def sleep(self, name, resources):
        spec = self.write(name, f"command: [sleep, '600']\nfiles: []\nresources: {{ {resources} }}")
        return self.run("sweep", "submit", spec).strip()

    def http(self, method, path, body=None):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        try:
            with urllib.request.urlopen(urllib.request.Request(self.url + path, data, headers, method=method)) as found:
                return found.status, found.read().decode(errors="replace")
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def ask(self, path, body=None, method=None):
        status, text = self.http(method or ("GET" if body is None else "POST"), path, body)
        assert status == 200, (path, text)
        return json.loads(text)


@contextmanager
def team(folder):
    """A coordinator, and a worker with two GPUs that only programs can use. Yields the users by name."""
    data, processes = folder / "data", []
    (data / "address").unlink(missing_ok=True)

    def start(*arguments):
        with (folder / f"{arguments[0]}.log").open("w") as log:
            processes.append(subprocess.Popen([BONFIRE, *arguments], stdout=log, stderr=log))

    try:
        start("coordinator", "--data", data, "--port", "0")
        wait_until(lambda: (data / "address").exists() and (data / "worker-token").exists(), process=processes[0])
        join = ["--coordinator", Fleet(data).url, "--token-file", data / "worker-token", "--address", "127.0.0.1"]
        start("worker", *join, "--name", "box", "--slots", "2", "--gpus", "4,5", "--data", folder / "worker")
        users = {name: User(data, name) for name in ROLES}
        wait_until(lambda: users["cy"].ask("/v1/fleet")["workers"], process=processes[1])
        yield users
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(60)


@pytest.fixture(scope="module")
def users(tmp_path_factory):
    """Ann and then Bob have run a program with a checkpoint, and registered its model."""
    with team(tmp_path_factory.mktemp("owners")) as users:
        for name, value in [("ann", "of-ann"), ("bob", SECRET)]:
            user = users[name]
            (user.folder / "save.py").write_text(SAVER)
            program = f"command: [{sys.executable}, save.py]\nenv: {{ GREETING: {value} }}\n"
            program += "serve: { command: [cat] }"
            user.sweep = user.json("run", user.write(name, program))["sweep"]
            user.run("model", "register", "last", f"{name}s")
        yield users


def test_last_is_ones_own_and_never_changes_a_colleagues(users):
    ann, bob, new = users["ann"], users["bob"], users["new"]
    assert ann.json("sweep", "show", "last")["sweep"] == ann.sweep
    assert ann.ask("/v1/trials/best")["trial"] == f"{ann.sweep}/0"
    assert ann.ask("/v1/checkpoints/last/0")["trial"] == f"{ann.sweep}/0"
    before = new.ask("/v1/sweeps/last")
    assert (before["sweep"], before["owner"]) == (bob.sweep, "bob")
    step = new.ask("/v1/checkpoints/last/0")["step"]
    for command in [
        *(f"sweep {verb} last" for verb in ["delete", "cancel", "pause", "resume", "retry"]),
        *(f"trial {verb} best" for verb in ["stop", "resume", "fork", "refit"]),
        "sweep edit last --set resources.priority=1",
        "trial ask last",
        "trial tell last/0 --attempt 1 --value 1",
        f"trial artifact add last {bob.folder / 'save.py'}",
        f"checkpoint delete last/0@{step}",
        "model register best mine",
    ]:
        new.refused("your own newest sweep", *command.split())
    assert new.http("POST", "/v1/sweeps/last/cancel")[0] == 404
    new.refused("no sweep", "run", str(bob.folder / "bob.yaml"), "--resume")
    assert bob.json("run", "bob.yaml", "--resume")["sweep"] == bob.sweep
    assert new.ask("/v1/sweeps/last") == before
    assert [row["sweep"] for row in new.json("sweep", "list", "--user", "bob")] == [bob.sweep]


def test_a_submitter_changes_only_its_own_sweeps(users):
    ann, theirs = users["ann"], users["bob"].sweep
    for command in [
        *(f"sweep {verb} {theirs}" for verb in ["delete", "cancel", "pause"]),
        f"sweep edit {theirs} --set resources.priority=1",
        f"trial stop {theirs}/0",
        f"trial resume {theirs}/0 --epochs 9",
        f"trial fork {theirs}/0",
        f"trial ask {theirs}",
        f"trial tell {theirs}/0 --attempt 1 --value 1",
        f"trial artifact add {theirs}/0 save.py",
        f"checkpoint delete {ann.ask(f'/v1/checkpoints/{theirs}/0')['checkpoint']}",
    ]:
        ann.refused("belongs to bob", *command.split())
    assert ann.http("POST", f"/v1/sweeps/{theirs}/resume")[0] == 403
    for command in ["fleet drain box", "fleet resume box", "gc"]:
        ann.refused("role submitter", *command.split())
    ann.run("trial", "artifact", "add", f"{ann.sweep}/0", "save.py")
    users["cy"].run("trial", "artifact", "add", f"{theirs}/0", str(ann.folder / "save.py"))


def changes_of(user, name):
    """Creates one of each thing in MLflow's API, and returns all requests that change them."""
    experiment = user.ask(f"{MLFLOW}/experiments/create", {"name": name})
    forged = [{"key": "bonfire.owner", "value": "ann"}]
    id = user.ask(f"{MLFLOW}/runs/create", experiment | {"tags": forged})["run"]["info"]["run_id"]
    logged = user.ask(f"{MLFLOW}/logged-models", experiment)["model"]["info"]
    user.ask(f"{MLFLOW}/registered-models/create", {"name": name})
    pair, run = {"key": "k", "value": "1"}, {"run_id": id}
    model, version = {"name": name}, {"name": name, "version": "1"}
    folders = [f"{experiment['experiment_id']}/{id}/artifacts", logged["artifact_uri"].split(":/")[1]]
    files = [f"{FILES}/{folder}/file" for folder in [*folders, f"registered/{name}/0"]]
    logged = f"logged-models/{logged['model_id']}"
    described = {"artifact_path": "m", "flavors": {}, "run_id": id, "utc_time_created": "2026-01-01"}
    calls = [
        ("POST experiments/set-experiment-tag", experiment | pair),
        *((f"POST runs/{call}", run | pair) for call in ["set-tag", "delete-tag", "log-parameter", "update"]),
        ("POST runs/log-metric", run | {"key": "k", "value": 1, "timestamp": 1}),
        ("POST runs/log-model", run | {"model_json": json.dumps(described)}),
        *((f"POST runs/{call}", run) for call in ["log-batch", "log-inputs", "outputs", "delete", "restore"]),
        (f"PATCH {logged}/tags", {"tags": [pair]}),
        (f"POST {logged}/params", {"params": [pair]}),
        (f"DELETE {logged}/tags/k", {}),
        ("POST model-versions/create", model | {"source": "s3://bucket/model"}),
        ("POST model-versions/transition-stage", version | {"stage": "Staging"}),
        ("POST registered-models/alias", version | {"alias": "a"}),
        ("DELETE registered-models/alias", model | {"alias": "a"}),
    ]
    for area, named in [("model-versions", version), ("registered-models", model)]:
        calls += [(call.format(area), named | pair) for call in ["PATCH {}/update", "POST {}/set-tag"]]
        calls += [(f"DELETE {area}/delete-tag", named | pair)]
    calls += [(f"DELETE {logged}", {}), ("DELETE model-versions/delete", version)]
    calls += [("POST registered-models/rename", model | {"new_name": name + "2"})]
    requests = [(method, file, b"") for file in files for method in ["PUT", "DELETE"]]
    return requests + [(call.split()[0], f"{MLFLOW}/{call.split()[1]}", body) for call, body in calls]


def test_a_submitter_changes_only_its_own_runs_and_models(users):
    ann, bob = users["ann"], users["bob"]
    for request in changes_of(bob, "of-bob"):
        assert ann.http(*request)[0] == 403, request
        status, text = bob.http(*request)
        assert status == 200, (request, text)
    for path in [f"{FILES}/0", f"{FILES}/registered", f"{FILES}/registered/bobs"]:
        assert ann.http("DELETE", path)[0] == 403, path
    ann.refused("belongs to bob", "model", "delete", "bobs")
    ann.refused("belongs to bob", "model", "register", ann.sweep, "bobs")
    bob.run("model", "delete", "of-bob2")


def test_the_trial_of_a_submitter_has_no_more_rights_than_its_owner(users):
    ann = users["ann"]
    (ann.folder / "log.py").write_text(LOGGER)
    ann.run("run", ann.write("log", f"command: [{sys.executable}, log.py]"))
    assert "statuses: 200 200 403" in ann.run("trial", "logs", "last")


def test_a_submitter_changes_only_its_own_datasets(users):
    ann, bob = users["ann"], users["bob"]
    model = "task: regression\ndata: { dataset: ./rows.csv, label: y }\nmodel: { kind: linear }\ntrain: { epochs: 1 }"
    for user, slope in [(bob, 2), (ann, 3)]:
        (user.folder / "rows.csv").write_text("x,y\n" + "".join(f"{x / 7},{slope * x}\n" for x in range(50)))
    bob.run("dataset", "add", "rows.csv")
    sweep = ann.json("run", ann.write("line", model))["sweep"]
    assert ann.json("run", "line.yaml", "--resume")["sweep"] == sweep
    found = {one["name"]: (one["owner"], len(one["versions"])) for one in ann.json("dataset", "list")}
    assert found == {"rows": ("bob", 1), "rows-ann": ("ann", 1)}
    assert [one["name"] for one in ann.json("dataset", "list", "--user", "bob")] == ["rows"]
    ann.refused("belongs to bob", "dataset", "add", "rows.csv")
    ann.refused("belongs to bob", "dataset", "delete", "rows")
    bob.ask("/v1/sources/rows", {"url": "https://example.org/?key=1"}, "PUT")
    assert bob.ask("/v1/sources/rows")["url"]
    assert ann.http("GET", "/v1/sources/rows")[0] == 403
    assert ann.http("PUT", "/v1/sources/rows", {})[0] == 403
    ann.run("sweep", "delete", "last")
    ann.run("dataset", "delete", "rows-ann")


def test_a_submitter_joins_the_view_and_the_rows_of_a_colleague(users):
    ann, bob = users["ann"], users["bob"]
    (bob.folder / "orders.csv").write_text("id,at,spent\n" + "".join(f"{n},1704067200,{n / 3}\n" for n in range(40)))
    (bob.folder / "labels.csv").write_text("id,at,y\n" + "".join(f"{n},1704153600,{n / 7}\n" for n in range(40)))
    view = "kind: feature_view\nname: {}\nentity: id\ntime: at\ndataset: orders\n"
    model = "task: regression\nmodel: { kind: linear }\ntrain: { epochs: 1 }\n"
    model += "data: { dataset: labels, label: y, entity: id, time: at, join: [VIEW] }"
    for name in ["orders", "labels"]:
        bob.run("dataset", "add", f"{name}.csv")
    for name in ["spending", "buying"]:
        (bob.folder / "view.yaml").write_text(view.format(name))
        bob.run("apply", "view.yaml")
    bob.run("run", bob.write("joins", model.replace("VIEW", "spending")))
    sweep = ann.json("run", ann.write("joins", model.replace("VIEW", "buying")))["sweep"]
    assert ann.json("run", "joins.yaml", "--resume")["sweep"] == sweep
    assert [one["name"] for one in ann.json("dataset", "list", "--user", "ann")] == ["labels.joined-ann"]
    stored = ann.ask("/v1/sources/buying")
    assert len(stored["joins"]) == 1
    for change in [{"joins": []}, {"made": "0", "joins": [*stored["joins"], ["a", "b"]]}]:
        assert ann.http("PUT", "/v1/sources/buying", stored | change)[0] == 403
    for user in [ann, bob]:
        user.run("sweep", "delete", "last")


def test_a_submitter_does_not_see_the_env_of_others(users):
    ann, bob, cy = users["ann"], users["bob"], users["cy"]
    spec = {"kind": "deployment", "name": "d", "model": "bobs@1", "replicas": 0, "env": {"GREETING": SECRET}}
    retrain = {"spec": bob.http("GET", f"/v1/sweeps/{bob.sweep}/spec")[1]}
    cy.ask("/v1/deployments/d", {"name": "d", "model": "bobs", "spec": spec, "retrain": retrain}, "PUT")
    folder = ann.json("model", "show", "bobs")["versions"][0]["source"].split(":/")[1]
    trial = f"/v1/trials/{bob.sweep}/0"
    # The files of a program include its spec, and their digest is enough to download them.
    archive = bob.ask(trial)["files"]
    for path in [f"/v1/sweeps/{bob.sweep}/spec", trial, "/v1/deployments", f"{FILES}/{folder}/model.json"]:
        status, text = ann.http("GET", path)
        assert status == 200 and "GREETING" in text and SECRET not in text and archive not in text, text
        assert SECRET in cy.http("GET", path)[1], path
    cy.ask("/v1/deployments/d", method="DELETE")
    assert bob.json("trial", "show", f"{bob.sweep}/0")["spec"]["env"] == {"GREETING": SECRET}
    assert ann.json("trial", "show", f"{bob.sweep}/0")["spec"]["env"] == {"GREETING": "***"}
    # An edit would put its values into the history, which all can read.
    bob.refused("env", "sweep", "edit", bob.sweep, "--set", "env={ GREETING: new }")
    assert ann.http("GET", f"{FILES}/{folder}/files.tar.zst")[0] == 403
    ann.refused("env of a colleague", "model", "register", f"{bob.sweep}/0", "copy")


def test_a_submitter_keeps_to_its_limits(users):
    ann, cy = users["ann"], users["cy"]
    for setting, words in [
        ("resources.priority=6", "allows at most 5"),
        ("resources.gpu=2", "allows at most 1"),
        ("tracking.tags={ bonfire.deployment: d }", "tags of deployments"),
    ]:
        ann.refused(words, "sweep", "submit", "ann.yaml", "--set", setting)
    text = f"{HEAD}name: a\nmodel: {{ kind: noop }}\nresources: {{ priority: 6 }}"
    status, answer = ann.http("POST", "/v1/sweeps", text.encode())
    assert (status, json.loads(answer)["problems"][0]["path"]) == (400, "resources.priority")
    spec = ann.write("waits", "model: { kind: noop }\nresources: { labels: { at: nowhere } }")
    name = ann.run("sweep", "submit", spec).strip()
    ann.run("sweep", "edit", name, "--set", "resources.priority=5")
    ann.refused("allows at most 5", "sweep", "edit", name, "--set", "resources.priority=6")
    cy.run("sweep", "edit", name, "--set", "resources.priority=9")
    ann.run("sweep", "pause", name)
    ann.refused("allows at most 5", "sweep", "resume", name)
    ann.run("sweep", "cancel", name)
    step = ann.ask(f"/v1/checkpoints/{ann.sweep}/0")["checkpoint"]
    ann.refused("allows at most 1", "trial", "fork", step, "--set", "resources.gpu=2")


def test_the_queue_shows_gpus_and_their_hours_outlast_restarts_and_sweeps(tmp_path):
    def hours():
        return {one["user"]: one["gpu_hours"] for one in cy.ask("/v1/queue")["users"]}

    def wait_for_gpus(count):
        wait_until(lambda: cy.ask("/v1/queue")["gpus_used"] == count, 60, details=lambda: cy.run("queue"))

    with team(tmp_path) as users:
        ann, bob, cy = users["ann"], users["bob"], users["cy"]
        began = time.time()
        first = ann.sleep("first", "gpu: 1")
        wait_for_gpus(1)
        seen = time.time()
        limited = ann.sleep("limited", "gpu: 1")
        large = bob.sleep("large", "gpu: 2")
        wait_until(lambda: len(cy.ask("/v1/queue")["waiting"]) == 2)
        queue = cy.json("queue")
        [running] = queue["running"]
        assert (running["trial"], running["owner"], running["worker"]) == (f"{first}/0", "ann", "box")
        assert (queue["gpus"], running["gpus"], len(running["devices"])) == (2, 1, 1)
        assert [(one["sweep"], one["gpus"]) for one in queue["waiting"]] == [(large, 2), (limited, 1)]
        assert "ann" in queue["waiting"][1]["reason"]
        assert [one["position"] for one in cy.json("queue", "--user", "ann")["waiting"]] == [2]
        assert re.search(rf"{large} +bob +2 +0 +1 .*{large} waits: ", cy.run("queue"), re.S)
        assert re.search(rf"{large} +bob +waiting", cy.run("sweep", "list"))
        assert [(row["state"], "waiting" in row) for row in cy.ask("/v1/sweeps")][:2] == [
            ("running", False),
            ("running", True),
        ]
        bob.refused("belongs to ann", "sweep", "cancel", "--user", "ann")
        cancelled = time.time()
        assert ann.json("sweep", "cancel", "--user", "ann") == {"cancelled": [limited, first]}
        wait_for_gpus(2)
        assert cancelled - seen - 0.01 <= hours()["ann"] * 3600 <= time.time() - began + 0.01
        cy.run("sweep", "cancel", large)
        wait_until(lambda: all(row["state"] == "cancelled" for row in cy.ask("/v1/sweeps")))
        before = hours()
        for sweep in [first, limited, large]:
            cy.run("sweep", "delete", sweep)
    with team(tmp_path) as users:
        cy = users["cy"]
        assert hours() == before and before["bob"] > 0
        metric = re.search(r'bonfire_gpu_hours_total\{user="ann"\} (\S+)', cy.http("GET", "/metrics")[1])
        assert float(metric[1]) == pytest.approx(before["ann"])
