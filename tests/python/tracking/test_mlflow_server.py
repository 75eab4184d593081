"""Sweeps reach MLflow's own server, where MLflow's client reads them."""

import base64
import json
import math
import os
import shlex
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections import Counter
from contextlib import contextmanager

import pytest

from support.fleet import Fleet
from support.mlflow_servers import Gateway, check_sweep, gateway, mlflow_server, no_fault
from support.paths import BONFIRE, ROOT
from support.two_copies import FIRST_LOSSES, two_copies
from support.waiting import wait_until

# Reports 30 steps. While the file `hold` exists, it waits after step 10.
SCRIPT = """
import json, os, sys, time
x, hold = float(sys.argv[1]), sys.argv[2]
with open(os.environ["BONFIRE_METRICS"], "a", buffering=1) as metrics:
    for step in range(1, 31):
        print(json.dumps({"step": step, "loss": x + abs(step - 20) / 7, "Acc@1": step / 30, "odd": 1.0}), file=metrics)
        while step == 10 and os.path.exists(hold):
            time.sleep(0.05)
"""
MODEL = {
    "task": "classification",
    "data": {"dataset": str(ROOT / "configs/data/digits.csv"), "label": "label", "batch": 256},
    "model": {"kind": "mlp", "hidden": [8]},
    "train": {"epochs": 2},
}


@pytest.fixture(scope="module")
def mlflow(tmp_path_factory):
    with mlflow_server(tmp_path_factory.mktemp("mlflow")) as server:
        yield server


@pytest.fixture
def door(mlflow):
    with gateway(mlflow) as running:
        yield running


class Folder:
    """A project without a running fleet."""

    def __init__(self, path):
        self.path, self.hold = path, path / "hold"
        (path / "code").mkdir()
        (path / "code/train.py").write_text(SCRIPT)

    def spec(self, name, **keys):
        file = self.path / "code" / f"{name}.yaml"
        file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **keys}))
        return file

    def program(self, name, values=(1, 2), **keys):
        search = {
            "objective": {"metric": "loss", "goal": "minimize"},
            "sampler": {"kind": "grid"},
            "parameters": {"x": {"values": list(values)}},
        }
        return self.spec(name, command=[sys.executable, "train.py", "{x}", str(self.hold)], search=search, **keys)

    def attempt(self, *words, **variables):
        command = [BONFIRE, *map(str, words)]
        return subprocess.run(command, cwd=self.path, env=os.environ | variables, capture_output=True, text=True)

    def json(self, *words, **variables):
        done = self.attempt(*words, "-o", "json", **variables)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    @contextmanager
    def fleet(self, *flags, **variables):
        running = Fleet(self.path / "bonfire-data")
        running.environment = os.environ | variables
        try:
            running.start_coordinator("--slots", "2", *flags, verb="up")
            yield running
        finally:
            if running.processes:
                running.end("coordinator")


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path)


def submit(fleet, spec):
    return fleet.json("sweep", "submit", spec)["sweep"]


def progress(fleet, sweep):
    return fleet.json("sweep", "show", sweep).get("mlflow")


def wait_until_sent(fleet, sweep):
    wait_until(lambda: progress(fleet, sweep)["complete"], 120, details=lambda: progress(fleet, sweep))


def scrape(fleet):
    request = urllib.request.Request(f"{fleet.url}/metrics", headers={"authorization": f"Bearer {fleet.token}"})
    return urllib.request.urlopen(request).read().decode()


@pytest.mark.slow
def test_the_main_example_arrives_whole(folder, mlflow):
    with folder.fleet("--mlflow", mlflow.url) as fleet:
        document = fleet.json("run", ROOT / "configs/digits.yaml")
        sweep, best = document["sweep"], document["best"]
        wait_until_sent(fleet, sweep)
        runs = check_sweep(fleet.json, mlflow, sweep)

        assert len(runs) == 37
        parent, winner = runs[sweep], runs[best["trial"]]
        assert mlflow.client.get_experiment(parent.info.experiment_id).name == "digits"
        assert parent.data.metrics == {"best valid.accuracy": best["value"]}
        assert winner.data.tags["example"] == "main" and winner.data.params["train.seed"] == "17"
        assert winner.data.tags["bonfire.link"] == f"{fleet.url}/trials/{best['trial']}"
        checkpoint = parent.data.tags["bonfire.best_checkpoint"]
        assert checkpoint == winner.data.tags["bonfire.best_checkpoint"]
        assert fleet.json("checkpoint", "show", checkpoint)["value"] == best["value"]
        assert "mlflow_unsent_runs{" not in scrape(fleet)


