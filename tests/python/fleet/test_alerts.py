"""What needs a person is shown everywhere, and reaches a webhook once."""

import json
import threading
import time
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from support import needs
from support.coordinators import coordinators
from support.fleet import Fleet
from support.paths import BONFIRE
from support.waiting import wait_until


class Receiver(HTTPServer):
    """`responses` has the status and the headers for the next requests. Later messages are accepted."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.responses, self.times, self.messages = [], [], []
        self.url = f"http://127.0.0.1:{self.server_port}/SECRET"

    def heard(self, count):
        """Waits for so many messages, and returns the event, state and subject of all messages."""
        wait_until(lambda: len(self.messages) >= count, 120, details=lambda: self.messages)
        return [(m["event"], m["state"], m["worker"] or m["coordinator"] or m["sweep"]) for m in self.messages]

    def heard_of_sweeps(self, count):
        """Like `heard`, for the messages about the ends of sweeps."""
        wait_until(lambda: len(self.messages) >= count, 120, details=lambda: self.messages)
        return [(m["event"], m["sweep"]) for m in self.messages]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["content-length"])))
        status, headers = self.server.responses.pop(0) if self.server.responses else (204, {})
        self.server.times.append(time.monotonic())
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if status == 204:
            self.server.messages.append(message)


@contextmanager
def receiver():
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def hook(tmp_path):
    """The fleet's webhook."""
    with receiver() as server:
        (tmp_path / "fleet.toml").write_text(f'notify = "{server.url}"\n')
        yield server


