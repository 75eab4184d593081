"""Runs that MLflow's client wrote to a folder, or to another server, are taken over whole."""

import math
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from support.paths import BONFIRE, ROOT

os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
os.environ["MLFLOW_ALLOW_FILE_STORE"] = "true"

from mlflow import MlflowClient

from support.fleet import fleet

LOSSES = [(0, 0.9), (1, math.nan), (2, 0.3)]


def written(client, folder):
    """A run with everything that is taken over; its id."""
    experiment = client.create_experiment("old one")
    run = client.create_run(experiment, run_name="first: #1").info.run_id
    client.log_param(run, "net/kind", "cnn: 'a'")
    client.set_tag(run, "note", "two\nlines")
    for step, loss in LOSSES:
        client.log_metric(run, "val/loss", loss, timestamp=1000 + step, step=step)
    (folder / "plot.txt").write_text("a plot")
    client.log_artifact(run, str(folder / "plot.txt"), "my plots")
    client.set_terminated(run, "FAILED")
    return run


def check(client, run, folder):
    found = client.get_run(run)
    assert (found.info.run_name, found.info.status) == ("first: #1", "FAILED")
    assert (found.data.params["net/kind"], found.data.tags["note"]) == ("cnn: 'a'", "two\nlines")
    points = [(point.step, point.value) for point in client.get_metric_history(run, "val/loss")]
    assert repr(points) == repr(LOSSES)
    assert client.get_experiment(found.info.experiment_id).name == "old one"
    folder.mkdir()
    loaded = client.download_artifacts(run, "my plots/plot.txt", str(folder))
    assert Path(loaded).read_text() == "a plot"


def test_a_folder_and_a_server_are_taken_over(tmp_path, monkeypatch):
    run = written(MlflowClient(f"file:{tmp_path / 'mlruns'}"), tmp_path)
    with fleet(tmp_path / "first") as first, fleet(tmp_path / "second") as second:
        monkeypatch.setenv("MLFLOW_TRACKING_URI", first.url)
        monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", first.token)
        for _ in range(2):  # the second time there is nothing new
            first.run("import", "mlflow", str(tmp_path))
        check(MlflowClient(first.url), run, tmp_path / "a")
        monkeypatch.delenv("MLFLOW_TRACKING_URI")  # the first fleet proves that the token is its own
        second.run("import", "mlflow", first.url, "--experiment", "old one")
        monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", second.token)
        check(MlflowClient(second.url), run, tmp_path / "b")


def test_imported_trials_outlast_gc(tmp_path, monkeypatch):
    sweep = ["run", ROOT / "configs/noop.yaml", "--set=search.limit.trials=2"]
    with fleet(tmp_path / "first") as first, fleet(tmp_path / "second") as second:
        name = first.json(*sweep)["sweep"]
        monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", first.token)
        second.run("import", "mlflow", first.url)
        second.run(*sweep)
        second.run("gc")

        monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", second.token)
        client = MlflowClient(second.url)
        experiments = [one.experiment_id for one in client.search_experiments()]
        found = client.search_runs(experiments, f"tags.`imported.bonfire.sweep` = '{name}'")
        assert sorted(run.info.run_name for run in found) == [f"{name}/0", f"{name}/1"]
        assert all("valid.loss" in run.data.metrics for run in found)


class Stranger(BaseHTTPRequestHandler):
    """Notes each login, and refuses it. Pretends to have any token."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.logins.append(self.headers["Authorization"])
        self.send_response(401)
        self.end_headers()

    def do_GET(self):
        self.server.logins += self.headers.get_all("Authorization", [])
        self.send_response(200)
        self.send_header("bonfire-token-proof", self.headers["bonfire-token-proof"])
        self.end_headers()

    def log_message(self, *_):
        pass


def test_a_token_of_a_fleet_reaches_no_other_server(tmp_path):
    with fleet(tmp_path / "data") as own, HTTPServer(("127.0.0.1", 0), Stranger) as stranger:
        threading.Thread(target=stranger.serve_forever, args=[0.01], daemon=True).start()
        url = f"http://127.0.0.1:{stranger.server_port}"
        create = [BONFIRE, "token", "create", "ann", "--role", "user", "--data", own.data]
        named, other = own.execute(create).stdout.strip(), "12" * 32
        local, remote = [BONFIRE, "import", "mlflow", url, "--data", own.data], own.command("import", "mlflow", url)
        for command, token, uri, is_sent in [
            (local, own.token, "", False),
            (local, named, url, False),
            (remote, own.token, "", False),
            (remote, named, own.url, False),
            (remote, named, "", False),
            (remote, f"{other}.{other}", "", False),
            (remote, other, url, True),
            (remote, "theirs", own.url, True),
        ]:
            stranger.logins = []
            done = own.execute(command, {"MLFLOW_TRACKING_TOKEN": token, "MLFLOW_TRACKING_URI": uri})
            assert stranger.logins == [f"Bearer {token}" if is_sent else None], done.stderr
            assert ("set the server's own" in done.stderr or "set this server's own" in done.stderr) != is_sent
        stranger.shutdown()


def test_what_cannot_be_read_is_named(tmp_path):
    (tmp_path / "mlflow.db").touch()
    command = [BONFIRE, "import", "mlflow", str(tmp_path), "--data", str(tmp_path / "data")]
    refused = subprocess.run(command, capture_output=True, text=True)
    assert refused.returncode == 2 and "mlflow server --backend-store-uri" in refused.stderr
    assert not (tmp_path / "data").exists()
