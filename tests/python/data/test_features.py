"""Features joined to rows as they were known at their time, and looked up for a served model."""

import csv
import json
import os
import signal
import subprocess
import urllib.request

import pytest

from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

DAY = 86_400
START = 1_704_067_200

VIEW = """kind: feature_view
name: activity
entity: customer
time: at
sql: |
  select customer, at, sum(amount) over (partition by customer order by at) as spent, code from orders
ttl: 90d
"""
SWEEP = """kind: sweep
version: 1
name: churn
data:
  dataset: ./churn.csv
  label: churned
  types: { churned: categorical }
  entity: customer
  time: at
  join: [activity]
task: classification
model: { kind: mlp, hidden: [4] }
train: { epochs: 2 }
checkpoint: { every: 1 epoch, keep: { last: 1, best: 1 } }
"""


def write(path, header, rows):
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([header, *rows])


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("features")
    # Customer 3 orders nothing until the last day, when everybody gives much: a planted value of the future.
    orders = [[c, START + day * DAY, 1 + c, "007"] for c in (1, 2) for day in range(60)]
    orders += [[c, START + 80 * DAY, 1_000_000, "008"] for c in (1, 2, 3)]
    write(folder / "orders.csv", ["customer", "at", "amount", "code"], orders)
    labels = [[c, START + day * DAY + 60, "yes" if c == 1 else "no"] for c in (1, 2, 3) for day in range(10, 70)]
    write(folder / "churn.csv", ["customer", "at", "churned"], labels)
    (folder / "activity.yaml").write_text(VIEW)
    (folder / "churn.yaml").write_text(SWEEP)
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        running.run("dataset", "add", str(folder / "orders.csv"), "--type", "code=categorical")
        running.run("apply", str(folder / "activity.yaml"))
        running.run("run", str(folder / "churn.yaml"), "--quiet")
        yield running


def call(server, path, body=None):
    """Sends no content type for JSON, as `curl -d`."""
    headers = {"Authorization": f"Bearer {server.token}"}
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(server.url + path, data, headers)) as answer:
        return json.load(answer)


def test_joined_datasets_have_been_used(server):
    newest = json.loads(server.run("sweep", "list", "-o", "json"))[-1]
    expected = {"sweep": newest["sweep"], "version": newest["dataset"], "dataset": "churn.joined"}
    for name in ["churn", "activity", "churn.joined"]:
        assert expected in call(server, f"/v1/datasets/{name}/sweeps")


def test_each_row_has_what_was_known_then(server):
    file = server.folder / "joined.csv"
    server.run("dataset", "export", "churn.joined", str(file))
    with file.open(newline="") as rows:
        found = list(csv.DictReader(rows))
    assert len(found) == 180
    for row in found:
        customer, day = int(row["customer"]), (int(row["at"]) - START) // DAY
        orders = min(day + 1, 60)
        expected = "" if customer == 3 else str(orders * (1 + customer))
        assert (row["spent"], row["code"]) == (expected, "" if customer == 3 else "007")


def test_a_window_that_sees_the_future_is_refused(server):
    leak = VIEW.replace("activity", "leak").replace(" order by at", "")
    (server.folder / "leak.yaml").write_text(leak)
    with pytest.raises(AssertionError, match="uses later rows"):
        server.run("apply", str(server.folder / "leak.yaml"))
    wrong = VIEW.replace("from orders", "from others")
    (server.folder / "leak.yaml").write_text(wrong)
    done = server.attempt("apply", server.folder / "leak.yaml")
    assert done.returncode and "no such table: others\n  next: there are the datasets activity, churn" in done.stderr


def test_rows_of_a_file_get_their_features(server):
    server.run("dataset", "export", "churn.joined", str(server.folder / "joined.csv"))
    with (server.folder / "churn.csv").open(newline="") as file:
        write(server.folder / "new.csv", ["customer", "at"], [row[:2] for row in list(csv.reader(file))[1:]])
    found = {}
    for name in ["new", "joined"]:
        answers = server.folder / f"{name}.predicted.csv"
        server.run("predict", "last", str(server.folder / f"{name}.csv"), str(answers))
        found[name] = answers.read_text()
    assert found["new"] == found["joined"] and len(found["new"].splitlines()) == 181
    shown = json.loads(server.run("evaluate", "last", str(server.folder / "churn.csv"), "-o", "json"))
    assert shown["rows"] == 180


