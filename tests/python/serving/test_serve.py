"""A trained model is registered, served, replaced and found worse, by the commands that the documentation gives."""

import json

import numpy as np
import pytest
import tritonclient.grpc
import tritonclient.http

from support.fleet import fleet
from support.servers import DIGITS, ask, digits, served
from support.waiting import wait_until

# With this rate nothing is learnt.
WORSE = f"""
kind: sweep
version: 1
name: worse
data: {{ dataset: {DIGITS}, label: label }}
task: classification
model: {{ kind: linear }}
optimizer: {{ lr: 1e-9 }}
train: {{ epochs: 1 }}
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("serve")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        best = ["--set", "search.limit.trials=4", "--set", "name=good"]
        running.run("run", "configs/digits.yaml", "--quiet", *best)
        (folder / "worse.yaml").write_text(WORSE)
        running.run("run", str(folder / "worse.yaml"), "--quiet")
        for sweep in ["good", "worse", "good"]:
            running.run("model", "register", sweep, "digits")
        running.run("model", "alias", "digits@1", "production")
        yield running


def rollout(server, verb="status"):
    return json.loads(server.run("rollout", verb, "digits", "-o", "json"))


def test_clients_of_the_open_inference_protocol_get_the_same_answers(server):
    rows, labels = digits()
    with served(server, "digits@production") as address:
        answer = ask(address, rows[:200])
        classes = [prediction["class"] for prediction in answer["predictions"]]
        assert np.mean(np.array(classes) == np.array(labels[:200])) > 0.9
        for client in [tritonclient.http, tritonclient.grpc]:
            inputs = []
            for name in rows[0]:
                values = np.array([row[name] for row in rows[:200]], dtype=np.float32)
                tensor = client.InferInput(name, [200], "FP32")
                tensor.set_data_from_numpy(values)
                inputs.append(tensor)
            found = client.InferenceServerClient(address).infer("digits", inputs)
            name = found.get_response()["outputs"][0]["name"] if client is tritonclient.http else None
            name = name or found.get_response().outputs[0].name
            assert [value.decode() for value in found.as_numpy(name).ravel()] == classes


def test_a_worse_version_is_rolled_back_and_an_equal_one_is_promoted(server):
    rows, _ = digits()
    with served(server, "digits@production") as address:

        def has_ended():
            """About a thousand requests are needed."""
            if (found := rollout(server))["state"] != "running":
                return found
            for row in rows[:200]:
                ask(address, [row])

        for version, end in [(2, "rolled back"), (3, "promoted")]:
            server.run("deploy", f"digits@{version}", "--canary", "50%")
            found = wait_until(has_ended, details=lambda: rollout(server))
            assert found["state"] == end, found
        wait_until(lambda: ask(address, rows[:1])["version"] == "3", 60)

        # If a version becomes a shadow right after its canary release, clients no longer get its predictions.
        server.run("deploy", "digits@1", "--canary", "50%")
        wait_until(lambda: ask(address, rows[:1])["version"] == "1")
        server.run("rollout", "abort", "digits")
        server.run("deploy", "digits@1", "--canary", "100%", "--shadow")
        wait_until(lambda: ask(address, rows[:1]) and rollout(server)["all"]["requests"])
        assert {ask(address, rows[:1])["version"] for _ in range(20)} == {"3"}
    assert server.run("model", "history", "digits").count("production") == 2
