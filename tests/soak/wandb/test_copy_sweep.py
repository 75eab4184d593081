"""The offline runs that examples/wandb writes have the values and the settings of the trials."""

import json
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE, ROOT
from support.scalars import python


@pytest.fixture
def mock_server():
    """Stands in for W&B and for any proxy, and notes the requests."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def handle(self):
            requests.append(self.rfile.readline())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", requests
        server.shutdown()


def test_each_trial_becomes_a_run(tmp_path, mock_server):
    url, requests = mock_server
    (tmp_path / "rows.csv").write_text("x,y\n" + "".join(f"{row % 17},{row % 17 > 8}\n" for row in range(400)))
    write_spec(
        tmp_path,
        data={"dataset": "./rows.csv", "label": "y", "batch": 8},
        task="classification",
        model={"kind": "mlp", "hidden": [4]},
        train={"epochs": 3},
        search={"sampler": {"kind": "grid"}, "parameters": {"optimizer.lr": {"values": [0.01, 0.1]}}},
    )
    bonfire = commands_in(tmp_path)
    sweep = json.loads(bonfire("run", "tune.yaml", "-o", "json"))

    interpreter = python("tests/soak/wandb")
    variables = {
        "PATH": f"{Path(BONFIRE).parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "PYTHONPATH": str(ROOT / "python"),
        "WANDB_MODE": "offline",
        "WANDB_ERROR_REPORTING": "false",
        **dict.fromkeys(["WANDB_BASE_URL", "HTTP_PROXY", "HTTPS_PROXY"], url),
    }
    example = ROOT / "examples/wandb/copy_sweep.py"
    subprocess.run([interpreter, example, "last", "project"], cwd=tmp_path, env=variables, check=True)
    read = [interpreter, Path(__file__).with_name("read.py"), *tmp_path.glob("wandb/offline-run-*/*.wandb")]
    runs = {run["name"]: run for run in json.loads(subprocess.check_output(read, env=variables))}

    assert requests == []
    assert sorted(runs) == [f"{sweep['sweep']}/{number}" for number in range(2)]
    for trial in sweep["trials"]:
        run = runs[trial["trial"]]
        points = json.loads(bonfire("trial", "metrics", trial["trial"], "-o", "json"))
        logged = [(key, row["_step"], row[key]) for row in run["history"] for key in row if not key.startswith("_")]
        assert sorted(logged) == sorted((point["key"], point["step"], point["value"]) for point in points)
        assert len(logged) > 20
        assert (run["group"], run["summary"]["bonfire.value"]) == (sweep["sweep"], trial["value"])
        expected = {**trial["parameters"], "data.batch": 8, "model.hidden": [4], "train.seed": 17}
        assert expected.items() <= run["config"].items()
