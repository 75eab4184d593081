"""Tidying up, old files and a machine that hangs do not make worse what is served."""

import json
import os
import signal
import sqlite3
import subprocess
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from support.deployed import Served, by_sum, by_x, table
from support.fleet import fleet
from support.paths import BONFIRE
from support.ports import claim_block
from support.servers import call
from support.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("served") / "data", "--workers", "1", "--slots", "2") as running:
        yield running


def said(server, *words):
    """What a command that succeeds prints besides its result."""
    done = subprocess.run([BONFIRE, *words, "--data", server.data], capture_output=True, text=True, check=True)
    return done.stderr


def refusal(server, path, body=None):
    headers = {"Authorization": f"Bearer {server.token}", "Content-Type": "application/json"}
    request = urllib.request.Request(server.url + path, json.dumps(body or {}).encode(), headers, method="DELETE")
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(request)
    return refused.value.read().decode()


def write(path, rows):
    path.write_text("".join(",".join(map(str, row)) + "\n" for row in [rows[0], *map(dict.values, rows)]))
    return str(path)


def test_what_a_deployment_needs_is_not_deleted(server, tmp_path):
    served = Served(server, tmp_path, table(200, by_sum), alias="live")
    name, needs = served.name, f"the deployment {served.name}"
    first = f"{name}@{served.json('dataset', 'show', name)['version']}"
    served.add(table(300, by_sum))
    server.run("sweep", "delete", "last")
    with pytest.raises(AssertionError, match=needs):
        server.run("dataset", "delete", first)
    assert needs in refusal(server, "/api/2.0/mlflow/registered-models/alias", {"name": name, "alias": "live"})
    folder = served.json("model", "show", name)["versions"][0]["source"].split(":")[1]
    for path in ["/registered", folder, f"{folder}/model.json"]:
        assert needs in refusal(server, f"/api/2.0/mlflow-artifacts/artifacts{path}")
    served.model = name
    served.apply()
    with pytest.raises(AssertionError, match=needs):
        server.run("model", "delete", f"{name}@1")

    server.run("deployment", "delete", name)
    server.run("dataset", "delete", first)
    assert "its training rows were deleted" in said(server, "apply", str(tmp_path / "deployment.yaml"))
    # The worker remembers having prepared these rows, but the fleet has deleted the result.
    served.add(table(200, by_sum))
    server.run("run", str(tmp_path / "spec.yaml"))
    server.run("model", "register", "best", name)


def test_a_retraining_keeps_its_rows_and_its_sweep(server, tmp_path):
    old = table(200, by_sum)
    served = Served(server, tmp_path, old)
    served.spec["train"] = {"epochs": 1_000_000}
    served.apply()
    served.add(old + table(400, by_x, first=200))
    call(server, f"/v1/deployments/{served.name}/retrainings", {})
    sweep = wait_until(lambda: served.last()["sweep"], 180)
    deletions = [("dataset", "delete", f"{served.name}.held-out"), ("sweep", "delete", sweep)]
    for words in deletions:
        with pytest.raises(AssertionError, match=f"the deployment {served.name}"):
            server.run(*words)
    server.run("sweep", "cancel", sweep)
    wait_until(lambda: served.last()["ended"], 180)
    for words in deletions:
        server.run(*words)


