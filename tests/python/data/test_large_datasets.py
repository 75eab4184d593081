"""A dataset of ten times a worker's disk, which is a real file system, gives the same weights as on a large disk."""

import json
import random
import subprocess
from contextlib import closing, contextmanager

import pytest

from support import needs
from support.coordinators import coordinators
from support.hold import Hold
from support.seaweed import WITHOUT_CREDENTIALS
from support.stores import SLOW_DOWN, StoreFleet, moto
from support.waiting import wait_until

pytestmark = pytest.mark.slow

DISK_BYTES = 1 << 20
ROWS = 14_000
IN_PIECES = "read in pieces"
SPEC = """kind: sweep
version: 1
name: large
data:
  dataset: rows
  label: label
  drop: [note]
  batch: 500
  shuffle: 2
  split: { train: 0.8, valid: 0.1, test: 0.1 }
task: classification
model: { kind: mlp, hidden: [4] }
train: { epochs: 4, virtual_shards: 2, rows_version: 1 }
checkpoint: { every: 1 epoch, keep: { last: 1, best: 1 } }
"""


@pytest.fixture(scope="module", autouse=True)
def mounts():
    needs.mounts()


def on_small_disk(folder, command):
    folder.mkdir(exist_ok=True)
    return [*needs.NAMESPACE, f'mount -t tmpfs -o size={DISK_BYTES} tmpfs "{folder}" && exec "$@"', "sh", *command]


def run_on_small_disk(fleet, *arguments):
    """Runs a command whose temporary files are on a small disk."""
    folder = fleet.folder / "small-tmp"
    command = on_small_disk(folder, ["env", f"TMPDIR={folder}", *fleet.command(*arguments)])
    return subprocess.run(command, capture_output=True, text=True, env=WITHOUT_CREDENTIALS)


@contextmanager
def worker(fleet, name, small=True):
    command = fleet.command("worker", "--slots", "1", "--name", name, "--data", str(fleet.folder / name))
    with (fleet.folder / f"{name}.log").open("w") as log:
        command = on_small_disk(fleet.folder / name, command) if small else command
        process = subprocess.Popen(command, stderr=log, env=WITHOUT_CREDENTIALS | Hold(fleet.folder).variables)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(120)


def show(fleet, *arguments):
    """A document, or an empty one if it cannot be shown yet."""
    done = subprocess.run(fleet.command(*arguments, "-o", "json"), capture_output=True, text=True)
    return json.loads(done.stdout) if done.returncode == 0 else {}


def submit(fleet, spec=SPEC):
    (fleet.folder / "spec.yaml").write_text(spec)
    return json.loads(fleet.run("sweep", "submit", str(fleet.folder / "spec.yaml"), "-o", "json"))["sweep"]


def finish(fleet, sweep):
    wait_until(
        lambda: show(fleet, "sweep", "show", sweep).get("state", "running") != "running", 600, details=fleet.logs
    )
    return show(fleet, "trial", "show", f"{sweep}/0")


def outcome(fleet, sweep):
    """The weights, the validation losses, and the metrics on the test rows."""
    trial = finish(fleet, sweep)
    assert trial["state"] == "completed", trial
    file = fleet.folder / f"{sweep}.safetensors"
    fleet.run("checkpoint", "export", f"{sweep}/0", str(file))
    points = show(fleet, "trial", "metrics", f"{sweep}/0")
    losses = {point["step"]: point["value"] for point in points if point["key"] == "valid.loss"}
    assert losses
    return file.read_bytes(), losses, show(fleet, "sweep", "show", sweep)["best"]["test"]


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    """Imports and prepares on small disks. `first` is the outcome there, and `expected` that on a large disk."""
    folder = tmp_path_factory.mktemp("large")
    numbers = random.Random(1)
    with (folder / "rows.csv").open("w") as file:
        file.write("x,town,note,label\n")
        for _ in range(ROWS):
            x, town = numbers.random(), numbers.randrange(200)
            # The notes make the files large, and with rows_version 1 the towns make the prepared rows large.
            file.write(f"{x},t{town},n{numbers.randbytes(800).hex()},{'yes' if x + town / 200 > 1 else 'no'}\n")
    with coordinators(folder, count=1) as running:
        added = run_on_small_disk(running, "dataset", "add", str(folder / "rows.csv"), "-o", "json")
        assert added.returncode == 0, added.stderr
        assert json.loads(added.stdout)["bytes"] > 10 * DISK_BYTES
        with worker(running, "first"):
            running.first = outcome(running, submit(running))
            assert IN_PIECES in running.run("trial", "logs", "last")
        with worker(running, "large", small=False):
            running.expected = outcome(running, submit(running))
            assert IN_PIECES not in running.run("trial", "logs", "last")
        yield running


