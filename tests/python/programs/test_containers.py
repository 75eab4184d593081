"""`image:` with the real Apptainer, in images that the tests build from the programs of this machine."""

import gzip
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support import images, needs
from support.fleet import fleet
from support.images import PYTHON, image, push, save
from support.paths import BONFIRE
from support.waiting import wait_until

pytestmark = pytest.mark.slow

registry = images.registry


@pytest.fixture(scope="module", autouse=True)
def apptainer():
    """Without it, a worker would use the Docker of this machine."""
    needs.apptainer()


@pytest.fixture
def up(tmp_path, monkeypatch):
    monkeypatch.setenv("NOT_FOR_TRIALS", "1")
    (tmp_path / "project").mkdir()
    with fleet(tmp_path / "data", "--slots", "2") as running:
        yield running
    wait_until(lambda: not processes(tmp_path))


def processes(*parts):
    """The processes that have all these texts in their arguments or variables."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            text = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
        except OSError:
            continue
        if all(str(part).encode() in text for part in parts):
            found.append(process.name)
    return found


def submit(up, **keys):
    spec = up.data.parent / "project" / "spec.yaml"
    spec.write_text(json.dumps({"kind": "sweep", "version": 1, "name": "boxed", **keys}))
    return up.run("sweep", "submit", str(spec)).strip()


def trial(up, sweep, *states):
    """Wait until the trial of a sweep has one of these states or has failed."""

    def find():
        trials = json.loads(up.run("sweep", "show", sweep, "-o", "json"))["trials"]
        return next((t for t in trials if t["state"] in (*states, "failed")), None)

    return wait_until(find)


def wait_for_log(up, sweep, text):
    def find():
        found = trial(up, sweep, "running", "completed")
        log = up.run("trial", "logs", found["trial"])
        assert text in log or found["state"] != "failed", log
        return text in log and log

    return wait_until(find)


TRAIN = """
import os, pathlib, time, bonfire
print("in", open("/version").read(), "from", bonfire.resume and bonfire.resume.read_text())
assert "NOT_FOR_TRIALS" not in os.environ and os.environ["PYTHONPATH"].startswith("/of/image:")
assert os.environ["TEXT"] == '$(exit) "a",b' and os.environ["CUDA_VISIBLE_DEVICES"] == ""
assert (bonfire.data / "00000.parquet").read_bytes()[:4] == b"PAR1"
pathlib.Path(os.environ["SHARED"], "seen").touch()
pathlib.Path.home().joinpath("cache").touch()
def train():
    print("trains", bonfire.should_stop())
    while not bonfire.should_stop():
        time.sleep(0.1)
if not bonfire.resume:
    train()
    pathlib.Path("state").write_text("saved")
    bonfire.save("state", epoch=1)
else:
    pathlib.Path("model.txt").write_text("weights")
    bonfire.log(epoch=2, loss=0.5)
