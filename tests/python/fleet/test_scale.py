"""Large checkpoints, and fleets that have many of them. `scripts/soak.sh scale` runs the full sizes."""

import hashlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from large_state import MIB, TRIALS, chunk_sizes, write_log
from support.coordinators import coordinators
from support.paths import BONFIRE
from support.stores import StoreFleet, moto
from support.waiting import wait_until

pytestmark = pytest.mark.slow

TERABYTES = int(os.environ.get("BONFIRE_SCALE_TB", "20"))
IS_SOAK = "BONFIRE_SCALE_TB" in os.environ
CHECKPOINT_MIB = int(os.environ.get("BONFIRE_SCALE_MIB", "170"))
SPEC = {"kind": "sweep", "version": 1, "name": "scale"}
NOOP = SPEC | {
    "model": {"kind": "noop"},
    "search": {"limit": {"trials": TRIALS}, "parameters": {"model.x": {"min": 0.0, "max": 1.0}}},
}
# It saves, fails when the fleet has the checkpoint, and then checks what it gets back.
CONTINUES = """
import hashlib, os, random, time, bonfire
if bonfire.resume:
    assert hashlib.file_digest(bonfire.resume.open("rb"), "sha256").hexdigest() == os.environ["DIGEST"]
else:
    block = random.Random(1).randbytes(1 << 20)
    with open("state", "wb") as file:
        for number in range(int(os.environ["MIB"])):
            file.write(b"%8d" % number + block[8:])
    bonfire.save("state", epoch=1)
    while not os.path.exists(os.environ["FAIL"]):
        time.sleep(0.05)
    raise SystemExit(1)
"""
SAVES = """
import bonfire
bonfire.log(epoch=1, loss=bonfire.params["x"])
with open("state", "w") as file:
    file.write(str(bonfire.params["x"]) * 100_000)
bonfire.save("state", epoch=1)
"""


@pytest.fixture(scope="module")
def store_port():
    with moto() as port:
        yield port


@pytest.fixture
def fleet(tmp_path, store_port):
    running = StoreFleet(tmp_path, store_port)
    yield running
    running.close()


def write(folder, spec, program=None):
    if program:
        (folder / "train.py").write_text(program)
        spec = spec | {"command": [sys.executable, "train.py"], "files": ["train.py"], "keep": []}
    (folder / "spec.yaml").write_text(json.dumps(spec))
    return str(folder / "spec.yaml")


def peak_mib(process):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) // 1024


def snapshot(data):
    """The index and the size of the newest one."""
    for file in sorted((data / "log").glob("*.snap"), reverse=True):
        try:
            return int(file.stem, 16), file.stat().st_size
        except FileNotFoundError:
            break
    return 0, 0


