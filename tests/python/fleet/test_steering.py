"""What the operator can change while people work, and what a notification says."""

import json
import os
import queue
import re
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from support.ports import free_ports
from support.team import team
from support.tmux import terminal
from support.waiting import wait_until

SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print("port", server.getsockname()[1], "is open")
while True:
    with server.accept()[0] as client:
        while client.recv(99):
            pass
"""


def send(port, message):
    """Whether the server has taken a message, and closed the connection."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 10) as connection:
        connection.sendall(message)
        connection.shutdown(socket.SHUT_WR)
        return connection.recv(1) == b""


@contextmanager
def typing_in_tab(port):
    """Sends keys over one WebSocket, because a new connection can take seconds on a busy machine."""
    done = threading.Event()

    def type_keys():
        while not done.wait(0.2):
            connection.sendall(b"\x81\x82" + os.urandom(6))

    with socket.create_connection(("127.0.0.1", port), 10) as connection:
        typist = threading.Thread(target=type_keys)
        typist.start()
        try:
            yield
        finally:
            done.set()
            typist.join()


@pytest.fixture(scope="module")
def fleet():
    with team("[limits]\ntrial_seconds_max = 3600\ninteractive_idle_seconds = 8") as fleet:
        fleet.add("ann", "submitter", "--max-gpus=1")
        fleet.add("bob", "submitter")
        fleet.start_worker("first", slots=1)
        yield fleet


def test_the_operator_moves_a_job_ahead_and_gives_another_more_time(fleet):
    home = fleet.home("ann")
    long = fleet.submit("ann", "echo ready; until [ -e go ]; do sleep 0.1; done", "--here", "--time=12s")
    fleet.run("sweep", "edit", long, "--set", "limits.time=2h")
    fleet.run("sweep", "edit", long, "--set", "limits.time=5s")
    assert fleet.json("queue")["running"][0]["limit_seconds"] == 7200
    for name in ["early", "urgent"]:
        fleet.by("ann", "sweep", "submit", "--here", "--name", name, "--", "sh", "-c", f"echo {name} >> order")
    fleet.by("bob", "sweep", "edit", "urgent", "--set", "resources.priority=-1", code=None)
    both = fleet.attempt("sweep", "edit", "urgent", "--set", "resources.priority=9", "--set", "resources.memory=1GiB")
    assert "only its owner" in both.stderr
    fleet.run("sweep", "edit", "urgent", "--set", "resources.priority=9")
    wait_until(lambda: fleet.json("queue")["running"][0]["seconds"] > 14)
    (home / "go").touch()
    fleet.run("sweep", "watch", "early")
    assert (home / "order").read_text().split() == ["urgent", "early"]
    assert [(one["state"], one["attempts"]) for one in fleet.json("trial", "list", long)] == [("completed", 1)]


def test_new_limits_of_a_token_end_nothing(fleet):
    def edit(*flags):
        return fleet.execute([fleet.binary, "token", "edit", "ann", *flags, "--data", fleet.data]).stdout

    fleet.start_gpu_worker("pair", [50, 50])
    fleet.submit("ann", "echo ready; sleep 900", "--gpu=1")
    client = fleet.start("ann", "run", "--gpu=1", "--", "sleep", "900")
    wait_until(lambda: "limit of GPUs" in fleet.run("queue"))
    assert "priority up to 5" in edit("--max-gpus=none", "--max-priority=5")
    wait_until(lambda: len(fleet.json("queue")["running"]) == 2)
    assert "priority up to 5, up to 0 GPUs" in edit("--max-gpus=0")
    wait_until(lambda: fleet.json("queue")["users"][0]["gpus_max"] == 0)
    assert len(fleet.json("queue")["running"]) == 2 and client.poll() is None
    fleet.run("sweep", "cancel", "--user", "ann")


