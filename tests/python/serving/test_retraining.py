"""What a retraining trains on, and when its model may replace the served one. scikit-learn checks the comparison."""

import contextlib
import json
import subprocess
import urllib.request

import numpy
import pytest
from scipy import stats
from sklearn.metrics import accuracy_score, mean_squared_error

from support.deployed import Served, by_sum, by_x, table
from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("retraining") / "data", "--workers", "2") as running:
        yield running


def test_a_better_model_is_refitted_and_may_differ(server, tmp_path):
    old, new = table(200, by_sum), table(1000, by_x, first=200)
    served = Served(server, tmp_path, old, alias="live")
    served.add(old + new)
    record = served.retrain()

    held_out = served.held_out(record)
    assert [int(row["day"]) for row in held_out] == list(range(960, 1200))
    labels, comparison = [row["label"] for row in held_out], record["comparison"]
    assert comparison["served"] == pytest.approx(accuracy_score(labels, served.predict(f"{served.name}@1")))
    assert comparison["new"] == pytest.approx(accuracy_score(labels, served.predict(record["sweep"])))
    assert comparison["new"] > 0.9 > comparison["served"]
    # For an accuracy, the jackknife gives the confidence interval of the mean gain of the 20 parts.
    before, after = (numpy.equal(labels, served.predict(model)) * 1 for model in [f"{served.name}@1", record["sweep"]])
    assert comparison["margin"] == pytest.approx(
        stats.t.ppf(0.975, 19) * stats.sem((after - before).reshape(-1, 20).mean(0)), rel=1e-3
    )
    [searched] = [row["dataset"] for row in served.json("sweep", "list") if row["sweep"] == record["sweep"]]
    searched = served.read("dataset", "export", f"{served.name}.training@{searched}")
    assert [int(row["day"]) for row in searched] == list(range(960))

    description = served.description(2)
    assert description["dataset_version"] == record["data"]["dataset"].split("@")[1]
    assert description["spec"]["data"]["split"]["by"] == "none"
    rollout = served.json("rollout", "status", served.name)
    assert (rollout["version"], rollout["differ"], record["state"]) == (2, 1.0, "rolling out")
    server.run("rollout", "abort", served.name)
    wait_until(lambda: served.last()["state"] == "ended", 180)
    shown = server.run("deployment", "show", served.name)
    assert "accuracy on the newest 240 rows" in shown and "was aborted" in shown and "1200 rows" in shown, shown
    wait_until(lambda: not [row for row in served.json("sweep", "list") if "bonfire.retraining" in row["tags"]], 180)


def test_a_refitted_version_is_only_replaced_by_another_one(server, tmp_path):
    old = table(200, by_sum)
    served = Served(server, tmp_path, old)
    served.add(old + table(1000, by_x, first=200))
    assert served.retrain()["replaced"]
    record = served.retrain_in_vain()
    assert "0 are new to the served version" in record["not_compared"] and record["refit"] and not record["version"]
    server.run(*record["reason"].split(": bonfire ")[1].split())
    description = served.description(3)
    assert description["spec"]["data"]["split"]["by"] == "none"
    assert description["dataset_version"] == served.description(2)["dataset_version"]


@pytest.mark.parametrize("timed", [False, True])
def test_rounded_rows_are_not_new(server, tmp_path, timed):
    def rounded(rows):
        return [{name: round(value, 2) for name, value in row.items()} for row in rows]

    old, new = table(1000, lambda x, y: x + y), table(100, lambda x, y: x, first=1000)
    data = {"split": {"by": "time", "column": "day"}, "drop": []} if timed else {}
    served = Served(server, tmp_path, old, task="regression", data=data)
    served.add(rounded(new + old[::-1] if timed else old + new))
    with contextlib.suppress(AssertionError):  # the new model may be worse
        served.retrain()
    assert [int(row["day"]) for row in served.held_out(served.last())] == list(range(1050, 1100))


