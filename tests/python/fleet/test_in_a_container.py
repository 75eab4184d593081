"""bonfire as the first process of a container, and as the worker of a pod. `scripts/soak.sh pods` has real ones."""

import json
import os
import pty
import re
import shutil
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import needs
from support.fleet import Fleet, fleet
from support.paths import BONFIRE
from support.waiting import wait_until

FIRST = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@contextmanager
def first_process(log, *command):
    """The id of a command as process 1. It must end well on SIGTERM."""
    needs.mounts()
    if subprocess.run([*FIRST, "true"], capture_output=True).returncode != 0:
        pytest.skip("this system does not allow a namespace with its own /proc")
    with log.open("w") as output:
        process = subprocess.Popen([*FIRST, *command], stdout=output, stderr=output)
    try:
        wait_until(lambda: "submit " in log.read_text(), process=process, details=log.read_text)
        (pid,) = children(process.pid)
        yield pid
        os.kill(pid, signal.SIGTERM)
        assert process.wait(120) == 0, log.read_text()
    finally:
        process.kill()
        process.wait()


def spec(folder, script, **more):
    file = folder / "project/spec.yaml"
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({"kind": "sweep", "version": 1, "name": "s", "command": ["sh", "-c", script], **more}))
    return str(file)


def test_the_first_process_collects_what_a_killed_trial_leaves(tmp_path):
    data = tmp_path / "data"
    with first_process(tmp_path / "log", BONFIRE, "up", "--data", data, "--port", "0") as pid:
        running = Fleet(data)
        # Its executor dies first, so the processes of the trial go to process 1.
        script = "sleep 900 & sleep 900 & kill -KILL $PPID; wait"
        running.run("sweep", "submit", spec(tmp_path, script, retry={"lost": 0}))
        wait_until(lambda: json.loads(running.run("sweep", "show", "last", "-o", "json"))["state"] == "failed")
        wait_until(lambda: len(children(pid)) == 1)


def test_the_log_of_a_container_has_neither_a_token_nor_its_id(tmp_path):
    start = f"hostname 0123456789ab; exec {BONFIRE} coordinator --data {tmp_path}/data --listen 0.0.0.0"
    with first_process(tmp_path / "log", "--net", "--uts", "sh", "-c", start):
        log = (tmp_path / "log").read_text()
    assert f"bonfire worker --coordinator HOST:7400 --token-file {tmp_path}/data/worker-token" in log
    assert not re.search("[0-9a-f]{64}", log)


def test_the_terminal_of_a_container_gets_no_token_either(tmp_path):
    """`docker logs` also shows the output of `docker run --tty`."""
    screen, terminal = pty.openpty()
    # The line for `first_process` comes at once; the coordinator's own lines are read below.
    coordinator = f"{BONFIRE} coordinator --data {tmp_path}/data --listen 0.0.0.0"
    start = f"echo 'submit '; exec {coordinator} >{os.ttyname(terminal)}"
    with open(screen, "rb", 0) as output, open(terminal), first_process(tmp_path / "log", "--net", "sh", "-c", start):
        os.set_blocking(screen, False)
        shown = bytearray()
        wait_until(lambda: shown.extend(output.read(4096) or b"") or b"sweep submit" in shown)
    assert b"worker-token" in shown and not re.search(b"[0-9a-f]{64}", shown)


def test_a_worker_keeps_to_its_pod_and_clears_its_shared_memory(tmp_path, monkeypatch):
    shared = tmp_path / "shm"
    shared.mkdir()
    (shared / "earlier").touch()
    # Without `python3`, `setup` takes no time to create a virtual environment.
    tools = tmp_path / "tools"
    tools.mkdir()
    for tool in ["sh", "ls", "mkdir", "touch"]:
        (tools / tool).symlink_to(shutil.which(tool))
    setup = {"setup": f"touch {shared}/staged", "env": {"PATH": str(tools)}}
    for name, value in {"CPUS": 1, "MEMORY": 1 << 30, "SHM": shared}.items():
        monkeypatch.setenv(f"BONFIRE_POD_{name}", str(value))
    with fleet(tmp_path / "data", "--workers", "1") as running:
        (worker,) = wait_until(lambda: json.loads(running.run("fleet", "list", "-o", "json")))
        assert worker["memory"] == 1 << 30
        killed = f"mkdir {shared}/left; touch {shared}/left/file {tmp_path}/killed; kill -KILL $$"
        # Only its second attempt completes, and only if it finds nothing of the first but the file of `setup`.
        check = f'[ "$(echo $(ls -AI .bonfire-pinned {shared})) $OMP_NUM_THREADS" = "earlier staged 1" ]'
        script = f"[ -e {tmp_path}/killed ] || {{ {killed}; }}; {check}"
        running.run("run", spec(tmp_path, script, retry={"attempts": 2}, **setup))
