"""`checkpoint.resume: false` costs no finished work."""

import json
import subprocess

import pytest

from outcomes import grid
from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until

# In its first attempt, the script waits for the order to stop before the batch LAST.
STOPS = """
for epoch, batch in [(1, 1), (1, 2), (2, 1), (2, 2)]:
    if (epoch, batch) == LAST:
        print("waiting", flush=True)
        while not bonfire.should_stop(): time.sleep(0.02)
    bonfire.log(epoch=epoch, loss=1 / epoch / batch)
    if batch == 2: open("last", "w").write(str(epoch)); bonfire.save("last", epoch=epoch)
    if bonfire.should_stop(): break
sys.exit(CODE)
"""


@pytest.mark.parametrize(
    ("last", "code", "state"),
    [((2, 2), 0, "completed"), ((2, 2), 1, "paused"), ((2, 1), 0, "paused"), ((1, 2), 0, "paused")],
)
def test_a_paused_trial_completes_if_its_program_has_finished(slow, last, code, state):
    slow.worker()
    script = STOPS.replace("LAST", str(last)).replace("CODE", str(code))
    slow.submit(script, train={"epochs": 2}, checkpoint={"resume": False}, search=grid(x=[1]))
    slow.wait_for_log("waiting")
    slow.run("sweep", "pause", "last")
    wait_until(lambda: slow.trial()["state"] != "running")
    assert slow.trial()["state"] == state, slow.run("trial", "logs", "last/0")
    if state == "completed":
        assert slow.exported("--best").read_text() == "2"


def write_project(folder, script, **settings):
    (folder / "train.py").write_text("import bonfire, os, sys\nx = int(sys.argv[1])\n" + script)
    write_spec(folder, command=["python3", "train.py", "{x}"], search=grid(x=[0, 1]), **settings)


def refusal(folder, *arguments):
    done = subprocess.run([BONFIRE, *arguments], cwd=folder, capture_output=True, text=True)
    assert done.returncode != 0
    return done.stderr


def test_a_retry_cannot_set_the_key(tmp_path):
    script = "bonfire.log(loss=1); sys.exit(x)"
    write_project(tmp_path, script)
    commands_in(tmp_path)("run", "tune.yaml")
    write_project(tmp_path, script, checkpoint={"resume": False})
    assert "a retry cannot set checkpoint.resume: false" in refusal(tmp_path, "sweep", "retry", "last")


def test_a_retry_keeps_the_key_and_the_value_that_it_removes_has_beaten_nobody(tmp_path):
    bonfire = commands_in(tmp_path)
    outputs = 'for n in range(101): open(f"{n}.out", "w").write(f"{x} {n}")\n'
    write_project(tmp_path, outputs + "bonfire.log(epoch=1, loss=x); sys.exit(1 - x)")
    bonfire("run", "tune.yaml", "--slots=1", "--set", "checkpoint.resume=false")
    write_project(tmp_path, outputs + "bonfire.log(epoch=2, loss=2)")
    bonfire("sweep", "retry", "last")
    best = json.loads(bonfire("trial", "show", "best", "-o", "json"))
    assert best["value"] == 1
    bonfire("trial", "artifact", "get", "best", ".", "got")
    assert len(list((tmp_path / "got").glob("*.out"))) == 101
