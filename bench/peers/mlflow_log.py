#!/usr/bin/env python3
"""Milliseconds that a tracking server takes for a metric, and for a batch of 1,000: requests as MLflow's client sends them.

usage: mlflow_log.py [URL]; without one, an MLflow server with SQLite and one process is started. The token is in MLFLOW_TRACKING_TOKEN.
"""

import http.client
import json
import os
import socket
import sys
import time
from urllib.parse import urlsplit

from servers import mlflow_server

SINGLES, BATCHES = 500, 50


def median(values):
    return sorted(values)[len(values) // 2]


class Client:
    """One connection that stays open."""

    def __init__(self, url):
        self.connection = http.client.HTTPConnection(urlsplit(url).netloc)
        self.connection.connect()
        self.connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.headers = {"content-type": "application/json"}
        if token := os.environ.get("MLFLOW_TRACKING_TOKEN"):
            self.headers["authorization"] = f"Bearer {token}"

    def call(self, method, path, body=None):
        """The answer, and the seconds it took."""
        body = json.dumps(body) if body else None
        began = time.perf_counter()
        self.connection.request(method, f"/api/2.0/mlflow/{path}", body, self.headers)
        answer = self.connection.getresponse()
        text = answer.read()
        seconds = time.perf_counter() - began
        assert answer.status == 200, text
        return json.loads(text), seconds


def point(key, value, step):
    return {"key": key, "value": value, "timestamp": 1_700_000_000_000 + step, "step": step}


def measure(client):
    made, _ = client.call("POST", "experiments/create", {"name": f"speed-{time.time_ns()}"})
    made, _ = client.call("POST", "runs/create", {"experiment_id": made["experiment_id"], "start_time": 1_700_000_000_000})
    run = made["run"]["info"]["run_id"]
    singles, batches = [], []
    for step in range(SINGLES):
        one = {"run_id": run, "run_uuid": run, **point("loss", 1 / (step + 1), step)}
        singles.append(client.call("POST", "runs/log-metric", one)[1])
    for batch in range(BATCHES):
        points = [point(f"m{key}", key + batch, batch * 100 + step) for key in range(10) for step in range(100)]
        batches.append(client.call("POST", "runs/log-batch", {"run_id": run, "metrics": points})[1])
    found, _ = client.call("GET", f"metrics/get-history?run_id={run}&metric_key=m3")
    assert len(found["metrics"]) == BATCHES * 100
    return {"single": 1000 * median(singles), "batch": 1000 * median(batches)}


def main():
    if len(sys.argv) > 1:
        return print(json.dumps(measure(Client(sys.argv[1]))))
    with mlflow_server() as url:
        print(json.dumps(measure(Client(url))))


main()
