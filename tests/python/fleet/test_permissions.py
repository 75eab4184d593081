"""Trials and servers work on a worker whose token has the role `worker`, and servers ask for their own token."""

import json
import os
import socket
import subprocess
import sys
import urllib.error
import urllib.request

import pytest

from support.fleet import Fleet
from support.paths import BONFIRE
from support.servers import DIGITS, digits, served
from support.waiting import wait_until

SCRIPT = """
import pathlib
import mlflow

client = mlflow.MlflowClient()
mlflow.set_experiment("scripts")
mlflow.set_experiment_tag("team", "red")
with mlflow.start_run() as run:
    mlflow.log_param("depth", 3)
    mlflow.log_metric("loss", 0.5, step=1)
    with mlflow.start_run(nested=True, run_name="fold"):
        mlflow.log_text("a fold", "fold.txt")
    logged = mlflow.initialize_logged_model(name="net")
    pathlib.Path("MLmodel").write_text("flavors: {}")
    client.log_model_artifact(logged.model_id, "MLmodel")
    mlflow.finalize_logged_model(logged.model_id, "READY")
    version = mlflow.register_model(f"models:/{logged.model_id}", "net", tags={"by": "trial"})
found = mlflow.search_runs(filter_string="attributes.run_name = 'fold'", output_format="list")
assert [fold.data.tags["mlflow.parentRunId"] for fold in found] == [run.info.run_id]
loaded = mlflow.artifacts.download_artifacts(f"models:/net/{version.version}")
assert pathlib.Path(loaded, "MLmodel").read_text() == "flavors: {}"
for forbidden in [
    lambda: client.set_registered_model_alias("net", "production", version.version),
    lambda: client.delete_registered_model("net"),
    lambda: client.log_model_artifact(logged.model_id, "MLmodel"),
]:
    try:
        forbidden()
    except Exception as error:
        assert "PERMISSION_DENIED" in str(error) or "403" in str(error), error
    else:
        raise SystemExit("it was allowed")
"""
SPEC = f"""
kind: sweep
version: 1
name: script
command: [{sys.executable}, script.py]
files: [script.py]
env: {{ MLFLOW_DISABLE_TELEMETRY: "true" }}
retry: {{ attempts: 1 }}
"""
LINEAR = f"""
kind: sweep
version: 1
name: linear
data: {{ dataset: {DIGITS}, label: label }}
task: classification
model: {{ kind: linear }}
train: {{ epochs: 1 }}
notify: {{ url: "http://127.0.0.1:0/TOP", on: [failed] }}
"""
DEPLOYMENT = """
kind: deployment
name: digits
model: digits@production
monitor: { drift: 5, notify: { url: "http://127.0.0.1:0/TOP" }, on_drift: { run: linear.yaml, shadow: true } }
"""


def create_token(data, role):
    command = [BONFIRE, "token", "create", role, "--role", role, "--data", data]
    return subprocess.check_output(command, text=True).strip()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("permissions")
    data, processes = folder / "data", []

    def start(*arguments):
        with (folder / f"{arguments[0]}.log").open("w") as log:
            processes.append(subprocess.Popen([BONFIRE, *arguments], stdout=log, stderr=log, umask=0o022))

    try:
        start("coordinator", "--data", data, "--port", "0")
        wait_until((data / "address").exists, 120)
        running = Fleet(data)
        running.folder = folder
        running.user = Fleet(data)
        running.user.token, token = create_token(data, "user"), create_token(data, "worker")
        address = ["--coordinator", running.url.removeprefix("http://"), "--address", "127.0.0.1"]
        start("worker", *address, "--token", token, "--slots", "2", "--data", folder / "copies")
        (folder / "linear.yaml").write_text(LINEAR)
        running.run("run", str(folder / "linear.yaml"), "--quiet")
        running.run("model", "register", "last", "digits", "--alias", "production")
        yield running
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(60)


def status(url, **headers):
    """The status of the response to a request for a prediction."""
    body = json.dumps({"rows": digits()[0][:1]}).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=60) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def test_a_trial_does_what_scripts_do_but_does_not_move_aliases(server):
    (server.folder / "script.py").write_text(SCRIPT)
    (server.folder / "script.yaml").write_text(SPEC)
    server.run("run", str(server.folder / "script.yaml"), "--quiet")
    trial = json.loads(server.run("trial", "show", "last", "-o", "json"))
    assert trial["state"] == "completed", server.run("trial", "logs", "last")


def test_a_deployment_serves_reports_and_retrains_without_showing_addresses(server):
    (server.folder / "deployment.yaml").write_text(DEPLOYMENT)
    shown = server.user.run("apply", str(server.folder / "deployment.yaml"), "-o", "json")
    assert status(f"{server.url}/serve/digits/v1/predict", Authorization=f"Bearer {server.token}") == 200
    server.user.run("deployment", "retrain", "digits")
    shown += server.user.run("deployment", "list", "-o", "json") + server.run("trial", "show", "last", "-o", "json")
    server.run("model", "card", "digits@production", str(server.folder / "card.md"))
    assert "TOP" not in shown + (server.folder / "card.md").read_text()
    assert "nothing to do" in server.run("apply", str(server.folder / "linear.yaml"))
    # A server sends its counts every ten seconds, and while it is being stopped.
    server.run("deployment", "delete", "digits")
    monitor = ["model", "monitor", "digits@1", "-o", "json", "--data", server.data]
    wait_until(lambda: b'"p10"' in subprocess.run([BONFIRE, *monitor], capture_output=True).stdout, 120)


def test_worker_folders_are_private(server):
    assert (server.folder / "copies").stat().st_mode & 0o077 == 0


def test_a_server_on_loopback_refuses_foreign_pages_and_asks_for_a_set_token(server, monkeypatch):
    assert "BONFIRE_SERVE_TOKEN" not in os.environ
    with served(server, "digits@1") as address:
        url = f"http://{address}/v1/predict"
        assert status(url, Origin="https://other.example") == 403
        assert status(url, Host="models.example", Origin="https://models.example") == 200
    monkeypatch.setenv("BONFIRE_SERVE_TOKEN", "key")
    with served(server, "digits@1") as address:
        url = f"http://{address}/v1/predict"
        assert (status(url), status(url, Authorization="Bearer key")) == (401, 200)


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@pytest.mark.parametrize("password", ["TOP@ss/w:rdTOP", "TOP/b@TOP", "TOP?a#TOP"])
def test_no_part_of_a_password_is_printed(tmp_path, closed_port, password):
    login = f"ann:{password}@127.0.0.1:{closed_port}"
    (tmp_path / "data.yaml").write_text(f"kind: dataset\nname: a\nsource: {{ url: 'mysql://{login}/a', tabel: t }}\n")
    (tmp_path / "sweep.yaml").write_text(LINEAR.replace(str(DIGITS), f"'postgres://{login}/a'").replace("0/TOP", "0"))
    for command in [
        ["dataset", "add", f"postgres://{login}/shop", "--table", "t"],
        ["dataset", "add", f"mysql://{login}/shop", "--table", "t"],
        ["dataset", "add", f"oracle://{login}/shop"],
        ["dataset", "add", "a.csv", f"postgres://{login}/shop"],
        ["apply", "data.yaml"],
        ["validate", "sweep.yaml"],
    ]:
        done = subprocess.run([BONFIRE, *command], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode != 0 and "error" in done.stderr, command
        assert "TOP" not in done.stdout + done.stderr, command
