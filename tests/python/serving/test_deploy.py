"""Models on the fleet: servers that are replaced and killed, what they see, and programs that answer."""

import json
import os
import signal
import threading
import urllib.error
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from support.fleet import fleet
from support.servers import DIGITS, TRAIN, call, digits, served
from support.waiting import wait_until

DEPLOYMENT = """
kind: deployment
name: digits
model: digits@production
replicas: 2
monitor: { drift: 0.2, notify: { url: "%s" }, on_drift: { run: again.yaml, at_most: 1 per week, shadow: true } }
"""

AGAIN = f"""
kind: sweep
version: 1
name: again
data: {{ dataset: {DIGITS}, label: label }}
task: classification
model: {{ kind: linear }}
train: {{ epochs: 2 }}
"""

SERVE = """
import json
import bonfire
more = json.loads(bonfire.resume.read_text())["more"]
print("this is no answer")
bonfire.serve(lambda rows: [row["x"] + more for row in rows], columns={"x": "number"})
"""
PROGRAM = """
kind: sweep
version: 1
name: adds
command: [python3, train.py, "{more}"]
files: [train.py, serve.py]
serve: { command: [python3, serve.py] }
search:
  objective: { metric: loss, goal: minimize }
  limit: { trials: 2 }
  sampler: { kind: grid }
  parameters: { more: { values: [1, 5] } }
"""


class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deploy")
    with fleet(folder / "data", "--workers", "1", "--slots", "3") as running:
        running.folder = folder
        running.run("run", "configs/digits.yaml", "--quiet", "--set", "search.limit.trials=3")
        running.run("model", "register", "last", "digits", "--alias", "production")
        yield running


@pytest.fixture(scope="module")
def hook():
    with HTTPServer(("127.0.0.1", 0), Hook) as listening:
        listening.messages = []
        threading.Thread(target=listening.serve_forever, daemon=True).start()
        yield listening
        listening.shutdown()


def processes_with(text, server):
    """Processes of a fleet whose command contains a text. Ignores those that a killed test has left behind."""
    found = []
    for entry in os.listdir("/proc"):
        try:
            is_own = os.readlink(f"/proc/{entry}/cwd").startswith(f"{server.data}/")
            with open(f"/proc/{entry}/cmdline", "rb") as file:
                if is_own and text.encode() in file.read().replace(b"\0", b" "):
                    found.append(int(entry))
        except OSError:
            continue
    return found


def test_a_killed_server_loses_no_request(server, hook):
    (server.folder / "again.yaml").write_text(AGAIN)
    file = server.folder / "deployment.yaml"
    file.write_text(DEPLOYMENT % f"http://127.0.0.1:{hook.server_port}/")
    server.run("apply", str(file))
    assert len(call(server, "/v1/deployments/digits")["replicas"]) == 2
    rows, _labels = digits()
    failed, answered, is_over = [], [], threading.Event()

    def ask():
        while not is_over.is_set():
            try:
                answer = call(server, "/serve/digits/v1/predict", {"rows": rows[:3]})
                answered.append([one["class"] for one in answer["predictions"]])
            except (urllib.error.URLError, OSError) as error:
                failed.append(str(error))

    def wait_for_answers():
        """Waits for a few more answers. With many, the repeated rows would count as drift."""
        enough = len(answered) + 7
        wait_until(lambda: len(answered) >= enough or failed)

    threads = [threading.Thread(target=ask) for _ in range(2)]
    for thread in threads:
        thread.start()
    for process in processes_with("serve digits@production --deployment digits", server):
        wait_for_answers()
        os.kill(process, signal.SIGKILL)
    wait_for_answers()
    is_over.set()
    for thread in threads:
        thread.join()
    assert failed == []
    assert len(answered) > 20
    assert all(classes == answered[0] for classes in answered)
    # The same file again changes nothing.
    before = call(server, "/v1/deployments/digits")["sweep"]
    server.run("apply", str(file))
    assert call(server, "/v1/deployments/digits")["sweep"] == before