def test_a_served_model_looks_features_up(server):
    server.run("model", "register", "last", "churn")
    command = [BONFIRE, "serve", "churn", "--listen", "127.0.0.1:0", "--coordinator"]
    command += [server.url.removeprefix("http://"), "--token", server.token]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ) as process:
        address = process.stdout.readline().split()[-1]

        def ask(row):
            body = json.dumps({"rows": [row]}).encode()
            with urllib.request.urlopen(f"{address}/v1/predict", body) as answer:
                return json.load(answer)["predictions"][0]

        try:
            # The last order is older than 90 days, so nothing is known of the customer any more.
            assert ask({"customer": 1}) == ask({"spent": None, "code": None})
            view = VIEW.replace("ttl: 90d\n", "")
            (server.folder / "activity.yaml").write_text(view)
            server.run("apply", str(server.folder / "activity.yaml"))
            # The changed view needs a version that was trained with it.
            server.run("run", str(server.folder / "churn.yaml"), "--quiet")
            server.run("model", "register", "last", "churn")
            wait_until(lambda: 'version="2"' in urllib.request.urlopen(f"{address}/metrics").read().decode(), 60)
            newest = json.loads(server.run("feature", "get", "activity", "--entity", "1", "-o", "json"))
            assert ask({"customer": 1}) == ask({"spent": newest["spent"], "code": "008"})
            assert ask({"customer": 1, "spent": 5, "code": "007"}) == ask({"spent": 5, "code": "007"})
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(30)


def test_a_view_that_is_not_there_is_told_first(server):
    (server.folder / "typo.yaml").write_text(
        SWEEP.replace("[activity]", "[activty]").replace("name: churn", "name: typo")
    )
    with pytest.raises(AssertionError, match=r"data\.join: activty is not a feature view; there are activity"):
        server.run("run", str(server.folder / "typo.yaml"))


def test_a_file_does_not_replace_a_view(server):
    file = server.folder / "activity.csv"
    file.write_text((server.folder / "churn.csv").read_text())
    with pytest.raises(AssertionError, match="activity is a feature view"):
        server.run("dataset", "add", str(file))
    sweep = SWEEP.replace("./churn.csv", "./activity.csv").replace("name: churn", "name: other")
    (server.folder / "other.yaml").write_text(sweep)
    with pytest.raises(AssertionError, match=r"data\.dataset: activity is a feature view"):
        server.run("run", str(server.folder / "other.yaml"))


def test_a_view_is_computed_when_its_rows_change(server):
    shown = json.loads(server.run("feature", "show", "activity", "-o", "json"))
    assert shown["used_by"] and list(shown["from"]) == ["orders"]
    server.run("apply", str(server.folder / "activity.yaml"))
    again = json.loads(server.run("feature", "show", "activity", "-o", "json"))
    assert again["made"] == shown["made"]
    newest = json.loads(server.run("feature", "get", "activity", "--entity", "3", "-o", "json"))
    assert newest["spent"] == 1_000_000
    with pytest.raises(AssertionError, match="no row for customer 4"):
        server.run("feature", "get", "activity", "--entity", "4")
    found = call(server, "/v1/features", {"views": ["activity"], "entities": [3]})
    assert found["rows"][0]["activity"] == newest


