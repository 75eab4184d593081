"""Coordinators that hang, and a store that is away."""

import json
import signal
import subprocess
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection

import pytest

from support.coordinators import Coordinators, coordinators
from support.seaweed import BUCKET, with_credentials
from support.stores import Proxy, moto
from support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = """
import itertools, time, bonfire
for epoch in itertools.count(1):
    bonfire.log(epoch=epoch, loss=1 / epoch)
    time.sleep(0.2)
"""


def test_a_trial_outlasts_a_frozen_leader(tmp_path):
    (tmp_path / "program").mkdir()
    (tmp_path / "program/train.py").write_text(PROGRAM)
    spec = {"kind": "sweep", "version": 1, "name": "long", "command": [sys.executable, "train.py"]}
    spec["search"] = {"objective": {"metric": "loss", "goal": "minimize"}}
    (tmp_path / "program/s.yaml").write_text(json.dumps(spec))
    with coordinators(tmp_path) as three:

        def wait_for_progress():
            def epochs():
                trials = json.loads(three.run("trial", "list", "long", "-o", "json"))
                return trials[0]["epochs"] if trials else 0

            before = epochs()
            wait_until(lambda: epochs() > before + 2, 120, details=three.logs)

        # The worker and all commands try the frozen one first.
        leader = three.leader()
        three.address = ",".join(f"127.0.0.1:{port}" for port in sorted(three.ports, key=lambda port: port != leader))
        three.worker("one")
        three.run("sweep", "submit", str(tmp_path / "program/s.yaml"))
        wait_for_progress()
        three.processes[leader].send_signal(signal.SIGSTOP)
        try:
            assert three.roles()[leader] == "away"
            wait_for_progress()
        finally:
            three.processes[leader].send_signal(signal.SIGCONT)
        three.wait()
        wait_for_progress()
        attempts = json.loads(three.run("trial", "show", "long/0", "-o", "json"))["attempt_history"]
        assert [attempt["end"] for attempt in attempts] == [None]
        three.others[0].kill()  # it would wait for a coordinator to take its last events


def test_only_a_leader_that_is_alone_without_the_store_hands_over(tmp_path, monkeypatch):
    three, refusing = Coordinators(tmp_path, 3), set()
    (tmp_path / "c.toml").write_text(f'store = "s3://{BUCKET}/fleet"\n')
    (tmp_path / "rows.csv").write_text("x,y\n1,2\n")

    def request(path, body=None, more=()):
        headers = {"authorization": f"Bearer {three.token}", "content-type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", three.leader(), timeout=60)) as connection:
            connection.request("POST" if body else "GET", path, body, headers | dict(more))
            response = connection.getresponse()
            return response.status, response.read().decode()

    def metrics():
        return dict(line.rsplit(" ", 1) for line in request("/metrics")[1].splitlines() if not line.startswith("#"))

    def report_failed_job():
        return request("/v1/deployments/none/retrainings/1", '{"failed": "cannot read"}')[0]

    with moto() as store_port:
        proxies, refused = {port: Proxy(store_port) for port in three.ports}, set()
        try:
            for port, proxy in proxies.items():
                proxy.fault = lambda request, port=port: (
                    port in refusing and (refused.add(port) or request.respond(403, b"<Error/>"))
                )
                threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
                for name, value in with_credentials(proxy.server_port).items():
                    monkeypatch.setenv(name, value)
                three.start(port, "--config", str(tmp_path / "c.toml"))
            wait_until(lambda: all(map(three.listens, three.ports)), 120, details=three.logs)
            three.wait()
            assert (metrics()["bonfire_store_failing"], report_failed_job()) == ("0", 404)

            refusing.update(three.ports)
            follower = next(port for port in three.ports if port != three.leader())
            adding = subprocess.Popen(three.command("dataset", "add", str(tmp_path / "rows.csv")))
            three.others.append(adding)
            wait_until(lambda: refused == refusing, 120, details=three.logs)
            found = metrics()
            assert found["bonfire_store_failing"] == "1" and int(found["bonfire_store_failures_total"]) > 0
            assert report_failed_job() == 503
            assert "handing over" not in three.logs()

            refusing.remove(follower)
            wait_until(lambda: three.leader() == follower, 120, details=three.logs)
            assert metrics()["bonfire_store_failing"] == "0"

            # The problem of one client does not keep a retraining from failing.
            request(f"/v1/blobs/{'0' * 64}", more={"store-problem": "slow"})
            assert (metrics()["bonfire_store_failing"], report_failed_job()) == ("1", 404)
        finally:
            for process in [*three.others, *three.processes.values()]:
                process.kill()
                process.wait()
            for proxy in proxies.values():
                proxy.shutdown()
                proxy.socket.close()
