"""The text logs of coordinators and workers."""

import json
import os
import re
import subprocess
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from store_programs import program
from support.coordinators import coordinators
from support.fleet import Fleet
from support.stores import StoreFleet, moto
from support.waiting import wait_until

LINE = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z +(ERROR|WARN|INFO|DEBUG|TRACE) [\w:]+: ")
QUIET = {name: value for name, value in os.environ.items() if name not in ("BONFIRE_LOG", "RUST_LOG")}
NOOP = {"model": {"kind": "noop", "x": 0.5}}


@pytest.fixture
def fleet(tmp_path):
    running = Fleet(tmp_path / "data")
    running.cwd, running.environment, running.command_seconds_max = tmp_path, QUIET, 300
    yield running
    for name in list(running.processes):
        running.end(name, kill=True)


def start_worker(fleet, name, *flags, **options):
    words = fleet.worker_words(fleet.folder / name, fleet.address)
    return fleet.spawn(name, *words, "--name", name, *flags, **options)


def write_spec(fleet, name, **settings):
    file = fleet.folder / f"{name}.yaml"
    file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **settings}))
    return file


def records(fleet, name, **fields):
    """The JSON records of a process that have these fields."""
    lines = map(json.loads, fleet.log_of(name).read_text().split("\n")[:-1])
    return [line for line in lines if line["kind"] == "log" and fields.items() <= line["fields"].items()]


def test_the_default_logs_tell_the_story_of_a_trial(fleet):
    fleet.start_coordinator("-o", "jsonl")
    start_worker(fleet, "first", "-o", "jsonl")
    fleet.token = fleet.json("token", "create", "ann", "--role", "user", "--data", fleet.data)["token"]
    wait_until(lambda: fleet.attempt("sweep", "list").returncode == 0)

    def submit(name, sleep, **settings):
        spec = write_spec(fleet, name, model={"kind": "noop", "x": 0.5, "sleep": sleep}, **settings)
        return fleet.json("sweep", "submit", spec)["sweep"]

    def wait_for_start(worker, attempt):
        wait_until(lambda: records(fleet, worker, trial=trial, attempt=attempt), 120, details=fleet.logs)

    sweep = submit("long", "50ms", train={"epochs": 50_000})
    trial = f"{sweep}/0"
    wait_for_start("first", 1)
    urgent = submit("urgent", "0s", resources={"priority": 5, "preempt": True})
    wait_for_start("first", 2)
    fleet.end("first", kill=True)
    start_worker(fleet, "second", "-o", "jsonl")
    wait_for_start("second", 3)
    fleet.run("sweep", "pause", sweep)
    wait_until(lambda: records(fleet, "coordinator", trial=trial, trial_state="paused"), 120, details=fleet.logs)
    fleet.run("trial", "stop", trial)
    wait_until(lambda: records(fleet, "coordinator", trial=trial, trial_state="cancelled"), 120, details=fleet.logs)
    attempts = fleet.json("trial", "why", trial)["attempts"]
    fleet.end("second")

    common = {"sweep": sweep, "trial": trial, "user": "ann"}
    story = [record["fields"] for record in records(fleet, "coordinator", **common)]
    ends = [fields for fields in story if "end" in fields]
    assert [(end["worker"], end["end"]) for end in ends] == [(each["worker"], each["end"]) for each in attempts]
    assert [end["trial_state"] for end in ends] == ["pending", "pending", "paused"]
    for end, reason in zip(ends, [urgent, "its connection ended", "its sweep is paused"], strict=True):
        assert reason in end["reason"]
    assert [fields["change"] for fields in story if "change" in fields] == ["stopped trial 0"]

    starts = [fields for fields in story if "from_step" in fields]
    assert [start["from_step"] for start in starts] == [each["from_step"] for each in attempts]
    of_workers = [record for name in ("first", "second") for record in records(fleet, name, **common)]
    assert [record["fields"] for record in of_workers if "from_step" in record["fields"]] == starts
    assert [record["fields"]["attempt"] for record in of_workers if "end" in record["fields"]] == [1, 3]
    assert timedelta(0) < datetime.now(UTC) - datetime.fromisoformat(of_workers[0]["time"]) < timedelta(minutes=10)