def test_only_a_shell_without_work_and_keys_ends_and_it_may_save(fleet, tmp_path):
    def shell(worker):
        return terminal([*fleet.command("run", "-it", "--gpu=1", f"--set=resources.labels.name={worker}"), "--", "sh"])

    fleet.start_gpu_worker("quiet", [0, 0])
    fleet.start_gpu_worker("loaded", [80])
    with shell("loaded") as working, shell("quiet") as typed, shell("quiet") as left:
        saves = f"import signal, os; signal.signal(15, lambda *_: os.mkdir('{tmp_path}/saved')); signal.pause()"
        wait_until(lambda: left.screen().rstrip().endswith(("#", "$")), details=left.screen)
        left.press(f'python3 -c "{saves}"', "Enter")
        wait_until(lambda: typed.press("Space") or "exit code" in left.screen(), 120, details=left.screen)
        screen = left.wait_for("exit code 1")
        assert screen.index("the job ends in 4s") < screen.index("ended after 8s with idle GPUs and no input")
        assert (tmp_path / "saved").exists()
        for other in [typed, working]:
            other.press("exit 7", "Enter")
            other.wait_for("exit code 7")


def test_reports_and_computation_are_work_but_a_forgotten_tab_is_no_input(fleet, tmp_path):
    def job(name, code):
        (tmp_path / f"{name}.py").write_text(code)
        flags = ["-it", "--gpu=1", f"--name={name}", "--set=resources.labels.name=slow"]
        return terminal([*fleet.command("run", *flags), "--", "python3", str(tmp_path / f"{name}.py")])

    fleet.start_gpu_worker("slow", [1, 1, 1, 1])
    until_end = f"import bonfire, os, time\nwhile not os.path.exists('{tmp_path}/end'): "
    with (
        job("reports", until_end + "bonfire.log(loss=1); time.sleep(1)") as reports,
        job("computes", until_end + "sum(range(10**6))") as computes,
        job("used", SERVER) as used,
        job("forgotten", SERVER) as forgotten,
        ExitStack() as running,
    ):

        def connect(name, shown):
            port = re.search(r"port (\d+)", shown.wait_for("is open"))[1]
            [near] = free_ports(1)
            forward = subprocess.Popen(fleet.command("trial", "forward", f"{name}/0", f"{near}:{port}"))
            running.callback(forward.wait)
            running.callback(forward.kill)
            wait_until(lambda: send(near, b""), process=forward)
            return near

        def has_ended_while_its_tab_sends(port):
            send(port, b"\x8a\x80" + os.urandom(4))
            send(port, b"PUT /layout?%d HTTP/1.1\r\n\r\n{}" % time.time_ns())
            return "exit code" in forgotten.screen()

        with typing_in_tab(connect("used", used)):
            port = connect("forgotten", forgotten)
            wait_until(lambda: has_ended_while_its_tab_sends(port), 120, details=forgotten.screen)
        assert "with idle GPUs and no input" in forgotten.screen()
        # These jobs are older than the forgotten job, which was warned half of the limit ago.
        working = {"reports": reports, "computes": computes, "used": used}
        assert [name for name, shown in working.items() if "GPUs are idle" in shown.screen()] == []
        (tmp_path / "end").touch()
        for shown in [reports, computes]:
            shown.wait_for("exit code 0")
        fleet.run("sweep", "cancel", "used")


def test_a_notification_has_the_owner_the_error_and_a_text_without_markup(fleet):
    messages = queue.Queue()

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self):
            messages.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        notify = f"--set=notify={{url: 'http://127.0.0.1:{server.server_port}', on: [failed]}}"
        fleet.by("bob", "run", notify, "--", "sh", "-c", "echo 'Error: <!channel> & co'; exit 3", code=3)
        message = messages.get(timeout=60)
    assert message["owner"] == "bob" and message["error"].endswith("exit code 3: Error: <!channel> & co")
    assert "of bob has failed" in message["text"] and message["text"].endswith("&lt;!channel&gt; &amp; co")