@pytest.mark.slow
def test_the_file_of_a_spec_puts_no_old_rows_back(server, tmp_path):
    def newest():
        return served.json("dataset", "show", "days")["rows"]

    days = write(tmp_path / "days.csv", table(200, by_sum))
    served = Served(server, tmp_path, table(10, by_sum), data={"dataset": "./days.csv"})
    deployment, spec = str(tmp_path / "deployment.yaml"), str(tmp_path / "spec.yaml")
    # New rows in the file count, and its earlier ones do not.
    for count in [300, 200]:
        write(tmp_path / "days.csv", table(count, by_sum))
        served.apply()
        assert newest() == 300
    # It is the same file from another folder.
    write(tmp_path / "days.csv", table(310, by_sum))
    (tmp_path / "link").symlink_to(tmp_path)
    assert "310 rows instead of 300" in said(server, "apply", str(tmp_path / "link" / "deployment.yaml"))
    assert newest() == 310
    # Fewer rows do not count, also if they are no stored version, and if a sweep has the same spec.
    write(tmp_path / "days.csv", table(250, by_sum))
    for file in [deployment, spec]:
        assert f"bonfire dataset add {days} --name days" in said(server, "apply", file) and newest() == 310
    assert "nothing to do" in server.run("apply", spec)
    # Nor do more rows from an old copy: the newest version may be a sliding window.
    os.utime(write(tmp_path / "days.csv", table(350, by_sum)), (0, 0))
    assert "it was written before the newest version" in said(server, "apply", deployment) and newest() == 310
    assert "is stored as the dataset days-old" in said(server, "run", spec) and newest() == 310
    trained = served.json("sweep", "list")[-1]["dataset"]
    assert served.json("dataset", "show", f"days-old@{trained}")["rows"] == 350
    # Nobody knows whether rows that the fleet does not have are older than those from elsewhere.
    server.run("dataset", "add", write(tmp_path / "nightly.csv", table(400, by_sum)), "--name", "days")
    write(tmp_path / "days.csv", table(100, by_sum))
    assert f"{days} is not read" in said(server, "apply", deployment) and newest() == 400
    applied = served.write("applied.yaml", served.spec | {"name": "applied"})
    assert f"{days} is not read" in said(server, "apply", applied) and newest() == 400

    write(tmp_path / "days.csv", table(300, by_sum))
    assert "an earlier version of days" in said(server, "run", spec) and newest() == 400
    trained = served.json("sweep", "list")[-1]["dataset"]
    assert served.json("dataset", "show", f"days@{trained}")["rows"] == 300
    server.run("deployment", "delete", served.name)
    server.run("apply", served.write("other.yaml", served.spec | {"name": "other"}))
    assert newest() == 400


def test_views_follow_new_rows_or_are_out_of_date(server, tmp_path):
    def add(**last):
        rows = [{"who": 1, "at": 100, **dict.fromkeys(last, 1)}, {"who": 1, "at": 200, **last}]
        return said(server, "dataset", "add", write(tmp_path / "orders.csv", rows))

    def state():
        views = json.loads(server.run("feature", "list", "-o", "json"))
        found = call(server, "/v1/features", {"views": ["doubled"], "entities": [1]})["rows"][0]["doubled"]
        return found["amount"], [view["out_of_date"] for name, view in views.items() if name in ("paid", "doubled")]

    add(amount=10)
    for name, amount, source in [("paid", "amount", "orders"), ("doubled", "2 * amount as amount", "paid")]:
        view = {"kind": "feature_view", "name": name, "entity": "who", "time": "at"}
        (tmp_path / "view.yaml").write_text(json.dumps(view | {"sql": f"select who, at, {amount} from {source}"}))
        server.run("apply", str(tmp_path / "view.yaml"))
    add(amount=50)
    assert state() == (100, [False, False])
    assert "the feature view paid is out of date" in add(renamed=70)
    assert state() == (100, [True, True])
    for words in [("show", "doubled"), ("get", "doubled", "--entity", "1")]:
        assert "doubled is out of date, because the rows of orders" in said(server, "feature", *words)


def test_the_file_of_a_followed_dataset_puts_no_old_rows_back(server, tmp_path):
    def apply(**document):
        (tmp_path / "file.yaml").write_text(json.dumps(document))
        return said(server, "apply", str(tmp_path / "file.yaml"))

    def apply_rows(count, amount=1, times=None):
        url = write(tmp_path / "sales.csv", [{"who": who, "at": 100, "amount": amount} for who in range(count)])
        os.utime(url, times)
        return "bonfire dataset update sales" in apply(kind="dataset", name="sales", source={"url": url})

    def newest():
        return json.loads(server.run("dataset", "show", "sales", "-o", "json"))["rows"]

    apply_rows(5)
    apply(kind="feature_view", name="sold", entity="who", time="at", dataset="sales")
    assert not apply_rows(7) and not apply_rows(7, amount=2)
    assert apply_rows(9, times=(0, 0)) and newest() == 7
    for count in [7, 5, 6]:
        assert apply_rows(count) and newest() == 7
    server.run("dataset", "update", "sales")
    assert newest() == 6
    server.run("feature", "delete", "sold")


