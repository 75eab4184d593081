"""New rows mean what the training rows meant, however they are written. If a model cannot use them, bonfire says so."""

import csv
import json
import random
import subprocess
import urllib.error
import urllib.request
from datetime import date, timedelta

import numpy as np
import onnxruntime
import pytest
import tritonclient.grpc
import tritonclient.http
from tritonclient.utils import InferenceServerException

from support.fleet import fleet
from support.paths import BONFIRE
from support.servers import ask, served

SPEC = """
kind: sweep
version: 1
name: spelled
data: { dataset: ./rows.csv, label: label, types: { code: categorical } }
task: classification
model: { kind: mlp, hidden: [8] }
train: { epochs: 3 }
"""
EPOCH = date(1970, 1, 1)


def draw_rows():
    draw = random.Random(0)
    jobs, codes, truths = ["State", "Private"], [4, 6, 8], [False, True]
    return [
        (draw.choice(jobs), draw.choice(codes), draw.choice(truths), draw.choice(truths), draw.randint(18_700, 19_300))
        for _ in range(200)
    ]


def as_trained(job, code, paid, flag, day):
    day = str(EPOCH + timedelta(day))
    return {"job": f" {job}", "code": code, "paid": "ft"[paid], "flag": int(flag), "day": day, "label": "ft"[paid]}


def otherwise(job, code, paid, flag, day):
    return {"job": job, "code": float(code), "paid": int(paid), "flag": flag, "day": day * 86_400_000, "label": paid}


TRAINED = [as_trained(*row) for row in draw_rows()]
OTHER = [otherwise(*row) for row in draw_rows()]
WRONG = [{**row, "job": "Retired", "flag": 70, "paid": None} for row in TRAINED]


def write(path, rows):
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, rows[0])
        writer.writeheader()
        writer.writerows(rows)
    return str(path)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("meaning")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        write(folder / "rows.csv", TRAINED)
        (folder / "spec.yaml").write_text(SPEC)
        running.run("run", str(folder / "spec.yaml"), "--quiet")
        for name in ["model", "watched"]:
            running.run("model", "register", "last", name)
        running.run("checkpoint", "export", "last", str(folder / "graph.onnx"), "--best", "--format", "onnx")
        running.run("checkpoint", "export", "last", str(folder / "earlier.safetensors"), "--best")
        yield running


def predict(server, rows, model="model"):
    """The probabilities of the class t, and the notes."""
    to = server.folder / "predicted.jsonl"
    found = server.run("predict", model, write(server.folder / "new.csv", rows), str(to), "-o", "json")
    return [json.loads(line)["probability.t"] for line in to.read_text().splitlines()], json.loads(found)["notes"]


def check_notes(notes):
    job, paid, flag = notes
    assert '"job": unknown to the model in 200 of 200 rows, such as "Retired"' in job
    assert '"paid": missing in 200 of 200 rows' in paid
    assert '"flag": far outside' in flag and flag.endswith("such as 70")


def test_files(server):
    expected, notes = predict(server, TRAINED)
    assert notes == []
    assert predict(server, OTHER)[0] == expected
    check_notes(predict(server, WRONG)[1])
    trained, other, wrong = (
        json.loads(server.run("evaluate", "model", write(server.folder / "new.csv", rows), "-o", "json"))
        for rows in [TRAINED, OTHER, WRONG]
    )
    assert other["metrics"] == trained["metrics"]
    check_notes(wrong["notes"])


def test_models_of_earlier_versions(server):
    path = server.folder / "earlier.json"
    description = json.loads(path.read_text())
    assert description.pop("accepts")[-1]["dates"] == "seconds"
    description["preprocessing"][0]["values"] = [" Private", " State"]
    path.write_text(json.dumps(description))
    for rows in [TRAINED, OTHER]:
        assert predict(server, rows, str(path))[0] == predict(server, TRAINED)[0]


