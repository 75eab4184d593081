"""A deployment whose servers have all slots of the fleet."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.fleet import fleet
from support.paths import BONFIRE
from support.servers import call
from support.waiting import wait_until

pytestmark = pytest.mark.slow

SPEC = """
kind: sweep
version: 1
name: sign
data: { dataset: ./rows.csv, label: label }
task: classification
model: { kind: linear }
optimizer: { kind: adamw, lr: 0.05 }
train: { epochs: 10 }
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Version 2 has a threshold with which it says yes to the row that version 1 says no to."""
    folder = tmp_path_factory.mktemp("full")
    (folder / "rows.csv").write_text(
        "x,label\n" + "".join(f"{x},{'yes' if x > 0 else 'no'}\n" for x in range(-300, 300))
    )
    (folder / "sign.yaml").write_text(SPEC)
    with fleet(folder / "data", "--workers", "1", "--slots", "2") as running:
        running.run("run", str(folder / "sign.yaml"), "--quiet")
        running.run("model", "register", "last", "sign")
        running.run("model", "register", "last", "sign", "--threshold", "0.0001")
        yield running


def write(server, version, replicas=2, more=""):
    file = server.data.parent / "deployment.yaml"
    file.write_text(f"kind: deployment\nname: d\nmodel: sign@{version}\nreplicas: {replicas}\n{more}")
    return str(file)


def document(server):
    return call(server, "/v1/deployments/d")


def predict(server):
    return call(server, "/serve/d/v1/predict", {"rows": [{"x": -100}]})["predictions"][0]["class"]


def answers_during(server, change):
    """Sends requests as long as the change takes, and at least 1,000. A refused one raises an error."""
    answers = [predict(server)]
    with ThreadPoolExecutor(1) as pool:
        changed = pool.submit(change)
        while not changed.done() or len(answers) < 1000:
            answers.append(predict(server))
            time.sleep(0.002)
        changed.result()
    return [*answers, predict(server)]


def test_the_version_changes_and_no_request_is_refused(server):
    server.run("apply", write(server, 1))
    answers = answers_during(server, lambda: server.run("apply", write(server, 2)))
    assert (answers[0], answers[-1]) == ("no", "yes")
    assert [one["version"] for one in document(server)["replicas"]] == ["2", "2"]


def test_the_change_goes_on_if_apply_is_killed(server):
    def change():
        with subprocess.Popen([BONFIRE, "apply", write(server, 1), "--data", server.data]) as apply:
            wait_until(lambda: document(server)["spec"]["model"] == "sign@1", 180)
            apply.kill()
        wait_until(lambda: document(server)["status"]["done"], 180)

    answers = answers_during(server, change)
    assert (answers[0], answers[-1]) == ("yes", "no")
    assert [one["version"] for one in document(server)["replicas"]] == ["1", "1"]


def test_it_becomes_smaller_without_a_restart_and_ends_when_deleted(server):
    before = {one["address"] for one in document(server)["replicas"]}
    with pytest.raises(AssertionError, match="resources"):
        server.run("apply", write(server, 1, more="resources: { slot: 1 }"))
    server.run("apply", write(server, 1, replicas=1))
    [left] = document(server)["replicas"]
    assert left["address"] in before
    server.run("deployment", "delete", "d")
    wait_until(lambda: all(one["state"] != "running" for one in call(server, "/v1/sweeps")), 180)