def test_whole_new_groups_are_held_out_without_rows_of_no_weight(server, tmp_path):
    def in_groups(rows, groups):
        return [row | {"who": groups[row["day"] % len(groups)], "w": int(row["day"] % 7 > 0)} for row in rows]

    old, new = in_groups(table(500, by_sum), range(50)), in_groups(table(400, by_x, first=500), range(30, 70))
    served = Served(server, tmp_path, old, data={"split": {"by": "group", "column": "who"}, "weight": "w"})
    served.add(old + new)
    with contextlib.suppress(AssertionError):  # the new model may be no better
        served.retrain()
    held_out = served.held_out(served.last())
    groups = {int(row["who"]) for row in held_out}
    assert min(groups) >= 50 and 9 <= len(groups) <= 11
    assert [int(row["day"]) for row in held_out] == [row["day"] for row in new if row["who"] in groups and row["w"]]


def test_accuracy_decides_if_the_objective_does_not(server, tmp_path):
    """No held-out row is positive, so both models have an F1 score of 0."""
    old, search = table(500, by_x), {"objective": {"metric": "valid.f1"}}
    served = Served(server, tmp_path, old, data={"positive": "yes"}, search=search)
    newest = [row | {"x": -abs(row["x"]), "label": "no"} for row in table(200, by_x, first=700)]
    served.add(old + [row | {"x": -abs(row["x"])} for row in table(200, lambda x, y: "yes", first=500)] + newest)
    with pytest.raises(AssertionError, match="the new model has a worse accuracy"):
        served.retrain()


def test_an_empty_column_or_other_classes_are_named(server, tmp_path):
    rows = table(200, by_sum)
    served = Served(server, tmp_path, rows, data={"positive": "yes"})
    for changed, said in [
        ([row | {"y": ""} for row in rows], '"y", which the served version reads, is empty'),
        ([row | {"label": row["label"] + "!"} for row in rows], "does not fit the newest rows: data.positive"),
    ]:
        served.add(changed)
        with pytest.raises(AssertionError, match=said):
            served.retrain()
    # A column in data.drop may go.
    served.add([{name: row[name] for name in ["x", "y", "label"]} for row in rows])
    assert served.retrain_in_vain()["sweep"]


def test_the_served_model_stays_if_the_rows_cannot_tell(server, tmp_path):
    """All held-out rows are so far from the boundary that both models get them right."""
    old = table(300, by_x)
    served = Served(server, tmp_path, old)
    served.add(old + [row for row in table(400, by_x, first=300) if abs(row["x"]) > 1])
    record = served.retrain_in_vain("cannot tell the two models apart")
    assert (record["comparison"]["new"], record["comparison"]["served"], record["version"]) == (1, 1, None)


def test_a_better_model_with_another_class_does_not_take_over(server, tmp_path):
    old = table(200, by_sum)
    served = Served(server, tmp_path, old, alias="live")
    served.add(old + table(1000, lambda x, y: "maybe" if y > 2 else by_x(x, y), first=200))
    record = served.retrain_in_vain(r'version 2 has other classes \(new: "maybe"\)')
    assert record["comparison"]["new"] > record["comparison"]["served"] + record["comparison"]["margin"]


def test_a_worse_model_is_not_registered(server, tmp_path):
    old = table(200, lambda x, y: x + y)
    served = Served(
        server, tmp_path, old, task="regression", data={"split": {"by": "time", "column": "day"}, "drop": []}
    )
    # The newest rows come first, and only the rows before them have wrong labels.
    served.add(table(100, lambda x, y: x + y, first=900) + old + table(300, lambda x, y: -x, first=200))
    with pytest.raises(AssertionError, match="nothing is rolled out: the new model has a worse rmse"):
        served.retrain()
    record = served.last()
    held_out = served.held_out(record)
    assert sorted(int(row["day"]) for row in held_out) == [*range(480, 500), *range(900, 1000)]
    labels, predictions = [float(row["label"]) for row in held_out], list(map(float, served.predict(served.name)))
    assert record["comparison"]["served"] == pytest.approx(mean_squared_error(labels, predictions) ** 0.5, rel=1e-4)
    assert (record["refit"], len(served.json("model", "show", served.name)["versions"])) == (None, 1)


