"""From a table to trees, their explanation, and the model on all rows."""

import csv
import json
import random
import signal
import subprocess
from urllib.request import Request, urlopen

import numpy as np
import onnxruntime
import pytest

from support.fleet import fleet
from support.paths import BONFIRE


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Has homes.csv. The price depends on the size, on the town, and on whether the age is missing."""
    folder = tmp_path_factory.mktemp("trees")
    draw = random.Random(0)
    with (folder / "homes.csv").open("w", newline="") as file:
        rows = csv.writer(file)
        rows.writerow(["day", "size", "town", "age", "<b>noise", "band", "price"])
        for day in range(600):
            size, town, has_age = draw.uniform(0, 100), draw.randrange(30), draw.random() < 0.7
            price = 3 * size + 80 * (town % 2) + 40 * has_age
            age = draw.randrange(50) if has_age else ""
            rows.writerow([day, f"{size:.2f}", f"t{town}", age, draw.random(), f"b{int(price // 150)}", price])
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder, running.rows = folder, str(folder / "homes.csv")
        yield running


def document(server, *arguments):
    return json.loads(server.run(*arguments, "-o", "json"))


def spec(server, rest, label="price", data=""):
    task, other = ("regression", "band") if label == "price" else ("classification", "price")
    data = f"data: {{ dataset: homes.csv, label: {label}, drop: [{other}], {data} }}"
    path = server.folder / "homes.yaml"
    path.write_text(f"kind: sweep\nversion: 1\nname: homes\n{data}\ntask: {task}\n{rest}")
    return str(path)


def refusal(server, *arguments):
    done = subprocess.run([BONFIRE, *arguments, "--data", server.data], capture_output=True, text=True)
    assert done.returncode == 2, done.stderr
    return done.stderr


def test_the_winner_is_explained_and_trained_on_all_rows(server):
    search = """
model: { kind: trees, learning_rate: 0.3 }
train: { epochs: 40 }
search: { sampler: { kind: grid }, parameters: { model.kind: { values: [trees, mlp, linear] } } }"""
    result = server.run("run", spec(server, search, data="split: { by: time, column: day, test: 0.1 }"))
    sweep = document(server, "sweep", "show", "last")
    assert [trial["state"] for trial in sweep["trials"]] == ["completed"] * 3
    best = sweep["best"]["trial"]
    assert sweep["best"]["parameters"] == {"model.kind": "trees"}
    assert f"bonfire trial refit {best}" in result and f"bonfire explain {best}" in result

    explained = document(server, "explain", "best")
    assert [column["column"] for column in explained["columns"]] == ["size", "town", "age", "<b>noise"]
    assert explained["value"] == pytest.approx(sweep["best"]["value"])
    assert explained["columns"][2]["share"] > 0.05 > explained["columns"][3]["share"]
    page = server.folder / "report.html"
    server.run("evaluate", "best", server.rows, "--html", str(page))
    assert "<th>&lt;b&gt;noise</th>" in page.read_text()

    checkpoints = document(server, "trial", "show", best)["checkpoints"]
    epochs = min(checkpoints, key=lambda checkpoint: checkpoint["value"])["epoch"]
    refit = document(server, "trial", "refit", "best")["best"]["trial"]
    assert document(server, "trial", "show", refit)["epochs"] == epochs
    assert "600 rows of train and 0 of valid" in server.run("trial", "logs", refit)
    server.run("model", "register", "best", "homes")
    explained = document(server, "explain", "homes", server.rows)
    assert (explained["rows"], len(explained["columns"])) == (600, 4)
    assert best in refusal(server, "explain", "homes")
    assert "already" in refusal(server, "trial", "refit", "best")


def test_a_network_is_refitted_on_the_validation_file_too(server):
    lines = (server.folder / "homes.csv").read_text().splitlines(keepends=True)
    (server.folder / "more.csv").write_text("".join(lines[:51]))
    server.run("run", spec(server, "model: { kind: linear }\ntrain: { epochs: 2 }", "band", "valid: more.csv"))
    refit = document(server, "trial", "refit", "best")["best"]["trial"]
    assert "650 rows of train" in server.run("trial", "logs", refit)


def test_a_resumed_trial_has_the_same_trees(server):
    path = spec(server, "model: { kind: trees, row_share: 0.8 }\ntrain: { epochs: 20 }", "band")
    whole = document(server, "run", path)["best"]["trial"]
    resumed = document(server, "run", path, "--set", "train.epochs=7")["best"]["trial"]
    server.run("trial", "resume", resumed, "--epochs", "20")
    server.run("sweep", "watch", "last")
    assert document(server, "checkpoint", "diff", f"{whole}@20", f"{resumed}@20")["equal"]
    server.run("trial", "audit", resumed)


@pytest.mark.parametrize("label", ["price", "band"])
def test_onnx_and_the_server_predict_the_same(server, label):
    server.run("run", spec(server, "model: { kind: trees }\ntrain: { epochs: 20 }", label))
    with open(server.rows) as file:
        table = list(csv.DictReader(file))
    to, exported = server.folder / "out.jsonl", server.folder / f"{label}.onnx"
    server.run("predict", "best", server.rows, str(to))
    expected = [json.loads(line) for line in to.read_text().splitlines()]
    server.run("checkpoint", "export", "last/0", str(exported), "--best", "--format", "onnx")
    numbers = ["day", "size", "age", "<b>noise"]
    inputs = {name: np.array([float(row[name] or "nan") for row in table]) for name in numbers}
    inputs["town"] = np.array([row["town"] for row in table], dtype=object)
    found = onnxruntime.InferenceSession(exported).run(None, inputs)[-1]
    values = [[value for value in row.values() if not isinstance(value, str)] for row in expected]
    assert found.reshape(600, -1) == pytest.approx(np.array(values), rel=1e-4, abs=1e-4)

    command = [BONFIRE, "serve", "best", "--listen", "127.0.0.1:0", "--data", server.data]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as served:
        try:
            address = served.stdout.readline().split("http://")[1].strip()
            rows = [
                {name: float(row[name]) if row[name] else None for name in numbers} | {"town": row["town"]}
                for row in table[:9]
            ]
            request = Request(
                f"http://{address}/v1/predict",
                json.dumps({"rows": rows}).encode(),
                {"Content-Type": "application/json"},
            )
            answers = json.load(urlopen(request))["predictions"]
        finally:
            served.send_signal(signal.SIGINT)
    found = [list(answer["probabilities"].values()) if label == "band" else [answer["value"]] for answer in answers]
    assert np.array(found) == pytest.approx(np.array(values[:9]), rel=1e-5)
