"""Data folders on the file systems of clusters, which a library plays. `scripts/soak.sh hosts` has a real NFS."""

import json
import os
import subprocess
import time
from itertools import count

import pytest

from support.fleet import Fleet
from support.paths import BONFIRE, ROOT
from support.waiting import wait_until


@pytest.fixture
def start(tmp_path):
    library = tmp_path / "disk.so"
    source = ROOT / "tests/support/stand_in/cluster_disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library, "-ldl"], check=True)

    def start(command, **variables):
        variables = os.environ | {"LD_PRELOAD": str(library)} | variables
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen([BONFIRE, *command.split()], cwd=tmp_path, env=variables, **options)

    return start


@pytest.fixture
def running(tmp_path):
    fleet = Fleet(tmp_path / "bonfire-data")
    fleet.start_coordinator()
    yield fleet
    fleet.end("coordinator", kill=True)


def finish(process, code=0):
    printed = process.communicate()[0]
    assert process.returncode == code, printed
    return printed


def write_foreign_mark(data, renewal=0):
    """The clock of its machine is an hour behind."""
    (data / "new").write_text(f"bonfire-owner-1 login2 its-boot 1 2 3 4 5 {renewal:016x}\n")
    os.utime(data / "new", (time.time() - 3600,) * 2)
    (data / "new").rename(data / "owner")


@pytest.mark.slow
def test_setup_checkpoints_and_backups_keep_their_bytes(start, tmp_path):
    spec = {"kind": "sweep", "version": 1, "name": "job", "files": ["job.yaml"], "setup": "echo 12 layers > made"}
    spec |= {"command": ["cp", "made", "weights"], "checkpoint": {"files": "weights"}}
    (tmp_path / "job.yaml").write_text(json.dumps(spec))
    finish(start("run job.yaml"))
    assert not (tmp_path / "bonfire-data/workers/0/cache").exists()
    finish(start("coordinator backup backup"))
    finish(start("coordinator restore backup --data restored"))
    finish(start("checkpoint export last/0 got --data restored"))
    assert (tmp_path / "got").read_text() == "12 layers\n"


def test_a_granted_lock_does_not_open_the_folder_of_a_running_process(start, running):
    assert "in use" in finish(start("coordinator --port 0", STAND_IN_GRANTS_LOCKS="1"), 1)
    assert running.json("sweep", "list") == []
    running.processes["coordinator"].kill()
    running.processes["coordinator"].wait()
    assert "waiting" not in finish(start("sweep list", STAND_IN_GRANTS_LOCKS="1"))


def test_the_mark_of_another_machine_holds_as_long_as_it_is_renewed(start, running):
    owner, renewals = running.processes["coordinator"], count()
    wait_until(lambda: write_foreign_mark(running.data) or owner.poll() is not None)
    assert owner.returncode == 1 and "taken over by another machine" in running.logs()
    for command in ["sweep list", "coordinator backup backup", "up --port 0"]:
        process = start(command)
        wait_until(lambda p=process: write_foreign_mark(running.data, next(renewals)) or p.poll() is not None)
        assert "in use on the machine login2" in finish(process, 4)
    assert (running.data / "address").read_text().strip() == running.address
    finish(start("sweep list"))
    assert not (running.data / "owner").exists()


def test_a_folder_that_is_moved_completes_no_trial_with_an_old_value(start, tmp_path):
    move = f"[ -e {tmp_path}/moved ] || mv {tmp_path}/bonfire-data {tmp_path}/moved"
    spec = {"kind": "sweep", "version": 1, "name": "job", "files": ["job.yaml"], "metrics": {"loss": r"loss (\d)"}}
    spec |= {"command": ["sh", "-c", f"echo loss 2; sleep 1; {move}; echo loss 1"]}
    spec |= {"search": {"objective": {"metric": "loss", "goal": "minimize"}}}
    (tmp_path / "job.yaml").write_text(json.dumps(spec))
    assert "was moved" in finish(start("run job.yaml"), 1)
    finish(start("sweep resume last --data moved"))
    assert json.loads(finish(start("trial show last/0 --data moved -o json")))["value"] == 1