def test_a_split_by_time_trains_on_new_rows(server, tmp_path):
    def in_shop(rows, shop):
        return [row | {"shop": shop} for row in rows]

    old, new = in_shop(table(1500, lambda x, y: x), "old"), in_shop(table(400, lambda x, y: x + 5, first=1500), "new")
    data = {"split": {"by": "time", "column": "day"}, "drop": []}
    served = Served(server, tmp_path, old, task="regression", data=data)
    served.add(old + new)
    comparison = served.retrain()["comparison"]
    assert comparison["new"] < 1 and comparison["served"] > 4, comparison


def test_the_validation_rows_are_the_newest_too(server, tmp_path):
    def add_valid(first):
        rows = "".join(f"{r['day']},{r['x']},{r['y']},{r['label']}\n" for r in table(50, by_sum, first))
        (tmp_path / "valid.csv").write_text("day,x,y,label\n" + rows)
        added = server.run("dataset", "add", str(tmp_path / "valid.csv"), "--name", "own-valid", "-o", "json")
        return json.loads(added)["version"]

    add_valid(1000)
    served = Served(server, tmp_path, table(200, by_sum), alias="live", data={"valid": "own-valid"})
    newest = add_valid(2000)
    served.retrain_in_vain()
    assert served.description(2)["spec"]["data"]["valid"].startswith(f"own-valid@{newest}")


def test_each_version_gets_its_own_views(server, tmp_path):
    """Both views call their feature m. Only that of the second one decides the label."""
    rows = table(1000, by_x)
    (tmp_path / "events.csv").write_text("who,day,x,y\n" + "".join(f"{r['day']},0,{r['x']},{r['y']}\n" for r in rows))
    server.run("dataset", "add", str(tmp_path / "events.csv"))
    for name, value in [("rough", "x + y"), ("exact", "100 + x")]:
        view = {"kind": "feature_view", "name": name, "entity": "who", "time": "day"}
        (tmp_path / "view.yaml").write_text(json.dumps(view | {"sql": f"select who, day, {value} as m from events"}))
        server.run("apply", str(tmp_path / "view.yaml"))
    rows = [{"who": row["day"], "day": 1 + row["day"], "label": row["label"]} for row in rows]
    data = {"entity": "who", "time": "day", "join": ["rough"], "drop": []}
    served = Served(server, tmp_path, rows[:400], alias="live", data=data)
    served.spec["data"]["join"] = ["exact"]
    served.apply(canary=[100], step_time="1h")
    served.add(rows)
    comparison = served.retrain()["comparison"]

    newest = rows[800:]
    (tmp_path / "held-out.csv").write_text("who,day\n" + "".join(f"{row['who']},{row['day']}\n" for row in newest))
    old, new = (served.predict(f"{served.name}@{version}") for version in [1, 2])
    assert comparison["served"] == pytest.approx(accuracy_score([row["label"] for row in newest], old))
    assert comparison["new"] > 0.9 > comparison["served"] > 0.65

    command = [BONFIRE, "serve", served.model, "--listen=127.0.0.1:0", "--data", server.data]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            address = "http://" + process.stdout.readline().split("http://")[1].strip()
            body = json.dumps({"rows": [{"who": row["who"]} for row in newest]}).encode()

            def ask():
                return json.load(urllib.request.urlopen(f"{address}/v1/predict", body))

            wait_until(lambda: ask()["version"] == "2", 180)
            assert [row["class"] for row in ask()["predictions"]] == new
        finally:
            process.terminate()