def test_changed_settings_become_tags_and_forks_inherit_curves(folder, mlflow):
    with folder.fleet("--mlflow", mlflow.url) as fleet:
        sweep = fleet.json("run", folder.spec("longer", **MODEL))["sweep"]
        wait_until_sent(fleet, sweep)
        fleet.run("trial", "resume", f"{sweep}/0", "--epochs", "3")
        fleet.run("sweep", "watch", sweep)
        fleet.run("trial", "fork", f"{sweep}/0", "--epochs", "4", "--set", "optimizer.lr=0.0001")
        fleet.run("sweep", "watch", sweep)
        wait_until_sent(fleet, sweep)

        first = check_sweep(fleet.json, mlflow, sweep)[f"{sweep}/0"]
        assert (first.data.params["train.epochs"], first.data.tags["bonfire.changed.train.epochs"]) == ("2", "3")


def test_values_arrive_while_a_trial_runs_and_once_despite_lost_answers(folder, mlflow, door):
    calls = Counter()

    def lose_first_answers(call, body, forward):
        answer = forward()
        calls[call] += 1
        return None if calls[call] in (1, 3) and call.startswith("runs/") and call != "runs/search" else answer

    door.fault = lose_first_answers
    folder.hold.touch()
    with folder.fleet("--mlflow", door.url) as fleet:
        sweep = submit(fleet, folder.program("live"))

        def has_ten_steps():
            runs = [run for name, run in mlflow.runs(sweep).items() if "/" in name]
            return [(run.info.status, len(mlflow.values(run))) for run in runs] == [("RUNNING", 30)] * 2

        wait_until(has_ten_steps, 120, details=fleet.logs)
        folder.hold.unlink()
        wait_until_sent(fleet, sweep)
        check_sweep(fleet.json, mlflow, sweep)

    # Other servers than MLflow's own would store a repeated value twice.
    batches = [body for call, _, body in door.requests if call == "runs/log-batch"]
    sent = Counter((body["run_id"], point["key"], point["step"]) for body in batches for point in body["metrics"])
    assert set(sent.values()) == {1}


@pytest.mark.slow
def test_a_sweep_that_ends_during_an_outage_arrives_after_a_restart(folder, mlflow, door):
    old = folder.json("run", folder.program("old", [1]))["sweep"]
    is_back = threading.Event()
    door.fault = lambda call, body, forward: forward() if is_back.is_set() else is_back.wait(120) and None
    with folder.fleet("--mlflow", door.url) as fleet:
        sweep = fleet.json("run", folder.program("outage"))["sweep"]
        wait_until(lambda: "does not answer" in (progress(fleet, sweep)["problem"] or ""), 60)
        assert f"{door.url} lacks a part of {sweep}" in fleet.run("sweep", "show", sweep)
        assert f'bonfire_mlflow_unsent_runs{{sweep="{sweep}",reason="unreachable"}} 3' in scrape(fleet)
        fleet.end("coordinator", kill=True)

    is_back.set()
    with folder.fleet("--mlflow", door.url) as fleet:
        wait_until_sent(fleet, sweep)
        check_sweep(fleet.json, mlflow, sweep)

        assert progress(fleet, old) is None and not mlflow.runs(old)
        token = folder.json("token", "create", "ann", "--role", "submitter")["token"]
        as_ann = ["--coordinator", fleet.address, "--token", token]
        assert folder.attempt("sweep", "send", old, *as_ann).returncode != 0 and not mlflow.runs(old)
        for _ in range(2):
            assert fleet.json("sweep", "send", old)["complete"]
        check_sweep(fleet.json, mlflow, old)

        own = folder.json("run", folder.program("own", [1]), *as_ann)["sweep"]
        assert folder.json("sweep", "send", own, *as_ann)["complete"]
        assert {run.data.tags["mlflow.user"] for run in mlflow.runs(own).values()} == {"ann"}


