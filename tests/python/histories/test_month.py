"""A month in small: the data drifts, labels arrive, and the model is replaced while the leader is killed twice."""

import http.client
import json
import random
from contextlib import suppress

import pytest

from real_fleet import RealFleet
from support.paths import BONFIRE
from support.waiting import wait_until

SPEC = """
kind: sweep
version: 1
name: churn
task: classification
data: { dataset: rows, label: label }
model: { kind: linear }
optimizer: { lr: 0.1 }
train: { epochs: 10 }
"""
DEPLOYMENT = """
kind: deployment
name: d
model: m@production
monitor: { accuracy: 0.85, on_drift: { run: spec.yaml, canary: [50, 100], step_time: 2s } }
"""


def rows(chance, count, has_drifted):
    """The drift changes the label of a quarter of the rows."""
    points = [(chance.gauss(0, 1), chance.gauss(0, 1)) for _ in range(count)]
    return [(x, y, "yes" if x + (0 if has_drifted else y) > 0 else "no") for x, y in points]


@pytest.mark.slow
def test_accuracy_recovers_without_a_command(tmp_path):
    chance, fleet = random.Random(0), RealFleet(tmp_path, 3, None, BONFIRE)

    def add(table):
        (tmp_path / "rows.csv").write_text("x,y,label\n" + "".join(f"{x},{y},{label}\n" for x, y, label in table))
        fleet.run("dataset", "add", "rows.csv")

    def post(path, body):
        return json.loads(fleet.request("POST", f"/serve/d/v1/{path}", json.dumps(body).encode()))

    def accuracy(count):
        """Clients ask, and send the true labels afterwards."""
        asked = rows(chance, count, has_drifted=True)
        answer = post("predict", {"rows": [{"x": x, "y": y} for x, y, _ in asked]})
        post("labels", {"id": answer["id"], "labels": [label for *_, label in asked]})
        return sum(found["class"] == row[2] for found, row in zip(answer["predictions"], asked, strict=True)) / count

    def retraining():
        """The traffic goes on, also while there is no leader."""
        with suppress(OSError, AssertionError, http.client.HTTPException):
            accuracy(5)
            return next(iter(json.loads(fleet.request("GET", "/v1/deployments/d"))["retrainings"]), {})
        return {}

    try:
        fleet.start_all()
        old = rows(chance, 200, has_drifted=False)
        add(old)
        (tmp_path / "spec.yaml").write_text(SPEC)
        (tmp_path / "deployment.yaml").write_text(DEPLOYMENT)
        fleet.run("run", "spec.yaml")
        fleet.run("model", "register", "best", "m", "--alias", "production")
        fleet.run("apply", "deployment.yaml")
        add(old + rows(chance, 3000, has_drifted=True))
        assert accuracy(1000) < 0.82

        for has_begun in ["number", "comparison"]:
            wait_until(lambda key=has_begun: retraining().get(key), 180)
            leader = fleet.leader()
            fleet.end(leader, is_kill=True)
            fleet.start(leader)
        wait_until(lambda: retraining().get("state") == "ended", 180)

        [record] = fleet.run("deployment", "show", "d")["retrainings"]
        assert (record["cause"], record["version"], record["replaced"]) == ("quality", 2, True), record
        assert [version["aliases"] for version in fleet.run("model", "show", "m")["versions"]] == [["production"], []]
        wait_until(
            lambda: [server["version"] for server in fleet.run("deployment", "show", "d")["replicas"]] == ["2"], 180
        )
        assert accuracy(1000) > 0.93
    finally:
        fleet.close()