def test_a_new_column_cannot_hide_a_feature(server, tmp_path):
    rows = table(400, by_x)
    (tmp_path / "scores.csv").write_text("who,day,x\n" + "".join(f"{r['day']},0,{r['x']}\n" for r in rows))
    server.run("dataset", "add", str(tmp_path / "scores.csv"))
    view = {"kind": "feature_view", "name": "scored", "entity": "who", "time": "day"}
    (tmp_path / "view.yaml").write_text(json.dumps(view | {"sql": "select who, day, x, 2 * x as score from scores"}))
    server.run("apply", str(tmp_path / "view.yaml"))
    rows = [{"who": row["day"], "day": 1 + row["day"], "x": row["y"], "label": row["label"]} for row in rows]
    served = Served(
        server, tmp_path, rows, "live", data={"entity": "who", "time": "day", "join": ["scored"], "drop": []}
    )

    served.add([row | {"score": row["day"] % 7} for row in rows])
    with pytest.raises(AssertionError, match='reads "score" from the view scored'):
        served.retrain()
    assert len(served.json("model", "show", served.name)["versions"]) == 1

    # The table and the view have both had an x from the start.
    served.add(rows)
    served.retrain_in_vain()
    assert served.columns(2) == served.columns(1) and {"x", "scored.x", "score"} <= set(served.columns(1))


def test_views_in_another_order_are_named_as_the_cause(server, tmp_path):
    rows = table(200, by_x)
    (tmp_path / "points.csv").write_text("who,day,x,y\n" + "".join(f"{r['day']},0,{r['x']},{r['y']}\n" for r in rows))
    server.run("dataset", "add", str(tmp_path / "points.csv"))
    for name in "xy":
        view = {"kind": "feature_view", "name": f"of-{name}", "entity": "who", "time": "day"}
        (tmp_path / "view.yaml").write_text(json.dumps(view | {"sql": f"select who, day, {name} as m from points"}))
        server.run("apply", str(tmp_path / "view.yaml"))
    rows = [{"who": row["day"], "day": 1 + row["day"], "label": row["label"]} for row in rows]
    served = Served(server, tmp_path, rows, data={"entity": "who", "time": "day", "join": ["of-x", "of-y"], "drop": []})
    served.spec["data"]["join"].reverse()
    served.apply()
    with pytest.raises(AssertionError, match=r"list its views as before \(of-x, of-y\)"):
        served.retrain()


def test_only_the_spec_changes_the_columns(server, tmp_path):
    old = table(200, by_sum)
    served = Served(server, tmp_path, old, alias="live")
    served.add([row | {"extra": row["day"] % 7, "other": row["day"] % 5} for row in old])
    record = served.retrain_in_vain("bonfire deploy .*@2 --alias live")
    assert served.columns(2) == ["x", "y"]
    assert "0 are new to the served version" in record["not_compared"] and not record["replaced"]

    served.add([{"day": row["day"], "x": row["x"], "extra": row["day"] % 7, "label": row["label"]} for row in old])
    with pytest.raises(AssertionError, match='no column "y", which the served version reads'):
        served.retrain()
    served.spec["data"] |= {"features": ["x", "extra"], "drop": []}
    served.apply()
    served.retrain_in_vain()
    assert served.columns(3) == ["x", "extra"]


def test_it_goes_on_without_its_command_and_with_the_settings_of_the_file(server, tmp_path):
    served = Served(server, tmp_path, table(200, by_sum), alias="live")
    served.apply(canary=[50, 100], differ=30, shadow=True, step_time="1h")
    command = [BONFIRE, "deployment", "retrain", served.name, "--data", server.data]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        process.stderr.readline()
        process.kill()
    wait_until(lambda: served.last()["state"] == "rolling out", 180)
    rollout = served.json("rollout", "status", served.name)
    assert [rollout[key] for key in ("steps", "differ", "shadow", "step_time")] == [[50, 100], 0.3, True, 3_600_000]
    server.run("rollout", "promote", served.name)
    wait_until(lambda: served.last()["replaced"], 180)