def test_what_changes_is_seen_and_told(server, hook):
    rows, labels = digits()
    wrong = [{**row, "p10": 40} for row in rows[:300]]
    first = call(server, "/serve/digits/v1/predict", {"rows": wrong})
    for _ in range(3):
        call(server, "/serve/digits/v1/predict", {"rows": wrong})
    wait_until(lambda: hook.messages, 60)
    message = hook.messages[0]
    assert (message["event"], message["model"], message["column"]) == ("drift", "digits", "p10")
    changed = message["columns"][0]
    assert (changed["column"], changed["example"]) == ("p10", "40") and changed["unknown"] > 0.9
    found = json.loads(server.run("model", "monitor", "digits", "-o", "json"))
    worst = max(found["columns"], key=lambda column: column["psi"])
    assert worst["name"] == "p10" and worst["psi"] > 0.2 and worst["unknown"] > 0.1
    assert (
        "bonfire_model_drift"
        in urllib.request.urlopen(
            urllib.request.Request(server.url + "/metrics", headers={"Authorization": f"Bearer {server.token}"})
        )
        .read()
        .decode()
    )

    # The coordinator finds the server that made the prediction.
    rated = call(server, "/serve/digits/v1/labels", {"id": first["id"], "labels": labels[:300]})
    assert rated == {"rows": 300}
    with pytest.raises(urllib.error.HTTPError) as refused:
        call(server, "/serve/digits/v1/labels", {"id": first["id"], "labels": labels[:300]})
    assert "already has labels" in refused.value.read().decode()

    # The alert has trained a new version, which is compared with the old one.
    def rollout():
        with suppress(AssertionError):
            return json.loads(server.run("rollout", "status", "digits", "-o", "json"))

    found = wait_until(rollout)
    assert (found["version"], found["before"], found["alias"]) == (2, 1, "production")
    # The leader deletes the sweep of the last job after it has started the rollout.
    wait_until(lambda: not [row for row in call(server, "/v1/sweeps") if "bonfire.retraining" in row["tags"]], 180)
    # The next version could not be rolled out now, so it is not trained.
    sweeps = len(call(server, "/v1/sweeps"))
    with pytest.raises(AssertionError, match="version 2 of digits is being rolled out"):
        server.run("deployment", "retrain", "digits")
    assert len(call(server, "/v1/sweeps")) == sweeps

    servers = call(server, "/v1/deployments/digits")["sweep"]
    with pytest.raises(AssertionError, match="bonfire deployment delete digits"):
        server.run("sweep", "delete", servers)
    server.run("deployment", "delete", "digits")
    wait_until(lambda: not processes_with("serve digits@production --deployment digits", server), 60)


def test_a_program_answers_with_what_it_saved(server):
    for name, text in [("train.py", TRAIN), ("serve.py", SERVE), ("adds.yaml", PROGRAM)]:
        (server.folder / name).write_text(text)
    server.run("run", str(server.folder / "adds.yaml"), "--quiet")
    server.run("model", "register", "last", "adds")
    with served(server, "adds") as address:
        body = json.dumps({"rows": [{"x": 1}, {"x": 2.5}]}).encode()
        with urllib.request.urlopen(f"http://{address}/v1/predict", body) as answer:
            assert json.load(answer)["predictions"] == [{"value": 6.0}, {"value": 7.5}]
        wrong = json.dumps({"rows": [{"y": 1}]}).encode()
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(f"http://{address}/v1/predict", wrong)
        assert refused.value.code == 400
        assert "row 1 has no value for x" in refused.value.read().decode()


def test_damaged_files_are_not_served(server):
    """Runs after the program above was registered."""
    changed = 0
    for path in (server.data / "runs" / "files").iterdir():
        content = path.read_bytes()
        if b'{"more": 5}' in content:
            path.write_bytes(content.replace(b'{"more": 5}', b'{"more": 6}'))
            changed += 1
    assert changed == 1
    with pytest.raises(AssertionError, match="the files of adds are damaged"):
        server.run("serve", "adds")
