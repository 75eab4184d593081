"""A model has no values of the columns that it does not use, wherever it goes."""

import json
import urllib.request

import pytest

from support.fleet import fleet
from support.servers import ask, call, served

MARKS = [b"Patient", b"example.org", b"Ward", b"7654321"]
SPEC = """
kind: sweep
version: 1
name: doses
data: { dataset: rows.csv, label: days, weight: weight, drop: [name, "e*"], split: { by: group, column: ward } }
task: regression
model: { kind: linear }
train: { epochs: 2 }
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("unused")
    rows = [
        f"Patient {n % 15},p{n % 15}@example.org,Ward {n % 20},{7654321 - n % 2},{n % 7},{'ab'[n % 2]},{n % 7 + n % 3}"
        for n in range(300)
    ]
    (folder / "rows.csv").write_text("\n".join(["name,email,ward,weight,dose,drug,days", *rows]))
    (folder / "doses.yaml").write_text(SPEC)
    with fleet(folder / "data", "--workers", "1") as running:
        running.run("run", folder / "doses.yaml")
        running.run("model", "register", "best", "shop")
        yield running


def check(folder):
    for file in folder.iterdir():
        assert [mark for mark in MARKS if mark in file.read_bytes()] == [], file
    statistics = json.loads((folder / "model.json").read_text())["statistics"]
    assert [column["name"] for column in statistics] == ["dose", "drug", "days"]


def artifact(server, path, content=None):
    url = f"{server.url}/api/2.0/mlflow-artifacts/artifacts/{path}"
    headers = {"Authorization": f"Bearer {server.token}"}
    with urllib.request.urlopen(urllib.request.Request(url, content, headers, method=content and "PUT")) as answer:
        return answer.read()


def registered_files(server):
    version = call(server, "/api/2.0/mlflow/model-versions/get?name=shop&version=1")["model_version"]
    folder = version["source"].removeprefix("mlflow-artifacts:/")
    return {name: artifact(server, f"{folder}/{name}") for name in ["model.json", "model.safetensors"]}


@pytest.mark.parametrize("flags", [["--all"], ["--format", "pytorch"], ["--format", "onnx"]])
def test_an_export(server, tmp_path, flags):
    server.run("checkpoint", "export", "best", tmp_path / "model.weights", "--best", *flags)
    check(tmp_path)


def test_a_registered_model_and_its_card(server, tmp_path):
    for name, content in registered_files(server).items():
        (tmp_path / name).write_bytes(content)
    server.run("model", "card", "shop", tmp_path / "card.md")
    check(tmp_path)


def test_monitoring_has_the_inputs_and_the_predictions(server):
    with served(server, "shop") as address:
        ask(address, [{"dose": 100, "drug": "a"}] * 200)
    report = server.json("model", "monitor", "shop")
    assert sorted(column["name"] for column in report["columns"]) == ["dose", "drug"]
    assert all(column["psi"] > 0.2 for column in [*report["columns"], report["answers"]])


def test_a_version_that_was_stored_with_all_columns(server, tmp_path):
    files = registered_files(server)
    description = json.loads(files["model.json"])
    names = {"name": "name", "bins": {"values": ["Patient 1"]}, "shares": [0.5, 0.5], "missing": 0, "range": None}
    description["statistics"].insert(0, names)
    for name, content in (files | {"model.json": json.dumps(description).encode()}).items():
        artifact(server, f"earlier/{name}", content)
    call(server, "/api/2.0/mlflow/registered-models/create", {"name": "earlier"})
    call(server, "/api/2.0/mlflow/model-versions/create", {"name": "earlier", "source": "mlflow-artifacts:/earlier"})

    (tmp_path / "export").mkdir()
    server.run("checkpoint", "export", "earlier", tmp_path / "export/model.safetensors")
    check(tmp_path / "export")
    for model in ["shop", "earlier"]:
        server.run("predict", model, server.folder / "rows.csv", tmp_path / f"{model}.csv")
    assert (tmp_path / "shop.csv").read_text() == (tmp_path / "earlier.csv").read_text()
