"""Sending to an MLflow server.

M3: 100,000 values, with `sweep send` and with MLflow's own client.
M4: D1 with a server that hangs, and without a server.
"""

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from mlflow.entities import Metric
from support.fleet import fleet
from support.mlflow_servers import MlflowServer, mlflow_server
from support.paths import BONFIRE, ROOT

KEYS, STEPS, BATCH = 10, 10_000, 1_000
NOOP_TRIALS = 1_000
PROGRAM = f"""
import json, os
with open(os.environ["BONFIRE_METRICS"], "a") as metrics:
    for step in range({STEPS}):
        print(json.dumps(dict(step=step, **{{f"m{{key}}": key + step / 7 for key in range({KEYS})}})), file=metrics)
"""


def check_stored(server: MlflowServer, run: str) -> None:
    stored = len(server.client.get_metric_history(run, f"m{KEYS - 1}"))
    assert stored == STEPS, f"the server has {stored} values of a metric"


def send_with_bonfire(server: MlflowServer) -> float:
    """The whole command counts, with the start of its coordinator."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "report.py").write_text(PROGRAM)
        command = [BONFIRE, "run", "-o", "json", "--quiet", "--", sys.executable, "report.py"]
        sweep = json.loads(subprocess.check_output(command, cwd=folder))["sweep"]

        began = time.perf_counter()
        subprocess.check_output([BONFIRE, "sweep", "send", sweep, "--mlflow", server.url, "--quiet"], cwd=folder)
        seconds = time.perf_counter() - began
    check_stored(server, server.runs(sweep)[f"{sweep}/0"].info.run_id)
    return seconds


def send_with_client(server: MlflowServer) -> float:
    """Only the calls of `log_batch` count."""
    run = server.client.create_run("0").info.run_id
    now = int(time.time() * 1000)
    values = [Metric(f"m{key}", key + step / 7, now + step, step) for step in range(STEPS) for key in range(KEYS)]

    began = time.perf_counter()
    for start in range(0, len(values), BATCH):
        server.client.log_batch(run, values[start : start + BATCH])
    seconds = time.perf_counter() - began
    check_stored(server, run)
    return seconds


def run_noop_trials(*flags: str) -> float:
    with tempfile.TemporaryDirectory() as folder, fleet(Path(folder, "data"), "--slots", "2", *flags) as running:
        running.run("run", ROOT / "bench/specs/one-noop.yaml")
        began = time.perf_counter()
        sweep = running.json("run", ROOT / "bench/specs/noop.yaml")
        seconds = time.perf_counter() - began
    assert [trial["state"] for trial in sweep["trials"]] == ["completed"] * NOOP_TRIALS
    return seconds


def compare(name: str, peer: str, pairs: int, ours: Callable[[], float], theirs: Callable[[], float]) -> None:
    load = os.getloadavg()[0]
    times = []
    for pair in range(pairs):
        # The order alternates, because the server gets slower as its database grows.
        if pair % 2:
            their_seconds = theirs()
            times.append((ours(), their_seconds))
        else:
            times.append((ours(), theirs()))

    ratios = [their_seconds / our_seconds for our_seconds, their_seconds in times]
    row = {
        "name": name,
        "value": statistics.median(seconds for seconds, _ in times),
        "unit": "s",
        "peer": peer,
        "peer_value": statistics.median(seconds for _, seconds in times),
        "ratio": statistics.median(ratios),
        "ratio_low": min(ratios),
        "runs": pairs,
        "load": load,
    }
    print(json.dumps(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ids", nargs="*", default=["M3", "M4"])
    parser.add_argument("--pairs", type=int, default=4)
    arguments = parser.parse_args()

    if "M3" in arguments.ids:
        with tempfile.TemporaryDirectory() as folder, mlflow_server(Path(folder)) as server:
            server.client.log_metric(server.client.create_run("0").info.run_id, "warm-up", 0.0)
            name = "M3 send 100,000 values to an MLflow server"
            ours, theirs = lambda: send_with_bonfire(server), lambda: send_with_client(server)
            compare(name, "MLflow's client", arguments.pairs, ours, theirs)

    if "M4" in arguments.ids:
        # The kernel accepts connections to this socket, but nobody reads from them.
        with socket.create_server(("127.0.0.1", 0)) as silent:
            flags = ["--mlflow", f"http://127.0.0.1:{silent.getsockname()[1]}"]
            name = "M4 1,000 no-op trials while the MLflow server hangs"
            compare(name, "without a server", arguments.pairs, lambda: run_noop_trials(*flags), run_noop_trials)


if __name__ == "__main__":
    main()
