"""Each rule for versions, with processes of the previous release."""

import json
import shutil
from contextlib import contextmanager

import pytest

from support.coordinators import Coordinators
from support.fleet import Fleet
from support.paths import BONFIRE, RELEASED
from support.ports import free_ports
from support.servers import call
from support.waiting import wait_until

pytestmark = pytest.mark.released

NOOP = {"model": {"kind": "noop"}}
WAITS = "waiting for more than half of the coordinators"
SCRIPT = """
echo start >> "$1/starts"
until [ -e "$1/go" ]; do sleep 0.1; done
echo weights > "$BONFIRE_SAVES/1"
echo done > report.txt
echo '{"epoch": 1, "loss": 0.5}' >> "$BONFIRE_METRICS"
echo "{\\"epoch\\": 1, \\"checkpoint\\": \\"$BONFIRE_SAVES/1\\"}" >> "$BONFIRE_METRICS"
echo last words
touch "$1/ended"
"""


@contextmanager
def ending(fleet):
    try:
        yield fleet
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name, kill=True)


@pytest.fixture
def single(tmp_path):
    """One coordinator of the previous release."""
    with ending(Fleet(tmp_path / "data")) as fleet:
        fleet.binary = RELEASED
        fleet.start_coordinator(port=free_ports(1)[0])
        yield fleet


@pytest.fixture
def three(tmp_path):
    with ending(Coordinators(tmp_path, 3)) as fleet:
        fleet.binary = RELEASED
        for port in fleet.ports:
            fleet.start(port)
        fleet.wait()
        yield fleet


def write(fleet, name, **spec):
    file = fleet.folder / f"{name}.yaml"
    file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **spec}))
    return file


def submit(fleet, name, **spec):
    return fleet.json("sweep", "submit", write(fleet, name, **spec))["sweep"]


def start_worker(fleet, name, binary, **settings):
    words = fleet.worker_words(fleet.folder / name, fleet.address, name=name, **settings)
    return fleet.spawn(name, *words, launcher=[binary])


def restart_upgraded(fleet, *flags):
    if "coordinator" in fleet.processes:
        fleet.end("coordinator")
    fleet.binary = BONFIRE
    fleet.start_coordinator(*flags, port=fleet.address.rsplit(":", 1)[1])


def wait_for_log(fleet, name, text):
    wait_until(lambda: text in fleet.log_of(name).read_text(), details=fleet.logs)


def files_of(folder):
    return {file: (file.read_bytes(), file.stat().st_mtime_ns) for file in folder.rglob("*") if file.is_file()}


def test_a_lone_new_coordinator_waits_and_can_go_back(three):
    port = three.ports[0]
    three.end(port)
    before = files_of(three.data)
    three.binary = BONFIRE
    three.start(port)
    wait_for_log(three, port, f"127.0.0.1:{three.ports[1]} has 0.6 or older")
    assert WAITS in three.log_of(port).read_text()

    three.binary = RELEASED
    three.leader()
    sweep = submit(three, "meanwhile", **NOOP)
    three.end(port)
    assert files_of(three.data) == before

    three.start(port)
    three.wait()
    assert three.json("sweep", "show", sweep)["state"] == "running"


def test_a_majority_with_a_lagging_member_loses_nothing_and_the_third_does_no_harm(three):
    lagging, current, left_over = three.ports
    three.end(lagging)
    three.leader()
    sweeps = [submit(three, "before", **NOOP)]
    three.end(current, kill=True)

    three.binary = BONFIRE
    three.start(lagging)
    wait_for_log(three, lagging, WAITS)
    three.start(current)
    assert three.roles()[left_over] == "away"
    sweeps.append(submit(three, "after", **NOOP))
    wait_for_log(three, current, "all coordinators need the same release")

    # It has taken nothing from the new leader, and does not draw new commands into its error.
    assert three.processes[left_over].poll() is None
    assert not any(b"after-" in content for content, _ in files_of(three.folder / str(left_over) / "log").values())
    assert three.json("sweep", "list") and three.roles()[left_over] == "away"

    three.end(left_over)
    three.start(left_over)
    three.wait()
    three.end(current, kill=True)
    three.leader()
    assert sorted(row["sweep"] for row in three.json("sweep", "list")) == sorted(sweeps)


def test_an_empty_coordinator_joins_no_group_of_another_release(three):
    port = three.ports[0]
    three.end(port)
    shutil.rmtree(three.data)
    three.binary = BONFIRE
    three.start(port)
    wait_for_log(three, port, "it has bonfire 0.6 or older")
    assert json.loads((three.data / "nodes.json").read_text())["all"] == {}


def test_new_workers_and_commands_ask_for_the_upgrade_of_the_coordinator(single):
    assert start_worker(single, "new", BONFIRE).wait(120) != 0
    assert "upgrade the coordinators first" in single.log_of("new").read_text()
    assert single.json("fleet", "list") == []

    single.binary = BONFIRE
    refused = single.attempt("sweep", "list")
    assert refused.returncode == 2 and "upgrade the coordinators first" in refused.stderr