def test_the_trace_of_a_fleet_has_no_secret(tmp_path):
    # Secrets are planted as PLANTED, or are read below. A program quotes some in its error.
    script = (
        'p=PLANTED; echo "Error: $DB_LOGIN $HF_TOKEN $OWN_KEY postgres://ann:$p@db/shop'
        ' https://bucket.invalid/a?X-Amz-Signature=$p is wrong" >&2; exit 1'
    )
    with moto() as port:
        fleet = StoreFleet(tmp_path, port)
        try:
            fleet.credentials |= {"BONFIRE_LOG": "trace", "HOOK_KEY": "PLANTED-hook"}
            fleet.coordinator()
            trace = {**fleet.environment, "BONFIRE_LOG": "trace", "DB_LOGIN": "PLANTED-db", "OWN_KEY": "PLANTED-own"}
            start_worker(fleet, "worker", environment=trace)
            named = fleet.json("token", "create", "ann", "--role", "user", "--data", fleet.data)["token"]

            signed = []

            def store_or_webhook(exchange):
                signed.extend(re.findall(r"Signature=(\w+)", exchange.path))
                return exchange.path.startswith("/hook/") and exchange.respond(404, f"no {exchange.path}".encode())

            fleet.proxy.fault = store_or_webhook
            fleet.run("run", program(fleet, 5 << 20, epochs=1))
            assert signed

            hook = {"url": f"http://127.0.0.1:{fleet.proxy.server_port}/hook/PLANTED", "secret": "HOOK_KEY"}
            secrets = {"secrets": ["DB_LOGIN", "OWN_KEY"], "env": ["HF_TOKEN"], "notify": hook}
            fleet.environment = {**fleet.environment, "HF_TOKEN": "PLANTED-env"}
            spec = write_spec(fleet, "leaks", command=["sh", "-c", script], retry={"attempts": 1}, **secrets)
            assert fleet.attempt("run", spec).returncode == 1
            fleet.request("GET", f"/v1/sweeps?token={named}", headers={"cookie": "session=PLANTED"})
            fleet.request("GET", f"/{named}", headers={"authorization": "Bearer PLANTED-wrong"})
            wait_until(lambda: re.search("ERROR.*404", fleet.logs()), 30, details=fleet.logs)
            fleet.end("worker")
            fleet.end("coordinator")
        finally:
            fleet.close()

    logs = fleet.logs()
    assert " TRACE " in logs and "records were dropped" not in logs
    for name in ("coordinator", "worker"):
        assert re.search(r"an attempt failed.*Error: \*\*\* .* is wrong", fleet.log_of(name).read_text())
    worker_token = (fleet.data / "worker-token").read_text().strip()
    keys = [fleet.credentials["AWS_SECRET_ACCESS_KEY"], fleet.token, worker_token, named]
    for secret in ["PLANTED", *keys, *signed]:
        assert [line for line in logs.splitlines() if secret in line] == []


@pytest.fixture
def webhook():
    """The address of a receiver, and the messages that it has got."""
    messages = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            messages.append(self.rfile.read(int(self.headers["content-length"])).decode())
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/hook", messages
        server.shutdown()


def test_secrets_of_shells_and_workers_reach_no_log_and_no_webhook(fleet, webhook):
    url, messages = webhook
    (fleet.folder / "c.toml").write_text(f'notify = "{url}"')
    fleet.start_coordinator("--config", fleet.folder / "c.toml")
    start_worker(fleet, "worker", "--shared", fleet.folder)
    # A fleet that has only the other worker would refuse --here.
    wait_until(lambda: fleet.json("fleet", "list"), details=fleet.logs)
    # The reason has only the end of the output, which here begins within the secret.
    check = 'echo "$OWN_KEY is refused"; exit 1'
    start_worker(fleet, "broken", "--check", check, environment=QUIET | {"OWN_KEY": "PLANTED-" * 100})

    script = 'p=PLANTED; echo "Error: $HF_TOKEN $DB_PW postgres://a:$p@db/x https://s3/a?sig=$p is wrong" >&2; exit 1'
    spec = write_spec(fleet, "leaks", command=["sh", "-c", script], env=["DB_PW"], notify={"url": url})
    fleet.environment = QUIET | {"HF_TOKEN": "PLANTED-shell", "DB_PW": "PLANTED-env"}
    fleet.run("sweep", "submit", spec, "--here")
    for text in ["Error: *** *** postgres://a:***@db/x https://s3/a?*** is wrong", "*** is refused"]:
        wait_until(lambda text=text: text in str(messages) and text in fleet.logs(), 60, details=fleet.logs)

    attention = json.dumps(fleet.json("fleet", "list"))
    assert "*** is refused" in attention
    assert "PLANTED" not in fleet.logs() + str(messages) + attention


@pytest.mark.parametrize("command", ["coordinator", "worker"])
def test_a_syntax_error_in_a_configuration_quotes_no_value(fleet, command):
    (fleet.folder / "c.toml").write_text('\nnotify = "https://chat.invalid/PLANTED\n')
    done = fleet.execute([fleet.binary, command, "--config", str(fleet.folder / "c.toml")], QUIET)
    assert re.search(r"line 2, column \d+: notify: ", done.stderr) and "PLANTED" not in done.stderr, done.stderr


def test_deletions_and_revocations_are_logged(fleet):
    fleet.start_coordinator("-o", "jsonl")
    fleet.token = fleet.json("token", "create", "ann", "--role", "user", "--data", fleet.data)["token"]
    sweep = fleet.json("sweep", "submit", write_spec(fleet, "victim", **NOOP))["sweep"]
    fleet.run("sweep", "cancel", "last")
    fleet.run("sweep", "delete", "last")
    wait_until(lambda: records(fleet, "coordinator", sweep=sweep, change="deleted", user="ann"), details=fleet.logs)

    fleet.run("token", "revoke", "ann", "--data", fleet.data)
    wait_until(lambda: [one for one in records(fleet, "coordinator", user="ann") if "is revoked" in one["text"]])


