"""What clients of a server send, how it stops, and rollouts with few requests."""

import gzip
import http.client
import json
import math
import subprocess

import numpy as np
import pytest
import tritonclient.grpc
import tritonclient.http

from support.fleet import fleet
from support.paths import BONFIRE
from support.servers import TRAIN, served
from support.waiting import wait_until

SPEC = """
kind: sweep
version: 1
name: table
data: { dataset: table.csv, label: label, drop: [%s] }
task: classification
model: { kind: linear }
train: { epochs: 2 }
"""
BROKEN = """
kind: sweep
version: 1
name: broken
command: [python3, train.py, "{more}"]
files: [train.py]
serve: { command: [no-such-program] }
search:
  objective: { metric: loss, goal: minimize }
  sampler: { kind: grid }
  parameters: { more: { values: [1] } }
"""
ROW = {"x": 1.5, "colour": "red"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Versions 1 and 2 of `m` are equal, 3 needs the column `extra`, and 4 cannot start."""
    folder = tmp_path_factory.mktemp("clients")
    rows = [f"{n % 10 + 0.5},{['red', 'blue'][n % 2]},{n % 7},{['no', 'yes'][n % 10 > 4]}\n" for n in range(100)]
    (folder / "table.csv").write_text("x,colour,extra,label\n" + "".join(rows))
    (folder / "train.py").write_text(TRAIN)
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        for spec, versions in [(SPEC % "extra", 2), (SPEC % "", 1), (BROKEN, 1)]:
            (folder / "spec.yaml").write_text(spec)
            running.run("run", str(folder / "spec.yaml"), "--quiet")
            for _ in range(versions):
                running.run("model", "register", "last/0", "m")
        running.run("model", "alias", "m@1", "production")
        yield running


@pytest.fixture(scope="module")
def address(server):
    with served(server, "m@production") as address:
        yield address


def call(address, path, body=None, **headers):
    """The status, the JSON and the headers of a response."""
    connection = http.client.HTTPConnection(address, timeout=120)
    data = json.dumps(body) if isinstance(body, dict) else body
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    try:
        connection.request("GET" if body is None else "POST", path, data, headers)
        response = connection.getresponse()
        assert response.headers["content-type"] == "application/json"
        return response.status, json.load(response), response.headers
    finally:
        connection.close()


def probabilities(address, rows):
    status, answer, _ = call(address, "/v1/predict", {"rows": rows})
    assert status == 200, answer
    return [p for prediction in answer["predictions"] for p in prediction["probabilities"].values()]


def wait_for_end_of_rollout(server, meanwhile=lambda: None):
    def status():
        return json.loads(server.run("rollout", "status", "m", "-o", "json"))

    def has_ended():
        if (found := status())["state"] != "running":
            return found
        meanwhile()

    return wait_until(has_ended, details=status), server.run("rollout", "status", "m")


def test_columns_may_have_two_dimensions_and_nan_is_missing(address):
    expected = probabilities(address, [ROW, {"x": None, "colour": None}])
    assert probabilities(address, [ROW, {"x": math.nan, "colour": math.nan}]) == expected
    x = {"name": "x", "shape": [2, 1], "datatype": "FP64", "data": [1.5, math.nan]}
    for kind, data in [("str", ["red", None]), ("pd_json", ['"red"', "null"])]:
        colour = {"name": "colour", "shape": [2, 1], "datatype": "BYTES", "data": data}
        inputs = [x, colour | {"parameters": {"content_type": kind}}]
        _, answer, _ = call(address, "/v2/models/m/infer", {"inputs": inputs})
        assert answer["outputs"][1]["data"] == expected
    for module, options in [
        (tritonclient.grpc, {}),
        (tritonclient.http, {"request_compression_algorithm": "gzip"}),
        (tritonclient.http, {"request_compression_algorithm": "deflate"}),
    ]:
        inputs = [module.InferInput("x", [2, 1], "FP16"), module.InferInput("colour", [2, 1], "BYTES")]
        inputs[0].set_data_from_numpy(np.array([[1.5], [math.nan]], dtype=np.float16))
        inputs[1].set_data_from_numpy(np.array([["red"], [""]], dtype=object))
        with module.InferenceServerClient(address) as client:
            found = client.infer("m", inputs, **options).as_numpy("probabilities")
        assert found.ravel().tolist() == pytest.approx(expected)


def test_numbers_are_refused_for_categories_that_are_words(address):
    x = {"name": "x", "shape": [1], "datatype": "INT64", "data": [1]}
    for value, expected in [(1, 400), (math.nan, 200)]:
        colour = {"name": "colour", "shape": [1], "datatype": "FP64", "data": [value]}
        assert call(address, "/v2/models/m/infer", {"inputs": [x, colour]})[0] == expected


def test_all_errors_are_json(address):
    wide = {"inputs": [{"name": "x", "shape": [1, 2], "datatype": "FP64", "data": [1, 2]}]}
    for path, body, encoding, expected, text in [
        ("/nothing", None, "", 404, "/v1/predict"),
        ("/v1/predict", None, "", 405, "GET"),
        ("/metrics", b"", "", 405, "POST"),
        ("/v2/models/%ff", None, "", 400, "UTF-8"),
        ("/v2/models/m/infer", wide, "", 400, "[1, 2]"),
        ("/v1/predict", {"rows": [ROW, ROW | {"x": math.inf}]}, "", 400, "row 2, column x"),
        ("/v1/predict", b"{}", "gzip", 400, "cannot be unpacked"),
        ("/v1/labels", b"{}", "br", 415, "gzip"),
        ("/v1/predict", gzip.compress(bytes(65 << 20)), "gzip", 413, "64 MB"),
    ]:
        status, answer, headers = call(address, path, body, content_encoding=encoding)
        assert status == expected and text in answer["error"], (path, answer)
        assert status != 405 or headers["allow"]


def test_after_sigterm_a_server_is_not_ready_but_answers(server):
    command = [BONFIRE, "serve", "m@1", "--listen", "127.0.0.1:0", "--data", server.data]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            address = process.stdout.readline().split("http://")[1].strip()
            check = [BONFIRE, "serve", "m", "--health-check", "--listen", address]
            assert subprocess.run(check).returncode == 0
            assert call(address, "/v2/models/m/ready")[:2] == (200, {"name": "m", "ready": True})
            with tritonclient.grpc.InferenceServerClient(address) as client:
                assert client.is_server_ready()
                process.terminate()
                found = wait_until(lambda: (answer := call(address, "/v2/health/ready"))[0] != 200 and answer)
                assert (found[0], found[1]["ready"]) == (503, False)
                assert not client.is_server_ready()
            status, _, headers = call(address, "/v1/predict", {"rows": [ROW]})
            assert (status, headers["connection"]) == (200, "close")
            assert process.wait(120) == 0
        finally:
            process.kill()


def test_a_rollback_names_the_error_and_a_row(server, address):
    server.run("deploy", "m@3", "--canary", "100%")
    found, text = wait_for_end_of_rollout(server, lambda: [probabilities(address, [ROW]) for _ in range(5)])
    assert found["state"] == "rolled back"
    assert "column extra" in text and '"colour":"red"' in text, text
    assert "column extra" in found["all"]["example"]["error"]


def test_a_version_that_cannot_start_is_rolled_back(server, address):
    server.run("deploy", "m@4", "--step-time", "1s")
    found, text = wait_for_end_of_rollout(server)
    assert found["state"] == "rolled back" and "no-such-program" in text, text


def test_timed_steps_end_without_requests_and_prove_nothing(server, address):
    with pytest.raises(AssertionError, match="from 1 second"):
        server.run("deploy", "m@2", "--step-time", "0s")
    server.run("deploy", "m@2", "--canary", "50%,100%", "--step-time", "1s")
    found, text = wait_for_end_of_rollout(server)
    assert found["state"] == "promoted"
    assert [check["proven"] for check in found["checks"]] == [False] * 3
    assert "not proven: less than 2 % of the requests fail" in text, text
