"""MLflow's own server, a gateway with faults in front of it, and a comparison of a sweep with its runs there."""

import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from mlflow import MlflowClient
from mlflow.entities import ViewType

from support.paths import ROOT
from support.ports import free_ports
from support.waiting import wait_until

OFFLINE = {
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "DO_NOT_TRACK": "true",
    "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false",
    "MLFLOW_MODEL_CATALOG_URI": "",
}
STATUSES = {
    "completed": "FINISHED",
    "pruned": "FINISHED",
    "failed": "FAILED",
    "cancelled": "KILLED",
    "paused": "SCHEDULED",
}
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def server_python() -> str:
    """A Python with MLflow's server. The other tests have only MLflow's client."""
    command = [str(ROOT / "scripts/python.sh"), "-c", "import sys; print(sys.executable)"]
    variables = os.environ | {"BONFIRE_PYTHON": "tests/support/mlflow_server"}
    return subprocess.check_output(command, env=variables, text=True).strip()


class MlflowServer:
    """The server from PyPI, with SQLite. Its runs survive `kill` and `start`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (self.port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{self.port}"
        self.client = MlflowClient(self.url)

    def start(self) -> None:
        command = [server_python(), "-m", "mlflow", "server", "--workers=1"]
        command += ["--host=127.0.0.1", f"--port={self.port}", f"--backend-store-uri=sqlite:///{self.folder}/mlflow.db"]
        log = self.folder / "mlflow-server.txt"
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        with log.open("a") as output:
            self.process = subprocess.Popen(
                command, stdout=output, stderr=output, env=variables | OFFLINE, cwd=self.folder, start_new_session=True
            )
        wait_until(self.answers, process=self.process, details=log.read_text)

    def answers(self) -> bool:
        with suppress(OSError):
            return bool(DIRECT.open(f"{self.url}/health", timeout=10).read())
        return False

    def signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        self.process.wait()

    def runs(self, sweep: str) -> dict[str, Any]:
        """The runs of a sweep by their names, including deleted runs but no replaced runs. No name may occur twice."""
        experiments = [experiment.experiment_id for experiment in self.client.search_experiments()]
        every = self.client.search_runs(experiments, run_view_type=ViewType.ALL, max_results=50_000)
        found = [run for run in every if run.info.run_name.split("/")[0] == sweep]
        found = [run for run in found if run.data.tags.get("bonfire.state") != "replaced"]
        assert max(Counter(run.info.run_name for run in found).values(), default=1) == 1, "a run exists twice"
        return {run.info.run_name: run for run in found}

    def values(self, run: Any) -> list[tuple[str, int, int, str]]:
        """The metric, step, time and value of each point, except those of the system."""
        keys = [key for key in run.data.metrics if not key.startswith("system/")]
        points = [point for key in keys for point in self.client.get_metric_history(run.info.run_id, key)]
        return sorted((point.key, point.step, point.timestamp, repr(point.value)) for point in points)


@contextmanager
def mlflow_server(folder: Path) -> Iterator[MlflowServer]:
    server = MlflowServer(folder)
    try:
        server.start()
        yield server
    finally:
        if hasattr(server, "process"):
            server.kill()


Answer = tuple[int, bytes]
# Gets the call, such as `runs/create`, its body, and a function that asks the server. `None` loses the answer.
Fault = Callable[[str, Any, Callable[[], Answer]], Answer | None]


def no_fault(call: str, body: Any, forward: Callable[[], Answer]) -> Answer:
    return forward()


class Gateway(ThreadingHTTPServer):
    """Passes requests on to a server through `fault`. `requests` has the call, the login and the body of each."""

    daemon_threads = True

    def __init__(self, server: MlflowServer) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.target = server.url
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.fault: Fault = no_fault
        self.requests: list[tuple[str, str | None, Any]] = []
        self.workspaces: list[str | None] = []
        self.headers: dict[str, str] = {}  # of each answer

    def handle_error(self, request: Any, client_address: Any) -> None:
        # Coordinators are killed while they wait for an answer.
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class Forwarder(BaseHTTPRequestHandler):
    server: Gateway

    def do_POST(self) -> None:
        length = int(self.headers.get("content-length", 0))
        content = self.rfile.read(length)
        if len(content) < length:
            return
        call, body = self.path.split("/mlflow/")[-1].split("?")[0], json.loads(content or "{}")
        self.server.requests.append((call, self.headers.get("authorization"), body))
        self.server.workspaces.append(self.headers.get("x-mlflow-workspace"))

        def forward() -> Answer:
            headers = {"content-type": "application/json"}
            request = urllib.request.Request(self.server.target + self.path, content or None, headers)
            try:
                with DIRECT.open(request) as response:
                    return response.status, response.read()
            except urllib.error.HTTPError as error:
                return error.code, error.read()
            except OSError:
                return 502, b"<html>Bad Gateway</html>"

        answer = self.server.fault(call, body, forward)
        if answer is None:
            self.connection.shutdown(socket.SHUT_RDWR)
            return
        self.send_response(answer[0])
        self.send_header("content-length", str(len(answer[1])))
        for name, value in (self.server.headers | {"connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer[1])

    do_GET = do_POST

    def log_message(self, *arguments: Any) -> None:
        pass


@contextmanager
def gateway(server: MlflowServer) -> Iterator[Gateway]:
    with Gateway(server) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        try:
            yield running
        finally:
            running.shutdown()


def their_name(name: str) -> str:
    return name.replace("[", ".").replace("]", "").replace("@", "_at_")


def check_sweep(
    bonfire: Callable[..., Any], server: MlflowServer, sweep: str, restarted: bool = False
) -> dict[str, Any]:
    """Compares every trial and value of a sweep with its runs, and returns the runs.

    `bonfire` runs a command and returns its JSON. If trials have `restarted`, the server may also have the values that
    lost attempts had reported for the same steps.
    """
    document = bonfire("sweep", "show", sweep)
    runs = server.runs(document["sweep"])
    assert sorted(runs) == sorted([document["sweep"], *(trial["trial"] for trial in document["trials"])])
    parent = runs[document["sweep"]]
    assert parent.info.status == STATUSES[document["state"]]
    assert document["mlflow"]["complete"] and document["mlflow"]["page"].endswith(parent.info.run_id)

    for trial in document["trials"]:
        run = runs[trial["trial"]]
        tags = run.data.tags
        assert tags["mlflow.parentRunId"] == parent.info.run_id
        assert (run.info.status, tags["bonfire.state"]) == (STATUSES[trial["state"]], trial["state"])
        for name, value in trial["parameters"].items():
            sent = run.data.params[their_name(name)]
            assert (sent if isinstance(value, str) else json.loads(sent)) == value

        result = tags.get("bonfire.objective")
        if trial["value"] is not None:
            assert run.data.metrics[their_name(result)] == trial["value"]

        ours = sorted(map(as_sent, bonfire("trial", "metrics", trial["trial"])))
        theirs = [point for point in server.values(run) if point[0] != their_name(result or "")]
        if restarted and trial["attempts"] > 1:
            steps = {point[:2] for point in ours}
            assert set(ours) <= set(theirs) and len(set(theirs)) == len(theirs)
            assert all(point[:2] in steps for point in theirs)
        else:
            assert theirs == ours, trial["trial"]
    return runs


def as_sent(point: dict[str, Any]) -> tuple[str, int, int, str]:
    milliseconds = round(datetime.fromisoformat(point["time"]).timestamp() * 1000)
    value = math.nan if point["value"] is None else float(point["value"])
    return their_name(point["key"]), point["step"], milliseconds, repr(value)