def test_a_refused_name_or_run_holds_up_nothing_else(folder, mlflow, door):
    def refuse_a_name(call, body, forward):
        if any(point["key"] == "odd" for point in body.get("metrics", [])):
            return 400, b'{"error_code": "INVALID_PARAMETER_VALUE", "message": "Invalid value \\"odd\\""}'
        return forward()

    door.fault = refuse_a_name
    folder.hold.touch()
    with folder.fleet("--mlflow", door.url) as fleet:
        sweep = submit(fleet, folder.program("refused"))
        wait_until(lambda: sum("loss" in run.data.metrics for run in mlflow.runs(sweep).values()) == 2, 120)
        deleted = mlflow.runs(sweep)[f"{sweep}/0"].info.run_id
        mlflow.client.delete_run(deleted)
        folder.hold.unlink()
        wait_until(lambda: progress(fleet, sweep)["settled"], 120)
        assert not progress(fleet, sweep)["complete"]

        runs = mlflow.runs(sweep)
        assert runs[sweep].info.status == runs[f"{sweep}/1"].info.status == "FINISHED"
        assert Counter(key for key, *_ in mlflow.values(runs[f"{sweep}/1"])) == {
            "loss": 30,
            "Acc_at_1": 30,
            "best loss": 1,
        }
        shown = fleet.run("sweep", "show", sweep)
        assert f"{sweep}/0: its run was deleted" in shown and f"{sweep}/1: the server finds odd invalid" in shown
        assert f'{{sweep="{sweep}",reason="refused"}} 2' in scrape(fleet)

        door.fault = no_fault
        mlflow.client.restore_run(deleted)
        assert fleet.json("sweep", "send", sweep)["refused"] == []
        check_sweep(fleet.json, mlflow, sweep)


def test_a_batch_that_is_too_large_is_divided(folder, mlflow, door):
    def limit_size(call, body, forward):
        return (413, b"<h1>Request Entity Too Large</h1>") if len(body.get("metrics", [])) > 7 else forward()

    door.fault = limit_size
    sweep = folder.json("run", folder.program("large", [1]), "--mlflow", door.url)["sweep"]
    check_sweep(folder.json, mlflow, sweep)


def test_a_refusal_is_shown_in_the_words_of_the_server(folder, door):
    door.fault = lambda call, body, forward: (403, b"Invalid Host header")
    done = folder.attempt("run", folder.program("words", [1]), "--mlflow", door.url)
    assert "Invalid Host header" in done.stderr


def test_a_busy_server_gets_the_pause_that_it_asks_for(folder, mlflow, door):
    times = []

    def be_busy_once(call, body, forward):
        if call != "runs/log-batch" and not times:
            return forward()
        times.append(time.monotonic())
        return forward() if len(times) > 1 else (429, b"")

    door.fault, door.headers = be_busy_once, {"Retry-After": "4"}
    with folder.fleet("--mlflow", door.url) as fleet:
        wait_until_sent(fleet, submit(fleet, folder.program("busy", [1])))
    assert times[1] - times[0] >= 4


@pytest.mark.slow
def test_the_workspace_and_the_login_are_those_of_mlflows_client(folder, door):
    (folder.path / ".mlflow").mkdir()
    login = "[mlflow]\nmlflow_tracking_username = ann\nmlflow_tracking_password = secret\n"
    (folder.path / ".mlflow/credentials").write_text(login)
    variables = {"HOME": str(folder.path), "MLFLOW_WORKSPACE": "vision"}
    ask = f"import mlflow; mlflow.MlflowClient('{door.url}').search_experiments()"
    subprocess.run([sys.executable, "-c", ask], env=os.environ | variables, capture_output=True, timeout=100)
    expected = (door.requests[-1][1], door.workspaces[-1])
    assert expected == (f"Basic {base64.b64encode(b'ann:secret').decode()}", "vision")

    door.requests.clear()
    door.workspaces.clear()
    folder.json("run", folder.program("login", [1]), "--mlflow", door.url, **variables)
    assert {(login, space) for (_, login, _), space in zip(door.requests, door.workspaces, strict=True)} == {expected}