class Lab(Fleet):
    def start(self, port=0, **options):
        self.start_coordinator("--config", self.folder / "fleet.toml", "--worker-timeout", "5s", port=port, **options)

    def command(self, *words):
        """The flags come first, because a job's command comes last."""
        return [self.binary, "--coordinator", self.address, "--token", self.token, *map(str, words)]

    def restart(self):
        self.end("coordinator")
        self.start(self.address.split(":")[1])

    def start_worker(self, name, **options):
        words = self.worker_words(self.folder / name, self.address, name=name)
        self.spawn(name, *words, "--shared", self.cwd, **options)
        wait_until(lambda: self.states().get(name) == "ready", details=self.logs)

    def states(self):
        return {worker["worker"]: worker["state"] for worker in self.json("fleet", "list")}

    def get(self, path):
        request = urllib.request.Request(self.url + path, headers={"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request) as response:
            return response.read().decode()

    def attention(self):
        """The states of the alerts. `top` and Prometheus must agree with the document of the fleet."""
        alerts = json.loads(self.get("/v1/fleet"))["attention"]
        top, metrics = self.run("top"), self.get("/metrics")
        assert top.count("attention: ") == metrics.count("bonfire_needs_attention{") == len(alerts)
        for alert in alerts:
            assert f"attention: {alert['text'][:200]}" in top
            assert f'bonfire_needs_attention{{state="{alert["state"]}"' in metrics
        assert "SECRET" not in json.dumps(alerts) + top + metrics + self.logs()
        return [alert["state"] for alert in alerts]


@pytest.fixture
def lab(tmp_path, hook):
    lab = Lab(tmp_path / "data")
    lab.cwd = tmp_path / "project"
    lab.cwd.mkdir()
    try:
        lab.start()
        yield lab
    finally:
        for name in sorted(lab.processes, key=lambda name: name == "coordinator"):
            lab.end(name)


def fill(file):
    with suppress(OSError), file.open("ab", buffering=0) as filler:
        while True:
            filler.write(bytes(4096))


def test_a_dead_machine_is_told_once_and_listed_until_it_returns_or_is_removed(lab, hook):
    for name in ["back", "gone", "left"]:
        lab.start_worker(name)
    assert "still in the fleet" in lab.attempt("fleet", "remove", "gone").stderr
    lab.end("left")
    lab.end("back", kill=True)
    lab.end("gone", kill=True)
    assert sorted(hook.heard(2)) == [("attention", "lost", "back"), ("attention", "lost", "gone")]

    lab.restart()
    assert lab.states() == {"back": "lost", "gone": "lost"}
    assert lab.attention() == ["lost", "lost"]
    lab.start_worker("back")
    assert hook.heard(3)[2:] == [("resolved", "lost", "back")]
    assert lab.run("fleet", "remove", "gone") == "gone is removed\n"
    assert hook.heard(4)[3:] == [("resolved", "lost", "gone")]
    assert lab.states() == {"back": "ready"} and lab.attention() == []


def test_an_alert_that_has_not_arrived_is_sent_by_the_next_leader(lab, hook):
    lab.start_worker("one")
    hook.responses.append((503, {"Retry-After": "600"}))
    lab.run("fleet", "close", "one")
    wait_until(lambda: hook.times)
    assert lab.attention() == []  # closing was a person's decision
    lab.restart()
    assert hook.heard(1) == [("set_aside", "closed", "one")]


def test_a_refusal_is_shown_and_retry_after_is_honoured(lab, hook):
    lab.start_worker("one")
    hook.responses += [(400, {}), (429, {"Retry-After": "3"})]
    lab.run("fleet", "close", "one")
    wait_until(lambda: "webhook of the fleet has not arrived: it was refused with 400" in lab.get("/v1/fleet"))
    assert lab.attention() == ["webhook-failing"]

    lab.run("fleet", "resume", "one")
    assert hook.heard(1) == [("back", "closed", "one")]
    assert len(hook.times) == 3 and hook.times[2] - hook.times[1] >= 3
    wait_until(lambda: "webhook-failing" not in lab.get("/v1/fleet"))


def test_a_job_that_waits_for_its_owner_is_told_to_those_who_have_asked(lab, hook):
    lab.start_worker("one")
    with receiver() as asked, receiver() as usual:
        job = ["sh", "-c", "touch begun; exec sleep 600"]  # until its worker stops
        names = []
        for notify in [f"{{url: '{usual.url}'}}", f"{{url: '{asked.url}', on: [attention]}}"]:
            names.append(lab.run("sweep", "submit", "--here", f"--set=notify={notify}", "--", *job).strip())
            wait_until((lab.cwd / "begun").exists, details=lab.logs)
            (lab.cwd / "begun").unlink()
            lab.end("one")
            lab.start_worker("one")

        assert hook.heard(2) == [("attention", "awaits-owner", name) for name in names]
        assert asked.heard(1) == [("attention", "awaits-owner", names[1])]
        assert f"bonfire trial resume {names[1]}/0" in asked.messages[0]["text"]
        assert lab.attention() == ["awaits-owner"] * 2
        lab.run("sweep", "cancel", names[1])
        assert hook.heard(3)[2:] == [("resolved", "awaits-owner", names[1])]
        assert len(asked.messages) == 1 and usual.messages == []


def write_pipeline(folder, url):
    rest = f"kind: sweep\nversion: 1\nfiles: []\nnotify: {{ url: '{url}', on: [attention] }}\n"
    steps = ["name: a\ncommand: [sh, -c, 'exit 3']", "name: b\ncommand: [echo]\nafter: [a]"]
    steps.append("name: c\ncommand: [echo]\nafter: [b]")
    (folder / "pipeline.yaml").write_text("---\n".join(f"{rest}{step}\n" for step in steps))
    return folder / "pipeline.yaml"


def test_a_blocked_pipeline_is_one_alert(lab, hook):
    lab.start_worker("one")
    with receiver() as asked:
        lab.run("sweep", "submit", write_pipeline(lab.cwd, asked.url))
        a, b, c = (sweep["sweep"] for sweep in json.loads(lab.get("/v1/sweeps")))
        assert hook.heard(1) == asked.heard(1) == [("attention", "blocked", a)]
        assert all(part in asked.messages[0]["text"] for part in [b, c, f"bonfire sweep retry {a}"])
        for step in [b, c]:
            lab.run("sweep", "pause", step)
            assert [alert["sweep"] for alert in json.loads(lab.get("/v1/fleet"))["attention"]] == [a]
        assert lab.attention() == ["blocked"]
        lab.restart()
        lab.run("fleet", "close", "one")
        assert hook.heard(2)[1:] == [("set_aside", "closed", "one")] and len(asked.messages) == 1

        for step in [c, b]:
            lab.run("sweep", "cancel", step)
        assert hook.heard(3)[2:] == [("resolved", "blocked", a)]
        assert hook.messages[2]["text"] == f"{a} was not mended, but no step waits for it any longer"


def submit(lab, url, events, *command):
    return lab.run("sweep", "submit", f"--set=notify={{url: '{url}', on: [{events}]}}", "--", *command).strip()


def test_the_end_of_a_sweep_that_has_not_arrived_is_sent_once_by_the_next_leader(lab):
    lab.start_worker("one")
    with receiver() as asked:
        asked.responses += [(204, {}), (503, {"Retry-After": "600"})]
        first = submit(lab, asked.url, "failed, ended", "false")
        wait_until(lambda: len(asked.times) == 2, details=lab.logs)
        lab.restart()
        assert asked.heard_of_sweeps(2) == [("failed", first), ("ended", first)]

        lab.restart()
        second = submit(lab, asked.url, "ended", "true")
        assert asked.heard_of_sweeps(3)[2:] == [("ended", second)]


def test_a_failing_webhook_names_its_sweep_and_ends_with_that_sweep(lab):
    with receiver() as asked:
        asked.responses.append((404, {}))
        name = submit(lab, asked.url, "ended", "true")
        lab.run("sweep", "cancel", name)
        wait_until(lambda: "webhook-failing" in lab.get("/v1/fleet"))
        assert [alert["sweep"] for alert in json.loads(lab.get("/v1/fleet"))["attention"]] == [name]
        lab.run("sweep", "delete", name)
        assert lab.attention() == []


def test_a_worker_that_stops_unheard_says_how_to_end_its_alert(lab, hook):
    lab.start_worker("one")
    lab.end("coordinator")
    lab.end("one")
    assert "bonfire fleet remove one" in lab.log_of("one").read_text()
    lab.start()
    assert hook.heard(1) == [("attention", "lost", "one")]
    assert "was stopped while no coordinator answered" in hook.messages[0]["reason"]


def test_a_worker_that_returns_with_another_default_name_is_not_called_removed(lab, hook):
    words = lab.worker_words(lab.folder / "one", lab.address)
    lab.spawn("one", *words)
    wait_until(lambda: "ready" in lab.states().values(), details=lab.logs)
    lab.end("one", kill=True)
    [(_, _, earlier)] = hook.heard(1)
    lab.spawn("one", *words)
    assert hook.heard(2)[1:] == [("resolved", "lost", earlier)]
    [name] = lab.states()
    assert hook.messages[1]["text"] == f"{earlier} is no longer lost: its machine now runs {name}"


def test_a_missing_key_for_the_signature_is_a_warning_at_the_start(lab, hook):
    (lab.folder / "fleet.toml").write_text(f'notify = "{hook.url}"\nnotify_secret = "UNSET_NAME"\n')
    lab.restart()
    wait_until(lambda: "variable UNSET_NAME, which is not set" in lab.logs(), details=lab.logs)


def test_run_sends_the_alert_before_it_ends_and_says_if_that_is_refused(tmp_path):
    local = Fleet(tmp_path / "data")
    local.cwd = tmp_path
    with receiver() as asked:
        asked.responses.append((400, {}))
        done = local.execute([BONFIRE, "run", write_pipeline(tmp_path, asked.url), "--data", local.data])
        assert done.returncode == 1 and len(asked.times) == 1
        assert "refused with 400" in done.stderr and "SECRET" not in done.stderr


def test_the_full_disk_of_a_worker_is_told(lab, hook):
    needs.mounts()
    disk = lab.folder / "one"
    disk.mkdir()
    mount = f'mount -t tmpfs -o size=16m tmpfs "{disk}" && exec "$@"'
    lab.start_worker("one", launcher=[*needs.NAMESPACE, mount, "sh", BONFIRE])
    filler = Path(f"/proc/{lab.processes['one'].pid}/root{disk}/filler")
    fill(filler)
    assert hook.heard(1) == [("attention", "disk-full", "one")]
    assert lab.attention() == ["disk-full"]
    with receiver() as asked:
        submit(lab, asked.url, "attention", "true")
        assert asked.heard(1) == [("attention", "disk-full", "one")]
    filler.unlink()


@pytest.mark.slow
def test_a_coordinator_that_cannot_write_its_log_tells_of_its_disk(tmp_path, hook):
    """The leader does not know of the full disk of a follower."""
    needs.mounts()
    with coordinators(tmp_path, more=["--config", tmp_path / "fleet.toml"], disks=True) as three:
        three.wait()
        full = next(port for port, role in three.roles().items() if role == "follower")
        three.fill(full)
        write_until_told(three, hook)
        assert hook.heard(1) == [("attention", "disk-full", f"127.0.0.1:{full}")]
        three.filler(full).unlink()


def test_a_single_coordinator_tells_of_its_disk(lab, hook):
    needs.mounts()
    lab.end("coordinator")
    log = lab.data / "log"
    copy = lab.folder / "copy"
    mount = f'cp -a "{log}" "{copy}" && mount -t tmpfs -o size=128m tmpfs "{log}" && cp -a "{copy}/." "{log}"'
    lab.start(launcher=[*needs.NAMESPACE, f'{mount} && exec "$@"', "sh", BONFIRE])
    filler = Path(f"/proc/{lab.processes['coordinator'].pid}/root{log}/filler")
    fill(filler)
    write_until_told(lab, hook)
    assert hook.heard(1) == [("attention", "disk-full", lab.address)]
    assert lab.attention() == ["disk-full"]
    filler.unlink()


def write_until_told(fleet, hook):
    """Submits large specs, because the log has reserved 16 MiB."""
    parameters = {"x": {"values": [f"{n:900}" for n in range(900)]}}
    search = {"objective": {"metric": "y", "goal": "minimize"}, "limit": {"trials": 1}, "parameters": parameters}
    spec = json.dumps({"kind": "sweep", "version": 1, "name": "a", "trials": "external", "search": search})
    headers = {"Authorization": f"Bearer {fleet.token}"}
    request = urllib.request.Request(f"http://{fleet.address.split(',')[0]}/v1/sweeps", spec.encode(), headers)

    def is_told():
        try:
            urllib.request.urlopen(request).close()
        except urllib.error.HTTPError as refusal:
            assert "disk is full" in refusal.read().decode()
        return hook.messages

    wait_until(is_told, 120, details=fleet.logs)
