"""`data.files` and `data.stream` on many workers, with a store, in containers, and on small or damaged disks."""

import json
import os
import subprocess
import sys

import pytest

from support import needs
from support.images import PYTHON, image, save
from support.paths import BONFIRE
from support.stores import moto
from support.streamed import MIB, machines, shares_of_an_epoch, write_files
from support.waiting import wait_until

SIZES = {f"cats/{n:04}.bin": 20_000 for n in range(400)}
READS_ALL = """
import random, bonfire
data = bonfire.Dataset("*.bin")
for first in range(0, len(data), 50):
    for row in data.__getitems__(range(first, first + 50)):
        assert row["bytes"] == random.Random(row["path"]).randbytes(20_000)
bonfire.log(loss=len(data))
"""
STREAM = {"files": "photos", "stream": True}


@pytest.fixture
def fleet(tmp_path):
    with machines(tmp_path) as running:
        yield running


def failure(fleet, sweep):
    def ended():
        trials = fleet.json("sweep", "show", sweep)["trials"]
        return trials and trials[0]["state"] in ("failed", "completed") and trials[0]

    assert wait_until(ended)["state"] == "failed"
    return fleet.run("trial", "show", f"{sweep}/0")


def test_64_workers_download_the_data_about_once(fleet):
    # Each worker also transfers about 0.3 MB for any size of the data, which must be little beside its share.
    shares = shares_of_an_epoch(fleet, workers=64, files=8192, size=100_000)
    print(f"together {sum(shares):.3f}, at most {max(shares):.4f} each")
    assert 1 < sum(shares) <= 1.2


def test_four_workers_with_the_processes_of_pytorch_download_their_shares(fleet):
    shares = shares_of_an_epoch(fleet, workers=4, files=8192, size=10_000, python=needs.torch_python())
    print(shares)
    assert all(0.2 < share <= 0.3 for share in shares)


def test_trials_share_downloads_that_come_straight_from_the_store(tmp_path):
    with moto() as port, machines(tmp_path, port) as fleet:
        write_files(fleet.project / "photos", SIZES)
        sent = []

        def count(exchange):
            if exchange.command != "GET" or not exchange.is_signed:
                return False
            status, body, headers = exchange.forward()
            sent.append(len(body))
            return exchange.respond(status, body, headers)

        fleet.proxy.fault = count
        fleet.add_worker(slots=4)
        search = {
            "objective": {"metric": "loss"},
            "limit": {"trials": 6},
            "parameters": {"n": {"min": 0.0, "max": 1.0}},
        }
        fleet.finish(fleet.submit(READS_ALL, STREAM, search=search))
        assert 1 < sum(sent) / sum(SIZES.values()) < 1.02
        assert fleet.transferred()[0] < MIB


@pytest.mark.parametrize("streams", [True, False])
def test_damaged_bytes_never_reach_a_program(fleet, streams):
    write_files(fleet.project / "photos", SIZES)
    sweep = fleet.submit(READS_ALL, {"files": "photos", "stream": streams})
    pack = max((fleet.data / "blobs").iterdir(), key=lambda blob: blob.stat().st_size)
    with pack.open("r+b") as file:
        file.seek(3 * MIB)
        file.write(b"damage")
    fleet.add_worker()
    assert "add the dataset again" in failure(fleet, sweep)
    fleet.run("dataset", "add", "--as-files", "project/photos")
    retried = fleet.attempt("sweep", "retry", sweep, "project/spec.yaml")
    assert retried.returncode == 0 and "changed data needs a new sweep" in retried.stderr
    fleet.finish(sweep)


def test_files_that_exceed_the_disk_must_be_streamed(fleet):
    needs.mounts()

    def on_small_disk(folder, command):
        folder.mkdir()
        return [*needs.NAMESPACE, f'mount -t tmpfs -o size={4 * MIB} tmpfs "{folder}" && exec "$@"', "sh", *command]

    write_files(fleet.project / "photos", SIZES)
    fleet.add_worker(wrap=on_small_disk)
    sweep = fleet.submit(READS_ALL, {"files": "photos"})
    assert "data.stream: true" in failure(fleet, sweep)
    assert fleet.transferred()[0] < MIB
    fleet.run("sweep", "retry", sweep, fleet.write_spec(READS_ALL, STREAM))
    fleet.finish(sweep)


def test_the_cache_forgets_a_deleted_dataset(fleet):
    write_files(fleet.project / "photos", SIZES)
    cache = fleet.add_worker() / "cache"
    for data in (STREAM, {"files": "photos"}):
        sweep = fleet.finish(fleet.submit(READS_ALL, data))["sweep"]
        fleet.run("sweep", "delete", sweep)
    assert any(entry.is_dir() for entry in cache.iterdir())
    fleet.run("dataset", "delete", "photos")
    wait_until(lambda: not any(cache.iterdir()), details=lambda: str(list(cache.iterdir())))


# The image has too little of Python's library for the reader.
IN_CONTAINER = """
import os, random, socket, struct
expected = random.Random("cats/0000.bin").randbytes(20_000)
if "BONFIRE_DATA" in os.environ:
    path = os.environ["BONFIRE_DATA"] + "/cats/0000.bin"
    assert open(path, "rb").read() == expected and os.statvfs(path).f_flag & os.ST_RDONLY
else:
    _, _, host, path = os.environ["BONFIRE_FILES"].split("/", 3)
    worker = socket.socket()
    worker.connect(("127.0.0.1", int(host.split(":")[1])))
    head = f"POST /{path}/read HTTP/1.0\\r\\nContent-Length: 32\\r\\n\\r\\n"
    worker.sendall(head.encode() + struct.pack("<4Q", 0, 20_000, 0, 20_000))
    assert worker.makefile("rb").read().endswith(expected)
"""


def test_both_ways_work_in_a_container(fleet):
    needs.apptainer()
    write_files(fleet.project / "photos", SIZES)
    save(fleet.project / "python.tar", *image("1", python=True))
    fleet.add_worker()
    for data in (STREAM, {"files": "photos"}):
        fleet.finish(fleet.submit(IN_CONTAINER, data, image="python.tar", command=[str(PYTHON), "train.py"]))


TUNES = """
import json, bonfire
def count(x):
    return len(bonfire.Dataset("train/*.bin", local="elsewhere")) + x
if __name__ == "__main__":
    for streams in (True, False):
        spec = {"data.files": {"train": "photos"}, "data.stream": streams}
        sweep = bonfire.tune(count, {"x": [0, 1]}, goal="minimize", trials=2, spec=spec)
        print(json.dumps(sweep.best["value"]))
"""


def test_a_function_reads_a_folder_beside_its_script(tmp_path):
    write_files(tmp_path / "photos", SIZES)
    (tmp_path / "tune.py").write_text(TUNES)
    path = os.pathsep.join([os.path.dirname(BONFIRE), os.environ["PATH"]])
    variables = os.environ | {"PYTHONPATH": os.path.abspath("python"), "PATH": path}
    done = subprocess.run([sys.executable, "tune.py"], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert [json.loads(line) for line in done.stdout.splitlines()] == [400, 400]
