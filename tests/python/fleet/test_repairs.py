"""Workers that are closed, drained, silent or bad, with real processes."""

import json
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from support.paths import BONFIRE
from support.waiting import wait_until

# It fails on the worker `bad`, whose data folder is above its working directory.
JOB = """case $PWD in */bad/*) echo "no such file: /data/train" >&2; exit 1;; esac
echo started >> "$1/starts"
while [ ! -e "$1/end" ] && [ -d "$1" ]; do sleep 0.05; done
echo the last line"""


class Room:
    def __init__(self, folder, webhook):
        self.folder, self.processes, self.port = folder, {}, "0"
        (folder / "coordinator.toml").write_text(f'notify = "{webhook}"\n')
        (folder / "job").mkdir()
        (folder / "job/job.sh").write_text(JOB)

    def start(self, name, *arguments):
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen([BONFIRE, *arguments], cwd=self.folder, stdout=log, stderr=log)

    def stop(self, name):
        process = self.processes.pop(name)
        process.terminate()
        process.wait(60)

    def start_coordinator(self):
        options = ["--config", "coordinator.toml", "--port", self.port, "--worker-timeout", "5s"]
        self.start("fleet", "coordinator", "--data", "fleet", *options)
        address = self.folder / "fleet/address"
        self.address = wait_until(lambda: address.exists() and address.read_text().strip())
        self.port, self.token = self.address.split(":")[1], (self.folder / "fleet/token").read_text().strip()
        self.flags = ["--coordinator", self.address, "--token", self.token]

    def start_worker(self, name, is_named=True):
        """Returns its entry in the list."""
        known = {worker["id"] for worker in self.workers()}
        options = ["--slots", "3", "--gpus", "none", *(["--name", name] if is_named else [])]
        self.start(name, "worker", "--data", name, "--address", "127.0.0.1", *options, *self.flags)
        return wait_until(lambda: [worker for worker in self.workers() if worker["id"] not in known])[0]

    def run(self, *arguments, status=0):
        done = subprocess.run(
            [BONFIRE, *self.flags, *arguments], cwd=self.folder / "job", capture_output=True, text=True
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def get(self, path, headers=None):
        request = urllib.request.Request(f"http://{self.address}/{path}", headers=headers or {})
        request.add_header("Authorization", f"Bearer {self.token}")
        with urllib.request.urlopen(request) as response:
            return response.read().decode()

    def workers(self):
        return json.loads(self.get("v1/fleet"))["workers"]

    def submit(self):
        """Returns the name of its trial."""
        self.run("sweep", "submit", "--", "bash", "job.sh", str(self.folder))
        sweep = json.loads(self.get("v1/sweeps"))[-1]["sweep"]
        return f"{sweep}/0"

    def ended(self, trial):
        sweep = trial.split("/")[0]
        wait_until(lambda: json.loads(self.get(f"v1/sweeps/{sweep}/summary"))["state"] != "running")
        return json.loads(self.get(f"v1/trials/{trial}"))

    def starts(self):
        file = self.folder / "starts"
        return len(file.read_text().split()) if file.exists() else 0


@pytest.fixture
def room(tmp_path):
    messages = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            messages.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        room = Room(tmp_path, f"http://127.0.0.1:{server.server_port}")
        room.messages = messages
        try:
            room.start_coordinator()
            yield room
        finally:
            (tmp_path / "end").touch()
            for name in reversed(list(room.processes)):
                room.processes[name].send_signal(signal.SIGCONT)
                room.stop(name)
            server.shutdown()


def test_a_closed_worker_finishes_its_job_and_stays_closed_through_restarts(room):
    name = room.start_worker("one", is_named=False)["worker"]
    first = room.submit()
    wait_until(room.starts)
    assert f"{first} has no checkpoint" in room.run("fleet", "drain", name, "--dry-run")
    assert "has no GPU 1" in room.run("fleet", "close", name, "--gpu", "1", status=2)
    room.run("fleet", "close", name, "--reason", "new fan")
    second = room.submit()
    (room.folder / "end").touch()
    room.run("fleet", "close", name, "--wait")
    assert room.ended(first)["attempts"] == 1
    room.stop("one")
    wait_until(lambda: not room.workers())
    assert f"{name} is closed: new fan" in room.run("fleet", "list")
    room.stop("fleet")
    room.start_coordinator()
    worker = room.start_worker("one", is_named=False)
    assert (worker["state"], worker["reason"], room.starts()) == ("closed", "new fan", 1)
    assert "is closed: new fan" in room.run("sweep", "show", second.split("/")[0])
    room.run("fleet", "resume", worker["worker"])
    assert room.ended(second)["state"] == "completed"
    room.stop("one")
    assert room.start_worker("one", is_named=False)["state"] == "ready", "a drain by SIGTERM ends with its process"


@pytest.mark.parametrize("ends_meanwhile", [False, True])
def test_a_worker_that_was_lost_keeps_its_job(room, ends_meanwhile):
    worker_id = room.start_worker("one")["id"]
    trial = room.submit()
    wait_until(room.starts)
    room.processes["one"].send_signal(signal.SIGSTOP)
    if ends_meanwhile:
        (room.folder / "end").touch()
    wait_until(lambda: not room.workers())
    # A call that the worker forwards for the job must be repeated, not refused.
    with pytest.raises(urllib.error.HTTPError, match="503"):
        room.get("v1/fleet", {"x-bonfire-attempt": f"{int(worker_id, 16)}-0-0-1"})
    assert "programs may still run there" in room.run("fleet", "drain", "one", "--dry-run")
    room.processes["one"].send_signal(signal.SIGCONT)
    if not ends_meanwhile:
        wait_until(lambda: [worker for worker in room.workers() if worker["running"]])
        (room.folder / "end").touch()
    shown = room.ended(trial)
    assert (shown["state"], shown["attempts"], room.starts()) == ("completed", 1, 1)
    assert "the last line" in room.run("trial", "logs", trial)


def test_a_machine_on_which_jobs_fail_is_quarantined_and_they_complete(room):
    room.start_worker("good")
    trials = [room.submit() for _ in range(6)]
    wait_until(lambda: room.starts() == 3)
    room.start_worker("bad")
    wait_until(lambda: room.run("sweep", "list", "-o", "json").count("is tried on another machine") == 3)
    (room.folder / "end").touch()
    shown = [room.ended(trial) for trial in trials]
    assert [trial["state"] for trial in shown] == ["completed"] * 6
    assert sum("not_counted" in trial["attempt_history"][0] for trial in shown) == 3
    assert "3 trials of 3 sweeps failed there, but run elsewhere" in room.run("fleet", "list")
    assert 'bonfire_set_aside{worker="bad",device="",state="quarantined"} 1' in room.get("metrics")
    wait_until(lambda: room.messages)
    assert room.run("fleet", "resume", "bad") == "bad runs trials again\n"
    wait_until(lambda: len(room.messages) == 2)
    found = [(message["event"], message["worker"], message["state"]) for message in room.messages]
    assert found == [("set_aside", "bad", "quarantined"), ("back", "bad", "quarantined")]