"""


def test_a_program_has_its_files_data_and_checkpoints(up, tmp_path):
    project, shared = tmp_path / "project", tmp_path / "a, b:c"
    shared.mkdir()
    save(project / "train.tar", *image("one", python=True))
    (project / "train.py").write_text(TRAIN)
    (project / "rows.csv").write_text("a,b\n1,2\n3,4\n")
    env = {"TEXT": '$(exit) "a",b', "SHARED": str(shared)}
    sweep = submit(up, image="train.tar", command=[str(PYTHON), "train.py"], env=env, data={"dataset": "./rows.csv"})
    wait_for_log(up, sweep, "trains False")
    assert "train (train.py:" in up.run("trial", "stacks", f"{sweep}/0")
    up.run("sweep", "pause", sweep)
    assert trial(up, sweep, "paused")["state"] == "paused"
    up.run("sweep", "resume", sweep)
    assert trial(up, sweep, "completed")["state"] == "completed"
    wait_for_log(up, sweep, "in one from saved")
    assert "model.txt" in up.run("trial", "artifact", "list", f"{sweep}/0")
    assert "loss" in up.run("trial", "metrics", f"{sweep}/0")
    assert (shared / "seen").exists()


def test_a_resumed_trial_uses_the_image_that_it_began_with(up, registry):
    name, first = f"127.0.0.1:{registry.server_port}/owner/train:latest", push(registry, "one")
    command = ["sh", "-c", 'echo "in $(cat /version), $(cat $BONFIRE_PARAMS)"; sleep 600']
    sweep = submit(up, image=name, command=command)
    assert f"image: {name}, {first}" in wait_for_log(up, sweep, "in one")
    up.run("sweep", "pause", sweep)
    trial(up, sweep, "paused")
    second = push(registry, "two")
    (images,) = up.data.rglob("images")
    shutil.rmtree(images)  # as on another worker
    up.run("sweep", "resume", sweep)
    log = wait_for_log(up, sweep, '"attempt":2')
    assert log.count("in one") == 2 and second not in log
    assert second in wait_for_log(up, submit(up, image=name, command=["cat", "/version"]), "two")
    up.run("sweep", "cancel", sweep)
    missing = trial(up, submit(up, image=name + "-not", command=["cat"]))
    assert f"image {name}-not: " in missing["reason"]


def test_limits_end_all_processes_of_a_container(up, tmp_path):
    sif = tmp_path / "train.sif"
    save(tmp_path / "train.tar", *image("one"))
    subprocess.run(["apptainer", "--silent", "build", sif, f"docker-archive:{tmp_path}/train.tar"], check=True)
    assert (
        "exit code 3: one"
        in trial(up, submit(up, image=str(sif), command=["sh", "-c", "cat /version; exit 3"]))["reason"]
    )
    grow = "a=x;" + "a=$a$a$a$a;" * 13 + "sleep 600"  # 64 MiB
    sweep = submit(up, image=str(sif), command=["sh", "-c", grow], resources={"memory": "60MiB"})
    assert "out of memory" in trial(up, sweep)["reason"]
    wait_until(lambda: not processes(f"BONFIRE_METRICS={tmp_path}"))
    wait_until(lambda: not processes("squashfuse", tmp_path))


def test_a_file_that_has_changed_is_refused(up, tmp_path):
    archive = tmp_path / "train.tar"
    save(archive, *image("one"))
    sweep = submit(up, image=str(archive), command=["sh", "-c", "echo in $(cat /version); sleep 600"])
    wait_for_log(up, sweep, "in one")
    up.run("sweep", "pause", sweep)
    trial(up, sweep, "paused")
    save(archive, *image("two"))
    up.run("sweep", "resume", sweep)
    assert "has changed since the first trial" in trial(up, sweep)["reason"]


def test_a_worker_without_an_engine_only_gets_trials_without_an_image(tmp_path, monkeypatch):
    project, programs, path = tmp_path / "project", tmp_path / "bin", os.environ["PATH"]
    project.mkdir()
    programs.mkdir()
    save(tmp_path / "train.tar", *image("one"))
    (project / "train.tar.gz").write_bytes(gzip.compress((tmp_path / "train.tar").read_bytes(), 1))
    script = f'#!/bin/sh\nPATH="{path}" exec apptainer "$@"\n'
    monkeypatch.setenv("PATH", str(programs))
    with fleet(tmp_path / "data", "--slots", "1") as up:
        boxed = submit(up, image="train.tar.gz", command=["cat", "/version"])
        wait_until(lambda: "cannot run containers: image needs apptainer" in up.run("fleet", "list"))
        refused = subprocess.run([BONFIRE, "run", "spec.yaml"], cwd=project, capture_output=True, text=True)
        assert refused.returncode and "image needs apptainer" in refused.stderr
        assert trial(up, submit(up, command=["/bin/sh", "-c", ":"]), "completed")["state"] == "completed"
        (tmp_path / "apptainer").write_text(script)
        (tmp_path / "apptainer").chmod(0o755)
        (tmp_path / "apptainer").rename(programs / "apptainer")
        assert trial(up, boxed, "completed")["state"] == "completed"


def test_containers_share_a_working_directory(up, tmp_path):
    save(tmp_path / "project" / "train.tar", *image("one", python=True))
    script = """
import os, pathlib, time
pathlib.Path("of-" + os.environ["RANK"]).touch()
while not (os.path.exists("of-0") and os.path.exists("of-1")):
    time.sleep(0.05)
"""
    (tmp_path / "project" / "train.py").write_text(script)
    keys = {"command": [str(PYTHON), "train.py"], "resources": {"workers": 2}, "workdir": "shared"}
    sweep = submit(up, image="train.tar", **keys)
    assert trial(up, sweep, "completed")["state"] == "completed"
    kept = up.run("trial", "artifact", "list", f"{sweep}/0")
    assert "of-0" in kept and "of-1" in kept and "member-1" not in kept