def test_retraining_joins_the_features_again(server):
    """Runs after the model was registered."""
    deployment = "kind: deployment\nname: churn\nmodel: churn\nreplicas: 0\n"
    deployment += "monitor: { drift: 0.2, on_drift: { run: churn.yaml } }\n"
    (server.folder / "deployment.yaml").write_text(deployment)
    server.run("apply", str(server.folder / "deployment.yaml"))
    for name, row in [("orders", [3, START, 70, "009"]), ("churn", [3, START + 60, "no"])]:
        with (server.folder / f"{name}.csv").open("a", newline="") as file:
            csv.writer(file).writerow(row)
    server.run("dataset", "add", str(server.folder / "orders.csv"), "--type", "code=categorical")
    server.run("dataset", "add", str(server.folder / "churn.csv"))
    with pytest.raises(AssertionError, match="was not compared"):
        server.run("deployment", "retrain", "churn")
    sweep = call(server, "/v1/deployments/churn")["retrainings"][-1]["sweep"]
    sweeps = json.loads(server.run("sweep", "list", "-o", "json"))
    (trained,) = [one["dataset"] for one in sweeps if one["sweep"] == sweep]
    server.run("dataset", "export", f"churn.joined@{trained}", str(server.folder / "joined.csv"))
    with (server.folder / "joined.csv").open(newline="") as rows:
        found = list(csv.DictReader(rows))
    assert len(found) == 181
    assert (found[-1]["customer"], found[-1]["spent"], found[-1]["code"]) == ("3", "70", "009")


def test_views_have_their_own_entities_and_serve_what_training_sees(server):
    folder, future = server.folder, 4_000_000_000
    ratings = [[f"00{m}", START, START + 9, m * 100] for m in (1, 2, 3)]
    # Recorded earlier, not recorded at all, and not valid yet.
    ratings += [["001", START, START + 5, -1], ["001", START + 1, "", -2], ["001", future, START, -3]]
    write(folder / "shops.csv", ["merchant", "at", "recorded", "amount"], ratings)
    server.run("dataset", "add", str(folder / "shops.csv"), "--type", "merchant=categorical")
    view = (
        "kind: feature_view\nname: ratings\nentity: merchant\ntime: at\ncreated: recorded\nsql: select * from shops\n"
    )
    (folder / "ratings.yaml").write_text(view)
    server.run("apply", str(folder / "ratings.yaml"))
    payments = [[1 + n % 2, f"00{1 + n % 3}", START + 20 * DAY, n, ["yes", "no"][n % 3 % 2]] for n in range(60)]
    write(folder / "payments.csv", ["customer", "merchant", "at", "amount", "churned"], payments)
    sweep = SWEEP.replace("./churn.csv", "./payments.csv").replace("name: churn", "name: fraud")
    (folder / "fraud.yaml").write_text(sweep.replace("[activity]", "[activity, ratings]"))
    server.run("run", str(folder / "fraud.yaml"), "--quiet")
    server.run("run", str(folder / "fraud.yaml"), "--quiet", "--resume")
    server.run("dataset", "export", "payments.joined", str(folder / "joined.csv"))
    with (folder / "joined.csv").open(newline="") as rows:
        assert {(row["merchant"], row["ratings.amount"]) for row in csv.DictReader(rows)} == {
            (str(m), str(m * 100)) for m in (1, 2, 3)
        }
    for name in ["payments", "joined"]:
        server.run("predict", "last", str(folder / f"{name}.csv"), str(folder / f"{name}.predicted.csv"))
    assert (folder / "payments.predicted.csv").read_text() == (folder / "joined.predicted.csv").read_text()

    server.run("model", "register", "last", "fraud")
    command = [BONFIRE, "serve", "fraud", "--listen", "127.0.0.1:0", "--coordinator"]
    command += [server.url.removeprefix("http://"), "--token", server.token]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        address = process.stdout.readline().split()[-1]

        def ask(**row):
            body = json.dumps({"rows": [row | {"spent": 50}]}).encode()
            with urllib.request.urlopen(f"{address}/v1/predict", body) as answer:
                return json.load(answer)["predictions"][0]

        try:
            expected = ask(customer=2, amount=5, **{"ratings.amount": 100})
            assert ask(customer=2, amount=5, merchant=1) == ask(customer=2, amount=5, merchant="001") == expected
            assert ask(customer=2, amount=5, merchant=2) != expected
            # Neither is the customer taken for the merchant, nor the amount of the view for that of the payment.
            for row in [{"amount": 5}, {"merchant": 1}]:
                with pytest.raises(urllib.request.HTTPError, match=r"Error 4\d\d"):
                    ask(customer=2, **row)
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(30)

    write(folder / "payments.csv", ["customer", "seller", "at", "amount", "churned"], payments)
    with pytest.raises(AssertionError, match="the entity merchant of ratings"):
        server.run("run", str(folder / "fraud.yaml"))