@pytest.mark.parametrize("mib", [CHECKPOINT_MIB // 10, CHECKPOINT_MIB])
def test_a_checkpoint_with_growing_chunks_is_continued_and_exported(fleet, mib):
    block, digest = random.Random(1).randbytes(MIB), hashlib.sha256()
    for number in range(mib):
        digest.update(b"%8d" % number + block[8:])
    environment = {"MIB": mib, "DIGEST": digest.hexdigest(), "FAIL": str(fleet.folder / "fail")}
    spec = write(fleet.folder, SPEC | {"env": environment, "retry": {"attempts": 1}}, CONTINUES)
    fleet.coordinator()
    fleet.worker()
    fleet.run("sweep", "submit", spec)
    wait_until(lambda: fleet.json("checkpoint", "list", "last"), 1800, details=fleet.logs)
    (fleet.folder / "fail").touch()
    wait_until(lambda: fleet.json("sweep", "show", "last")["state"] == "failed")
    peaks = [peak_mib(fleet.processes["worker"])]
    # Another worker, without the chunks in its cache.
    fleet.end("worker")
    (fleet.folder / "worker").rename(fleet.folder / "first-worker")
    fleet.worker()
    fleet.run("trial", "resume", "last/0")
    wait_until(lambda: fleet.json("sweep", "show", "last")["state"] != "running", 1800)
    peaks.append(peak_mib(fleet.processes["worker"]))
    trial = fleet.json("trial", "show", "last/0")
    assert (trial["state"], trial["attempt_history"][-1]["from_step"]) == ("completed", trial["checkpoints"][0]["step"])

    part = fleet.json("checkpoint", "show", "last/0")["contents"]["parts"][0]
    header, *own, end = (chunk["bytes"] for chunk in part["chunks"])
    assert (header, sum(own), end) == (512, mib << 20, 1024)
    assert len(own) <= max(16, mib / 256 + 1) and len(set(own[:-1])) == 1 and min(own) >= 4 << 20
    fleet.run("checkpoint", "export", "last/0", "exported")
    with (fleet.folder / "exported").open("rb") as file:
        assert hashlib.file_digest(file, "sha256").hexdigest() == digest.hexdigest()
    print(f"\n{mib} MiB in {len(part['chunks'])} chunks; the workers needed {peaks} MiB")
    assert max(peaks) < 400

    # A changed byte in a large chunk, which is read in pieces, is noticed.
    key = f"{fleet.prefix}/{min(fleet.objects('blobs/' + max(part['chunks'], key=lambda c: c['bytes'])['digest']))}"
    bucket = fleet.store.split("/")[2]
    piece = fleet.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    fleet.s3.put_object(Bucket=bucket, Key=key, Body=piece[:-1] + bytes([piece[-1] ^ 1]))
    failed = fleet.attempt("checkpoint", "export", "last/0", "damaged")
    assert failed.returncode != 0 and "damaged" in failed.stderr and not (fleet.folder / "damaged").exists()


def test_only_the_best_trials_keep_their_checkpoints(fleet):
    search = {
        "objective": {"metric": "loss", "goal": "minimize"},
        "sampler": {"kind": "grid"},
        "parameters": {"x": {"values": [3, 1, 4, 2]}},
    }
    spec = write(fleet.folder, SPEC | {"search": search, "checkpoint": {"keep": {"trials": 2}}}, SAVES)
    fleet.coordinator()
    fleet.worker()
    result = fleet.run("run", spec)
    assert "with the checkpoints of 2 trials; checkpoint.keep.trials deleted those of 2 more" in result, result
    sweep = fleet.json("sweep", "show", "last")
    names = {trial["value"]: trial["trial"] for trial in sweep["trials"]}
    assert {trial["value"] for trial in sweep["trials"] if trial.get("checkpoints_dropped")} == {3, 4}
    for value in (1, 2):
        fleet.run("checkpoint", "export", names[value], "exported")
        assert (fleet.folder / "exported").read_text() == str(value) * 100_000
    for command in (
        ["checkpoint", "export", names[3], "gone"],
        ["trial", "resume", names[3]],
        ["trial", "fork", names[3]],
    ):
        done = fleet.attempt(*command)
        assert done.returncode != 0 and "checkpoint.keep.trials" in done.stderr, done.stderr
    for command in (["checkpoint", "list", names[3]], ["trial", "show", names[3]], ["sweep", "show", "last"]):
        assert "checkpoint.keep.trials" in fleet.run(*command)

    # The bucket has what the result says, and the program's files.
    files = fleet.json("trial", "show", names[1])["files"]

    def stored():
        return sum(size for name, size in fleet.objects("blobs/").items() if files not in name)

    wait_until(lambda: stored() == sweep["space"]["bytes"], 60, details=lambda: (stored(), sweep["space"]))


def large_fleet(fleet, terabytes, grows=True):
    """Gives a stopped coordinator checkpoints of 100 GB and one of 2 TiB. Returns the size of its snapshot."""
    spec = write(fleet.folder, NOOP)
    fleet.coordinator()
    fleet.run("sweep", "submit", spec)
    canonical = fleet.request("GET", "/v1/sweeps/last/spec").content.decode()
    fleet.run("sweep", "cancel", "last")
    fleet.end("coordinator")
    sizes = [100 * 10**9] * (terabytes * 10)
    sizes[0] = 2 << 40 if terabytes >= 20 and grows else sizes[0]
    last = write_log(fleet.data, canonical, sizes, grows)
    config = fleet.config()
    config.write_text(config.read_text() + "snapshot_log_bytes = 4096\n")
    fleet.config = lambda _=None: config
    fleet.coordinator()
    wait_until(lambda: snapshot(fleet.data)[0] >= last or not fleet.run("sweep", "submit", spec), details=fleet.logs)
    fleet.end("coordinator")
    return sizes, snapshot(fleet.data)[1]


def check_state(run, sizes):
    for sweep in (0, len(sizes) // TRIALS - 1):
        space = json.loads(run("sweep", "show", f"large-{sweep}", "-o", "json"))["space"]
        assert (space["bytes"], space["trials"]) == (sum(sizes[sweep * TRIALS :][:TRIALS]), TRIALS)


def test_the_state_has_less_than_a_third_of_a_megabyte_for_each_terabyte(fleet):
    sizes, size = large_fleet(fleet, TERABYTES // 10)
    assert size < sum(sizes) / 3e6


@pytest.mark.parametrize("terabytes, grows", [(TERABYTES, True), (20, False)])
@pytest.mark.soak
def test_a_large_fleet_replaces_coordinators_and_is_restored(fleet, monkeypatch, terabytes, grows):
    began = time.monotonic()

    def done(what, processes=()):
        nonlocal began
        print(f"{what}: {time.monotonic() - began:.1f} s, {[peak_mib(process) for process in processes]} MiB")
        began = time.monotonic()

    sizes, size = large_fleet(fleet, terabytes, grows)
    done(f"\n{sum(sizes) / 1e12:.0f} TB are a snapshot of {size / 1e6:.1f} MB; written, replayed and stored")
    # It is sent in pieces; with the chunks of earlier versions, it is larger than a message could be in these.
    assert 4 * MIB < size < sum(sizes) / 3e6 if grows else size > 256 * MIB
    for name, value in fleet.credentials.items():
        monkeypatch.setenv(name, value)
    more, spec = ["--config", str(fleet.config())], write(fleet.folder, NOOP)
    with coordinators(fleet.folder, fleet.data, more=more) as three:

        def term():
            return json.loads(three.run("fleet", "status", "-o", "json"))["term"]

        def submit_until_snapshot(ports):
            before = {port: snapshot(three.folder / str(port))[0] for port in ports}
            wait_until(
                lambda: (
                    three.run("sweep", "submit", spec)
                    and all(snapshot(three.folder / str(port))[0] > before[port] for port in ports)
                )
            )

        three.wait()
        check_state(three.run, sizes)
        done("one became three", three.processes.values())

        def leave_behind(port):
            """Once restarted, the others have no entries from before their snapshots, so this one needs a snapshot."""
            others = [other for other in three.ports if other != port]
            three.kill(port)
            three.leader()
            before = term()
            for _ in range(2):
                submit_until_snapshot(others)
            check_no_election(before)
            for other in others:
                three.kill(other)
            return others, min(snapshot(three.folder / str(other))[0] for other in others)

        def check_no_election(before):
            assert term() == before, three.logs()

        behind = min(set(three.ports) - {three.leader()})
        others, index = leave_behind(behind)
        done("two snapshots")
        for port in others:
            three.start(port, *more)
        three.leader()
        done("a restart", [three.processes[port] for port in others])
        before = term()
        three.start(behind, *more)
        wait_until(lambda: snapshot(three.folder / str(behind))[0] >= index, details=three.logs)
        three.run("sweep", "submit", spec)
        check_no_election(before)
        done("a follower got the snapshot", three.processes.values())

        # The leader cannot commit until its only follower has the snapshot.
        others, index = leave_behind(behind)
        for port in (others[0], behind):
            three.start(port, *more)
        assert three.leader() == others[0]
        done("the same with only two coordinators", [three.processes[port] for port in (others[0], behind)])

        other = next(port for port in reversed(others) if port != three.leader())
        three.kill(other)
        shutil.rmtree(three.folder / str(other))
        three.start(other, *more)
        three.wait()
        three.kill(three.leader())
        check_state(three.run, sizes)
        done("a coordinator was replaced, and the leader killed", [three.processes[three.leader()]])

        backup = ["backup", fleet.folder / "backup", "--data", three.folder / str(three.leader())]
        made = subprocess.run([BONFIRE, "coordinator", *backup], capture_output=True, text=True, env=fleet.credentials)
        assert (fleet.folder / "backup").exists(), made.stderr
        done("backup")
    restore = ["coordinator", "restore", "backup", "--data", fleet.data, "-o", "json"]
    restored = fleet.attempt(*restore, environment=fleet.credentials)
    blobs = sum(len(list(chunk_sizes(total, grows))) for total in sizes)
    assert restored.returncode == 1 and json.loads(restored.stdout)["missing"] == blobs, restored.stderr
    done("restore")
    with coordinators(fleet.folder, fleet.data, count=1, more=[*more, "--anew"]) as one:
        check_state(one.run, sizes)
        done("start", one.processes.values())