def test_an_old_command_line_reads_but_is_told_to_upgrade_when_it_submits(single):
    sweep = submit(single, "before", **NOOP)
    restart_upgraded(single)
    single.binary = RELEASED
    single.run("sweep", "pause", sweep)
    assert single.json("sweep", "show", sweep)["state"] == "paused"

    for spec in NOOP, {"command": ["true"], "workdir": "here"}, {"command": ["true"], "metrics": "tensorboard"}:
        refused = single.attempt("sweep", "submit", write(single, "after", **spec))
        assert refused.returncode == 2 and "upgrade the command line" in refused.stderr, refused.stderr
        assert "older version" not in refused.stderr


def test_an_old_worker_stores_the_outputs_of_the_trial_that_it_finishes(single):
    (single.folder / "train.sh").write_text(SCRIPT)
    start_worker(single, "w", RELEASED)
    sweep = submit(single, "a", command=["sh", "train.sh", str(single.folder)], files=["train.sh"])
    wait_until((single.folder / "starts").exists, details=single.logs)
    restart_upgraded(single)
    (single.folder / "go").touch()

    single.run("sweep", "watch", sweep)
    trial = single.json("trial", "show", f"{sweep}/0")
    assert (trial["state"], trial["attempts"], len(trial["checkpoints"])) == ("completed", 1, 1)
    assert [artifact["name"] for artifact in trial["artifacts"]] == ["report.txt"], trial


def test_a_new_worker_sends_what_an_old_one_has_left_on_its_disk(single):
    (single.folder / "train.sh").write_text(SCRIPT)
    start_worker(single, "w", RELEASED)
    sweep = submit(single, "a", command=["sh", "train.sh", str(single.folder)], files=["train.sh"])
    wait_until((single.folder / "starts").exists, details=single.logs)
    single.end("coordinator")
    (single.folder / "go").touch()
    wait_until((single.folder / "ended").exists)
    single.processes["w"].terminate()
    wait_for_log(single, "w", "all results are on disk")
    single.end("w", kill=True)
    assert (single.folder / "w/spool/unsent").exists()

    restart_upgraded(single)
    start_worker(single, "w", BONFIRE)
    single.run("sweep", "watch", sweep)
    trial = single.json("trial", "show", f"{sweep}/0")
    assert (trial["state"], trial["attempts"], len(trial["checkpoints"])) == ("completed", 1, 1)
    assert "report.txt" in [artifact["name"] for artifact in trial["artifacts"]]
    assert "last words" in single.run("trial", "logs", f"{sweep}/0")
    assert (single.folder / "starts").read_text() == "start\n"


def test_an_old_server_answers_until_a_new_one_can_replace_it(single):
    rows = "".join(f"{x},{'yes' if x > 0 else 'no'}\n" for x in range(-300, 300))
    (single.folder / "rows.csv").write_text(f"x,label\n{rows}")
    start_worker(single, "old", RELEASED)
    data = {"dataset": "./rows.csv", "label": "label"}
    single.run("run", write(single, "sign", data=data, task="classification", model={"kind": "linear"}))
    single.run("model", "register", "last", "sign")
    file = single.folder / "deployment.yaml"
    file.write_text("kind: deployment\nname: d\nmodel: sign@1\nreplicas: 1\n")
    single.run("apply", file)

    def servers():
        return [replica["trial"] for replica in call(single, "/v1/deployments/d")["replicas"]]

    def answers():
        return call(single, "/serve/d/v1/predict", {"rows": [{"x": -100}]})["predictions"]

    old_servers = wait_until(servers, details=single.logs)
    expected = answers()
    restart_upgraded(single)
    assert wait_until(servers, details=single.logs) == old_servers

    # The old server has the only slot. To stop it would free nothing that its successor can use.
    file.write_text(file.read_text() + "env: { A: b }\n")
    single.spawn("apply", *single.command("apply", file)[1:])
    wait_until(lambda: "needs an upgrade" in json.dumps(call(single, "/v1/deployments/d")), details=single.logs)
    assert (servers(), answers()) == (old_servers, expected)

    start_worker(single, "new", BONFIRE)
    assert single.processes["apply"].wait(120) == 0
    wait_until(lambda: old_servers[0] not in servers(), details=single.logs)
    assert answers() == expected


def test_a_pool_of_old_workers_pauses_and_says_why(single):
    config = single.folder / "pool.toml"
    config.write_text(f"""
[[pools]]
name = "here"
kind = "command"
max = 1
worker = ["{RELEASED}", "worker"]
start = 'cd {single.folder}; $BONFIRE_WORKER > $BONFIRE_JOB.log 2>&1 & echo $! > $BONFIRE_JOB.pid'
stop = 'kill $(cat {single.folder}/$BONFIRE_JOB.pid) || true'
""")
    restart_upgraded(single, "--config", config)
    sweep = submit(single, "a", **NOOP)

    def pool():
        return single.json("fleet", "status")["pools"][0]

    wait_until(lambda: pool()["state"] == "paused" and not pool()["jobs"], details=single.logs)
    assert "needs an upgrade" in pool()["reason"]
    assert "needs an upgrade" in single.run("sweep", "show", sweep)
    assert not any(trial["attempts"] for trial in single.json("trial", "list", sweep))