def test_names_stay_apart_and_a_curve_is_that_of_the_trial(folder, mlflow):
    lines = [
        {"step": 1, "loss": 3, "a@1": 1, "a_at_1": 2, "gap": 1},
        {"step": 2, "loss": 9, "gap": math.nan},
        {"step": 2, "loss": 2},
    ]
    text = "".join(f"{json.dumps(line)}\n" for line in lines)
    (folder.path / "code/train.py").write_text(f"import os\nopen(os.environ['BONFIRE_METRICS'], 'a').write({text!r})")
    sweep = folder.json("run", folder.program("names", [1]), "--mlflow", mlflow.url)["sweep"]

    curves = {}
    for key, step, _, value in mlflow.values(mlflow.runs(sweep)[f"{sweep}/0"]):
        curves.setdefault(key, []).append((step, value))
    own = [point for point in folder.json("trial", "metrics", f"{sweep}/0") if point["key"] == "loss"]
    assert curves["loss"] == [(point["step"], repr(float(point["value"]))) for point in own]
    assert curves["gap"] == [(1, "1.0"), (2, "nan")]
    assert sorted(curve for key, curve in curves.items() if key.startswith("a_at_1")) == [[(1, "1.0")], [(1, "2.0")]]


NESTED = """
import mlflow
with mlflow.start_run():
    for fold in 1, 2:
        with mlflow.start_run(run_name=f"fold {fold}", nested=True):
            mlflow.log_metric("fold_loss", fold / 10)
    mlflow.log_metric("loss", 0.15)
"""


@pytest.mark.slow
def test_a_script_in_place_is_ranked_and_its_nested_runs_are_sent_below_its_trial(folder, mlflow):
    (folder.path / "code/train.py").write_text(NESTED)
    search = {"objective": {"metric": "loss", "goal": "minimize"}}
    spec = folder.spec("nested", command=[sys.executable, "train.py"], workdir="here", search=search)
    document = folder.json("run", spec, "--mlflow", mlflow.url, MLFLOW_TRACKING_URI=mlflow.url)
    assert document["best"]["value"] == 0.15

    trial = mlflow.runs(document["sweep"])[document["best"]["trial"]].info
    children = mlflow.client.search_runs([trial.experiment_id], f"tags.mlflow.parentRunId = '{trial.run_id}'")
    found = {run.info.run_name: (run.info.status, run.data.metrics) for run in children}
    assert found == {f"fold {fold}": ("FINISHED", {"fold_loss": fold / 10}) for fold in (1, 2)}


def test_a_local_run_says_how_to_send_the_rest(folder, mlflow, door):
    door.fault = lambda call, body, forward: (503, b"")
    done = folder.attempt("run", folder.program("later"), "--mlflow", door.url)
    assert done.returncode == 0 and "503" in done.stderr
    assert "--mlflow" in folder.attempt("sweep", "show", "last").stdout

    door.fault = no_fault
    command = done.stderr.split("Send the rest with: bonfire ")[1].splitlines()[0]
    assert folder.attempt(*shlex.split(command)).returncode == 0
    runs = check_sweep(folder.json, mlflow, "last")

    link = next(iter(runs.values())).data.tags["bonfire.link"]
    assert folder.attempt(*shlex.split(link)[1:]).returncode == 0


def test_no_secret_is_sent_or_shown(folder, mlflow, door):
    # MLflow's variable alone sends nothing.
    folder.json("run", folder.program("first", [1]), MLFLOW_TRACKING_URI=door.url)
    assert door.requests == []

    hook = f"{door.url}/hook-SECRET"
    spec = folder.program("secrets", [1], env={"SETTING": "env-SECRET"}, notify={"url": hook, "on": ["failed"]})
    named = folder.json("token", "create", "reader", "--role", "read")["token"]
    for token in [(folder.path / "bonfire-data/token").read_text(), named.upper()]:
        assert folder.json("run", spec, "--mlflow", door.url, MLFLOW_TRACKING_TOKEN=token)["state"] == "completed"
    check_sweep(folder.json, mlflow, "last")
    assert {login for _, login, _ in door.requests} == {None} and "SECRET" not in json.dumps(door.requests)

    door.requests.clear()
    door.fault = lambda call, body, forward: (401, json.dumps({"message": f"bad: {door.requests[-1][1]}"}).encode())
    login = {"MLFLOW_TRACKING_USERNAME": "ann", "MLFLOW_TRACKING_PASSWORD": "pass-SECRET", "BONFIRE_LOG": "trace"}
    done = folder.attempt("run", spec, "--mlflow", door.url, **login)
    encoded = base64.b64encode(b"ann:pass-SECRET").decode()
    assert {login for _, login, _ in door.requests} == {f"Basic {encoded}"}
    assert "401" in done.stderr and "pass-SECRET" not in done.stderr and encoded not in done.stderr