def test_the_trace_of_several_coordinators_has_no_secret(tmp_path, monkeypatch):
    monkeypatch.setenv("BONFIRE_LOG", "trace")
    with coordinators(tmp_path) as three:
        hook = {"url": "http://127.0.0.1:1/PLANTED", "on": ["best"]}
        three.run("sweep", "submit", write_spec(three, "replicated", notify=hook, **NOOP))

    logs = three.logs()
    assert re.search(r"DEBUG raft: became leader", logs)
    assert "PLANTED" not in logs and three.token not in logs
    # Libraries print what they send in any encoding, so a search alone would prove little.
    targets = set(re.findall(r"Z (?:DEBUG|TRACE) (\w+)", logs))
    assert {target for target in targets if not target.startswith("bonfire")} == {"raft"}


def test_texts_of_users_forge_no_line(fleet):
    forged = '\n2027-01-01T00:00:00.000Z ERROR forged: \r\x1b[2K\u2028" trial="other/1'
    fleet.environment = {**QUIET, "BONFIRE_LOG": "debug"}
    fleet.start_coordinator()
    start_worker(fleet, "worker")
    script = 'printf "Error: %s" "$TEXT" | tr "\\n" "\\v" >&2; exit 1'
    spec = write_spec(fleet, "forges", command=["sh", "-c", script], env={"TEXT": forged}, retry={"attempts": 1})
    assert fleet.attempt("run", spec).returncode == 1
    fleet.run("fleet", "close", "worker", "--reason", forged.strip())
    with pytest.raises(HTTPError):
        urlopen(Request(f'{fleet.url}/v1/trials/a"trial="other/1'))
    fleet.run("sweep", "pause", fleet.json("sweep", "submit", write_spec(fleet, "idle", **NOOP))["sweep"])
    fleet.end("worker")
    fleet.end("coordinator")

    for name in ("coordinator", "worker"):
        log = fleet.log_of(name).read_bytes().decode()
        quoting = [line for line in log.splitlines() if "forged" in line or "other/1" in line]
        assert quoting and all(LINE.match(line) and line.isprintable() for line in quoting), quoting
        assert not any(line.startswith("2027-01-01T00") or 'trial="other/1' in line for line in quoting), quoting


@pytest.mark.parametrize("form", ["text", "jsonl"])
def test_a_log_that_nobody_reads_blocks_no_fleet(fleet, form):
    def start(name, *words):
        command = [fleet.binary, *map(str, words), *(["-o", form] if form == "jsonl" else [])]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        fleet.processes[name] = subprocess.Popen(command, env=QUIET, pipesize=4096, **pipes)
        return fleet.processes[name]

    coordinator = start("coordinator", "coordinator", "--data", fleet.data, "--port", 0)
    wait_until((fleet.data / "address").exists, process=coordinator)
    fleet.connect()
    worker = start("worker", *fleet.worker_words(fleet.folder / "worker", fleet.address))

    search = {"limit": {"trials": 50}, "parameters": {"model.x": {"min": 0.0, "max": 1.0}}}
    spec = write_spec(fleet, "many", model={"kind": "noop"}, search=search)
    assert [trial["state"] for trial in fleet.json("run", spec)["trials"]] == ["completed"] * 50

    for process in (worker, coordinator):
        process.terminate()
        assert process.wait(60) == 0
        with process.stdout:
            assert 0 < process.stdout.read().count(b"an attempt ended") < 50


@pytest.mark.parametrize(
    "variables, levels",
    [
        ({"RUST_LOG": "debug"}, {"INFO", "DEBUG"}),
        ({"RUST_LOG": "debug", "BONFIRE_LOG": "error"}, set()),
        ({"RUST_LOG": "myapp=debug"}, {"INFO"}),
        ({"BONFIRE_LOG": "bonfire=loud"}, {"INFO"}),
        ({"BONFIRE_LOG": "loud"}, {"INFO"}),
        ({"BONFIRE_LOG": "WARNING, bonfire=debug"}, {"INFO", "DEBUG"}),
    ],
)
def test_variables_set_the_level(fleet, variables, levels):
    fleet.start_coordinator(environment=QUIET | variables)
    fleet.run("sweep", "list")
    fleet.end("coordinator")
    assert set(LINE.findall(fleet.logs())) - {"WARN"} == levels
    assert ("BONFIRE_LOG is ignored" in fleet.logs()) == ("loud" in variables.get("BONFIRE_LOG", ""))


def test_run_logs_nothing_by_default(fleet):
    command = [fleet.binary, "run", str(write_spec(fleet, "quiet", **NOOP))]
    done = fleet.execute(command, QUIET | {"RUST_LOG": "debug"})
    assert done.returncode == 0 and not LINE.search(done.stderr), done.stderr