def test_validation_files(server):
    def run(name, rows):
        valid = f"data.valid={write(server.folder / f'{name}.csv', rows)}"
        command = [BONFIRE, "run", server.folder / "spec.yaml", "--set", valid, "--data", server.data, "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)["best"]["value"], done.stderr

    assert run("other", OTHER)[0] == run("same", TRAINED)[0]
    lines = run("wrong", WRONG)[1].splitlines()
    check_notes([line for line in lines if line.startswith("note: data.valid: ")])


def test_onnx(server):
    session = onnxruntime.InferenceSession(server.folder / "graph.onnx")
    inputs = {name: np.array([str(row[name]) for row in OTHER], dtype=object) for name in ["job", "code", "paid"]}
    inputs["flag"] = np.array([float(row["flag"]) for row in OTHER])
    expected = predict(server, TRAINED)[0]
    for divisor in [1, 1_000, 86_400_000]:
        inputs["day"] = np.array([row["day"] / divisor for row in OTHER])
        assert session.run(["probabilities"], inputs)[0][:, 1] == pytest.approx(expected, abs=1e-5)


def infer(client, address, rows, **options):
    inputs = []
    for name, kind, dtype in [
        ("job", "BYTES", object),
        ("code", "FP64", np.float64),
        ("paid", "INT64", np.int64),
        ("flag", "BOOL", bool),
        ("day", "INT64", np.int64),
    ]:
        inputs.append(client.InferInput(name, [len(rows)], kind))
        inputs[-1].set_data_from_numpy(np.array([row[name] for row in rows], dtype=dtype))
    return client.InferenceServerClient(address).infer("model", inputs, **options)


def post(address, path, body):
    try:
        with urllib.request.urlopen(f"http://{address}{path}", json.dumps(body).encode()) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def test_requests(server):
    expected = predict(server, TRAINED)[0]
    with served(server, "model") as address:
        trained, other = ask(address, TRAINED), ask(address, OTHER)
        assert "notes" not in trained
        assert other["predictions"] == trained["predictions"]
        check_notes(ask(address, WRONG)["notes"])
        labels = {"id": other["id"], "labels": [row["label"] for row in OTHER]}
        assert post(address, "/v1/labels", labels) == (200, {"rows": 200})
        for client in [tritonclient.http, tritonclient.grpc]:
            assert infer(client, address, OTHER).as_numpy("probabilities")[:, 1] == pytest.approx(expected, abs=1e-5)
            assert "Retired" in str(infer(client, address, [{**OTHER[0], "job": "Retired"}]).get_response())


def test_limits_of_requests(server):
    long = "x" * 100_000
    tensor = {"name": "flag", "datatype": "FP64", "shape": [1], "data": [0] * 1_000}
    with served(server, "model") as address:
        first = ask(address, TRAINED[:1])["id"]
        for path, body, expected in [
            ("/v1/predict", {"rows": [{}] * 100_001}, "more than 100000 rows"),
            ("/v1/predict", {"id": long, "rows": TRAINED}, "the id is longer than 256 bytes"),
            ("/v1/predict", {"rows": [long]}, "xxx"),
            ("/v1/predict", {"rows": [{**TRAINED[0], "day": long}]}, "is not a number"),
            ("/v1/labels", {"id": first, "labels": [0] * 100_001}, "more than 100000 rows"),
            ("/v1/labels", {"id": first, "labels": [long]}, "is not a class"),
            ("/v1/labels", {long: 1}, "unknown field"),
            ("/v2/models/model/infer", {"id": long, "inputs": []}, "the id is longer"),
            ("/v2/models/model/infer", {"inputs": [{**tensor, "name": long}]}, "the model has no input"),
            ("/v2/models/model/infer", {"inputs": [{**tensor, "shape": [100_001]}]}, "100001 rows"),
            ("/v2/models/model/infer", {"inputs": [tensor]}, "more values than its shape"),
        ]:
            status, found = post(address, path, body)
            assert status == 400 and expected in found["error"] and len(found["error"]) < 250, found["error"][:500]
        for client in [tritonclient.http, tritonclient.grpc]:
            with pytest.raises(InferenceServerException, match="the id is longer"):
                infer(client, address, OTHER, request_id="x" * 257)
            with pytest.raises(InferenceServerException, match="100200 rows"):
                infer(client, address, OTHER * 501)


def test_monitoring(server):
    def changed(rows):
        with served(server, "watched") as address:
            ask(address, rows)
        found = json.loads(server.run("model", "monitor", "watched", "-o", "json"))
        return {column["name"]: column["example"] for column in found["columns"] if column["psi"] > 0.2}

    assert changed(OTHER) == {}
    assert changed(WRONG) == {"job": "Retired", "paid": None, "flag": "70"}
    assert 'changed, such as "Retired"' in server.run("model", "monitor", "watched")