@pytest.mark.parametrize("source", [{"url": "window.csv"}, {"url": "sqlite:window.db", "table": "t"}])
def test_a_fresh_copy_of_an_old_window_is_told_by_its_times(server, tmp_path, source):
    def apply(**document):
        (tmp_path / "file.yaml").write_text(json.dumps(document))
        return said(server, "apply", str(tmp_path / "file.yaml"))

    def apply_window(first):
        rows = [{"who": at % 3, "at": at, "rent": 1} for at in range(first, first + 20)]
        write(tmp_path / "window.csv", rows)
        with closing(sqlite3.connect(tmp_path / "window.db")) as database, database:
            database.executescript("DROP TABLE IF EXISTS t; CREATE TABLE t (who, at, rent)")
            database.executemany("INSERT INTO t VALUES (:who, :at, :rent)", rows)
        text = apply(kind="dataset", name="window", source=source)
        columns = json.loads(server.run("dataset", "show", "window", "-o", "json"))["columns"]
        return "its column at ends earlier" in text, columns[1]["max"]

    apply_window(200)
    apply(kind="feature_view", name="rents", entity="who", time="at", dataset="window")
    assert [apply_window(first) for first in (210, 205, 220)] == [(False, 229), (True, 229), (False, 239)]
    server.run("feature", "delete", "rents")
    server.run("dataset", "delete", "window")


def test_views_that_a_served_view_reads_are_not_changed(server, tmp_path):
    def apply(name, source, amount="amount"):
        view = {"kind": "feature_view", "name": name, "entity": "x", "time": "day"}
        (tmp_path / "view.yaml").write_text(json.dumps(view | {"sql": f"select x, day, {amount} from {source}"}))
        server.run("apply", str(tmp_path / "view.yaml"))

    rows = [row | {"x": row["day"] % 5} for row in table(100, by_sum)]
    server.run("dataset", "add", write(tmp_path / "visits.csv", rows))
    apply("low", "visits", "y as amount")
    for name, source in [("middle", "low"), ("top", "middle"), ("beside", "low")]:
        apply(name, source)
    served = Served(server, tmp_path, rows, data={"entity": "x", "time": "day", "join": ["top"], "drop": []})
    with pytest.raises(AssertionError, match=f"low is not changed.*{served.name}@1.*through the view top"):
        apply("low", "visits", "2 * y as amount")
    apply("beside", "low", "2 * amount as amount")

    server.run("model", "register", "best", served.name)
    assert "falls back" in said(server, "model", "delete", f"{served.name}@2")
    server.run("deployment", "delete", served.name)

    def predict():
        return served.read("predict", served.name, str(tmp_path / "rows.csv"))

    # A model that is not in use allows the change, and is refused until it is undone.
    before = predict()
    apply("low", "visits", "2 * y as amount")
    for use in [predict, served.apply, lambda: server.run("model", "register", "best", served.name)]:
        with pytest.raises(AssertionError, match="the feature view low has changed since"):
            use()
    # MLflow's clients can give it an alias all the same.
    call(server, "/api/2.0/mlflow/registered-models/alias", {"name": served.name, "alias": "live", "version": "1"})
    apply("low", "visits", "y as amount")
    assert predict() == before


def family(pid):
    children = [child for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]
    return [pid, *(one for child in children for one in family(int(child)))]


def test_servers_are_spread_and_one_that_hangs_fails_no_request(server, tmp_path):
    def workers():
        document = call(server, "/v1/deployments/two")
        trials = [one["trial"] for one in document["replicas"]] if document["status"]["done"] else []
        return {served.json("trial", "why", trial)["attempts"][-1]["worker"] for trial in trials}

    def predict(_):
        return call(server, "/serve/two/v1/predict", {"rows": [{"x": 2, "y": 2}]})["predictions"][0]["class"]

    served = Served(server, tmp_path, table(200, by_sum))
    file = {"kind": "deployment", "name": "two", "model": served.name, "replicas": 2}
    server.run("apply", served.write("two.yaml", file))
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token, "--address", "127.0.0.1"]
    allowed = claim_block()
    place += ["--ports", f"{allowed[0]}-{allowed[-1]}"]
    command = [BONFIRE, "worker", "--name", "late", "--slots", "2", "--data", tmp_path / "late", *place]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as late:
        try:
            wait_until(lambda: len(workers()) == 2, 180)
            ports = [int(one["address"].split(":")[1]) for one in call(server, "/v1/deployments/two")["replicas"]]
            assert any(port in allowed for port in ports), ports
            for pid in family(late.pid):
                os.kill(pid, signal.SIGSTOP)
            with ThreadPoolExecutor(4) as pool:
                assert list(pool.map(predict, range(4))) == ["yes"] * 4
        finally:
            for pid in family(late.pid):
                os.kill(pid, signal.SIGKILL)