def test_a_server_with_its_own_certificate_needs_the_usual_variable(folder, mlflow):
    certificate, key = folder.path / "server.pem", folder.path / "server.key"
    request = shlex.split("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=test")
    names = ["-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(["openssl", *request, *names, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    with Gateway(mlflow) as door:
        door.socket = context.wrap_socket(door.socket, server_side=True)
        threading.Thread(target=door.serve_forever, daemon=True).start()
        url = door.url.replace("http", "https")
        done = folder.attempt("run", folder.program("tls", [1]), "--mlflow", url, MLFLOW_TRACKING_TOKEN="theirs")
        assert "certificate" in done.stderr and door.requests == []

        variables = {"MLFLOW_TRACKING_SERVER_CERT_PATH": str(certificate), "MLFLOW_TRACKING_TOKEN": "theirs"}
        assert folder.json("sweep", "send", "last", "--mlflow", url, **variables)["complete"]
        assert {login for _, login, _ in door.requests} == {"Bearer theirs"}
        door.shutdown()


def test_the_runs_of_a_deleted_sweep_do_not_stay_running(folder, mlflow, door):
    folder.hold.touch()
    with folder.fleet("--mlflow", door.url) as fleet:
        sweep = submit(fleet, folder.program("deleted", [1]))
        wait_until(lambda: any("loss" in run.data.metrics for run in mlflow.runs(sweep).values()), 120)
        door.fault = lambda call, body, forward: (503, b"")
        fleet.run("sweep", "cancel", sweep)
        wait_until(lambda: fleet.json("sweep", "show", sweep)["state"] == "cancelled")
        refused = fleet.attempt("sweep", "delete", sweep)
        assert refused.returncode == 2 and "add --force" in refused.stderr, refused.stderr
        fleet.run("sweep", "delete", sweep, "--force")

        door.fault = no_fault
        wait_until(lambda: [run.info.status for run in mlflow.runs(sweep).values()] == ["KILLED"] * 2, 120)


def test_a_pipeline_is_only_deleted_when_the_server_has_all_its_steps(folder, mlflow):
    first = folder.spec("first", command=["true"]).read_text()
    second = folder.spec("second", command=["true"], after=["first"]).read_text()
    steps = folder.path / "code/steps.yaml"
    steps.write_text(f"{first}\n---\n{second}")
    folder.json("run", steps)
    with folder.fleet("--mlflow", mlflow.url) as fleet:
        fleet.run("sweep", "send", "second")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with folder.fleet("--mlflow", f"http://127.0.0.1:{closed.getsockname()[1]}") as fleet:
            fleet.processes["send"] = subprocess.Popen(fleet.command("sweep", "send", "first"))
            wait_until(lambda: progress(fleet, "first"))
            fleet.end("send")

    refused = folder.attempt("sweep", "delete", "--pipeline", steps)
    assert refused.returncode == 2 and "nothing is deleted" in refused.stderr, refused.stderr
    assert len(folder.json("sweep", "list")) == 2
    folder.json("sweep", "send", "first", "--mlflow", mlflow.url)
    assert len(folder.json("sweep", "delete", "--pipeline", steps)["deleted"]) == 2


@pytest.mark.slow
def test_external_trials_and_what_a_program_logs_through_mlflow_arrive(folder, mlflow):
    logs = "import mlflow; mlflow.log_param('depth', 3); mlflow.set_tag('by', 'script'); mlflow.log_metric('m', 2, 5)"
    sweep = json.loads(
        folder.attempt("run", "--mlflow", mlflow.url, "-o", "json", "--", sys.executable, "-c", logs).stdout
    )["sweep"]
    data = check_sweep(folder.json, mlflow, sweep)[f"{sweep}/0"].data
    assert (data.params, data.tags["by"], data.metrics["m"]) == ({"depth": "3"}, "script", 2)

    with folder.fleet("--mlflow", mlflow.url) as fleet:
        sweep = fleet.json("sweep", "submit", ROOT / "examples/ask-tell/tune.yaml", "--set", "search.limit.trials=1")[
            "sweep"
        ]
        asked = fleet.json("trial", "ask", sweep)
        for report in (["--at", "1", "--value", "0.5"], ["--value", "0.25"]):
            fleet.run("trial", "tell", asked["trial"], "--attempt", asked["attempt"], *report)
        wait_until_sent(fleet, sweep)
        check_sweep(fleet.json, mlflow, sweep)


@pytest.mark.slow
def test_a_first_copy_that_has_finished_while_it_was_lost_gets_a_run_with_only_its_values(tmp_path, mlflow):
    def sent_losses(job):
        run = mlflow.runs(job.sweep).get(job.name)
        return [float(value) for key, _, _, value in mlflow.values(run) if key == "loss"] if run else []

    fleet = Fleet(tmp_path / "data")
    fleet.start_coordinator("--mlflow", mlflow.url)
    try:
        with two_copies(fleet) as (job, tunnel):
            (tmp_path / "end-first").touch()
            wait_until(lambda: 1 in sent_losses(job), 60)
            tunnel.is_away = False
            wait_until(lambda: fleet.json("sweep", "show", job.sweep)["state"] == "completed", 60, details=job.why)
        wait_until_sent(fleet, job.sweep)
        check_sweep(fleet.json, mlflow, job.sweep)
        assert sent_losses(job) == FIRST_LOSSES
    finally:
        fleet.end("coordinator")


@pytest.mark.slow
def test_a_restored_fleet_sends_what_it_trains_again(folder, mlflow):
    def send(*data):
        assert folder.json("sweep", "send", "last", "--mlflow", mlflow.url, *data)["complete"]

    sweep = folder.json("run", folder.spec("restored", **MODEL), "--mlflow", mlflow.url)["sweep"]
    assert folder.attempt("coordinator", "backup", "fleet.backup").returncode == 0
    folder.json("trial", "resume", "last/0", "--epochs", "6")
    send()
    abandoned = mlflow.runs(sweep)[f"{sweep}/0"].info.run_id

    # Neither a new name of the experiment nor a mistyped address loses the way to the runs.
    mlflow.client.rename_experiment(mlflow.client.get_experiment_by_name("restored").experiment_id, "renamed")
    mistyped = folder.attempt("sweep", "send", "last", "--mlflow", f"{mlflow.url}/typo")
    assert mistyped.returncode != 0 and progress(folder, sweep)["complete"]

    # The same attempt has other values now, and ends before the abandoned attempt's last step.
    assert folder.attempt("coordinator", "restore", "fleet.backup", "--data", "new").returncode == 0
    folder.json("trial", "resume", "last/0", "--epochs", "4", "--data", "new")
    send("--data", "new")
    replaced = mlflow.client.get_run(abandoned).info
    assert (replaced.run_name, replaced.status) == (f"{sweep}/0 (replaced)", "KILLED")
    check_sweep(lambda *words: folder.json(*words, "--data", "new"), mlflow, sweep)

    # This attempt gets further than the abandoned one, so the run stays.
    assert folder.attempt("coordinator", "restore", "fleet.backup", "--data", "newer").returncode == 0
    folder.json("trial", "resume", "last/0", "--epochs", "5", "--data", "newer")
    send("--data", "newer")
    check_sweep(lambda *words: folder.json(*words, "--data", "newer"), mlflow, sweep, restarted=True)
    assert mlflow.client.get_experiment_by_name("restored") is None


def test_another_server_is_refused_before_work_starts(folder):
    with socket.create_server(("127.0.0.1", 0)) as unused, folder.fleet() as fleet:
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        done = folder.attempt("run", folder.program("none"), "--mlflow", url)
        assert done.returncode == 2 and "has no MLflow server" in done.stderr
        assert fleet.json("sweep", "list") == []
