"""The reader under DDP, Lightning and transformers, when a trial loses one of three workers within an epoch."""

import json
import os
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from support import needs, reader_data
from support.fleet import Fleet
from support.own_checkpoints import write_spec
from support.paths import BONFIRE, MODULE, ROOT
from support.waiting import wait_until

HERE = Path(__file__).parent
# In steps of 12, one row is left for the last one, which is less than there are processes.
ROWS, STEPS = 193, 17
# The last checkpoint before step 27. Lightning counts its five steps from the beginning of the epoch.
SAVED = {"ddp": 25, "lightning": 22, "transformers": 25}


def notes(folder, kind, processes):
    files = sorted(folder.glob(f"{kind}-{processes}-*"))
    return [json.loads(line) for file in files for line in file.read_text().split("\n")[:-1]]


def batches(folder, processes):
    """The rows of all processes, by step."""
    found = defaultdict(list)
    for step, rows in notes(folder, "steps", processes):
        found[step] += rows
    return found


@contextmanager
def background(*arguments):
    with subprocess.Popen([BONFIRE, *arguments]) as process:
        try:
            yield process
        finally:
            process.terminate()


def start_fleet(stack, folder):
    """A coordinator, and the processes of its three workers."""
    coordinator = stack.enter_context(background("coordinator", "--port=0", "--data", folder / "fleet"))
    wait_until((folder / "fleet/address").exists, process=coordinator)
    running = Fleet(folder / "fleet")
    # With a lower priority, the programs would take too long to import their libraries on a busy machine.
    settings = ['token_file = "fleet/token"', 'data_dir = "worker"', "executor.nice = 0"]
    settings.append(f"coordinators = {json.dumps([running.url.removeprefix('http://')])}")
    (folder / "worker.toml").write_text("\n".join(settings))
    access = ["--config", folder / "worker.toml"]
    names = [f"worker-{number}" for number in range(3)]
    commands = (["worker", "--slots=1", "--name", name, "--data", folder / name, *access] for name in names)
    workers = [stack.enter_context(background(*command)) for command in commands]
    wait_until(lambda: all(name in running.run("fleet", "list") for name in names))
    return running, workers


@pytest.mark.parametrize("library", SAVED)
def test_two_workers_go_on_with_the_batches_of_a_run_by_hand(tmp_path, library):
    python, script = needs.torch_python(), HERE / "resumed.py"
    for kind in reader_data.PATTERNS:
        reader_data.write(tmp_path / "data", kind, ROWS, 10_000)
    variables = {**os.environ, "PYTHONPATH": f"{MODULE}:{ROOT}/tests/support"}
    subprocess.run([python, script, library, tmp_path], cwd=tmp_path, env=variables, check=True)
    expected = batches(tmp_path, 1)
    for epoch in range(3):
        assert sorted(row for step in range(STEPS) for row in expected[epoch * STEPS + step + 1]) == list(range(ROWS))
    assert expected[1] != expected[STEPS + 1]

    (tmp_path / "hold").touch()
    write_spec(
        tmp_path,
        command=[str(python), script.name, library, str(tmp_path)],
        files=[str(script), reader_data.__file__],
        data={"files": "data", "stream": True},
        train={"epochs": 3},
        resources={"workers": {"min": 2, "max": 3}},
    )
    with ExitStack() as stack:
        running, workers = start_fleet(stack, tmp_path)
        trial = running.run("sweep", "submit", str(tmp_path / "tune.yaml")).strip() + "/0"

        def document(*arguments):
            return json.loads(running.run(*arguments, "-o", "json"))

        def wait_for(condition):
            def holds():
                assert document("trial", "show", trial)["state"] != "failed", running.run("trial", "logs", trial)
                return condition()

            wait_until(holds, 1800, details=lambda: running.run("trial", "logs", trial))

        wait_until(lambda: document("trial", "list", "last"))
        wait_for(lambda: len(batches(tmp_path, 3)[27]) == 12)
        wait_for(lambda: SAVED[library] in [one["step"] for one in document("checkpoint", "list", trial)])
        workers[1].kill()
        wait_for(lambda: batches(tmp_path, 2))
        (tmp_path / "hold").unlink()
        wait_for(lambda: document("trial", "show", trial)["state"] == "completed")
        warnings = json.dumps(document("sweep", "show", "last").get("warnings"))
        points = document("trial", "metrics", trial)

    rest = range(SAVED[library] + 1, 3 * STEPS + 1)
    assert batches(tmp_path, 3) == {step: expected[step] for step in range(1, 28)}
    assert batches(tmp_path, 2) == {step: expected[step] for step in rest}
    assert sorted(notes(tmp_path, "read", 2)) == sorted(row for step in rest for row in expected[step])
    assert notes(tmp_path, "warnings", 2) == [[], []]
    if library == "ddp":
        assert [point["value"] for point in points if point["key"] == "total"] == [sum(range(ROWS))]
        assert "reader-share" in warnings and "reader-accelerate" in warnings
    if library == "lightning":
        validations = dict(notes(tmp_path, "validations", 3) + notes(tmp_path, "validations", 2))
        assert validations == pytest.approx({step: (ROWS - 1) / 2 for step, _ in notes(tmp_path, "validations", 1)})


TWO_MILLION = """
import bonfire
from array import array
from bonfire._reader import _files
from bonfire._reader._order import Plan
paths = bytearray()
for number in range(2_000_000):
    paths += b"train/n%08d/n%08d_%06d.JPEG\\0" % (number // 2000, number // 2000, number % 2000)
index = (array("Q", [2_000_000]) + array("Q", [110_000]) * 2_000_000).tobytes() + paths
del paths
_files.Streamed._get = lambda *_: index
data = bonfire.Dataset("train/*.JPEG")
rows = sum(map(len, Plan(data._rows.layout, 128, 8, True, False).batches(3, "17 0")))
# Not ru_maxrss, which begins with the peak of the parent.
print(len(data), len(data.classes), rows, int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) >> 10)
"""


def test_two_million_files_take_less_than_400_mib():
    variables = {"PYTHONPATH": str(MODULE), "BONFIRE_FILES": "http://unused"}
    printed = subprocess.check_output([sys.executable, "-c", TWO_MILLION], env=variables, text=True)
    *counts, mib = map(int, printed.split())
    print(f"two million files: {mib} MiB")
    assert counts == [2_000_000, 1000, 250_000] and mib < 400