def test_a_small_disk_gives_the_same_weights_and_metrics(fleet):
    assert fleet.first == fleet.expected
    assert "disk is full" not in fleet.logs()


def test_a_killed_trial_continues_and_outlasts_the_coordinator(fleet):
    hold = Hold(fleet.folder)
    hold.at(30)  # in the second epoch
    sweep = submit(fleet)
    trial = ["trial", "show", f"{sweep}/0"]
    with worker(fleet, "killed") as process:
        wait_until(lambda: hold.is_reached() and show(fleet, *trial).get("checkpoints"), 600, details=fleet.logs)
        process.kill()
    hold.at(50)
    with worker(fleet, "second"):
        wait_until(hold.is_reached, 600, details=fleet.logs)
        assert show(fleet, *trial)["worker"] == "second"
        fleet.kill(fleet.ports[0])
        hold.release()
        wait_until(lambda: "WARN" in (fleet.folder / "second.log").read_text(), 600, details=fleet.logs)
        fleet.start(fleet.ports[0])
        assert outcome(fleet, sweep) == fleet.expected


def test_a_group_gives_the_same_weights(fleet):
    with worker(fleet, "left"), worker(fleet, "right"):
        assert outcome(fleet, submit(fleet, SPEC + "resources: { workers: 2 }\n")) == fleet.expected
        assert "2 workers train it" in fleet.run("trial", "logs", "last")


def test_damaged_rows_are_prepared_again(fleet):
    blobs = (fleet.folder / str(fleet.ports[0]) / "blobs").iterdir()
    (train,) = [blob for blob in blobs if 8 * DISK_BYTES < blob.stat().st_size < 10 * DISK_BYTES]
    intact = train.read_bytes()
    train.write_bytes(intact[:5_000_000] + b"damaged" + intact[5_000_007:])
    with worker(fleet, "repairs"):
        assert outcome(fleet, submit(fleet)) == fleet.expected
    assert train.read_bytes() == intact


def test_pieces_come_directly_from_a_store_that_throttles(fleet, tmp_path):
    ranges = []

    def throttle_some_ranges(exchange):
        if not (exchange.is_signed and exchange.headers.get("range", "-")[-1].isdigit()):
            return False
        ranges.append(exchange.path)
        return len(ranges) in range(5, 12) and exchange.respond(503, SLOW_DOWN)

    with moto() as port, closing(StoreFleet(tmp_path, port)) as stored:
        stored.coordinator()
        stored.proxy.fault = throttle_some_ranges
        added = run_on_small_disk(stored, "dataset", "add", str(fleet.folder / "rows.csv"))
        assert added.returncode == 0, added.stderr
        with worker(stored, "small"):
            assert outcome(stored, submit(stored)) == fleet.expected
        assert len(ranges) > 12
        assert show(stored, "trial", "show", "last")["attempts"] == 1
        stored.run("sweep", "delete", "last")
        stored.run("dataset", "delete", "rows")
        wait_until(lambda: all(size < DISK_BYTES for size in stored.objects().values()), 600, details=stored.logs)


def test_what_needs_a_whole_copy_is_refused(fleet):
    refused = run_on_small_disk(fleet, "dataset", "export", "rows", str(fleet.folder / "copy.csv"))
    assert refused.returncode == 1
    assert "needs a copy of the rows" in refused.stderr
    assert "TMPDIR" in refused.stderr
    program = "kind: sweep\nversion: 1\nname: program\ncommand: ['true']\nfiles: [spec.yaml]\ndata: { dataset: rows }\n"
    with worker(fleet, "program"):
        trial = finish(fleet, submit(fleet, program))
    assert trial["state"] == "failed"
    assert "a program gets its whole dataset as files" in trial["reason"]
