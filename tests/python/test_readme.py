"""The four commands of the README, as they are written there. The machine "first" is a namespace with only loopback."""

import json
import os
import re
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from fleet import BONFIRE

README = (Path(__file__).parents[2] / "README.md").read_text()
SETUP = "ip link set lo up && hostname first && mount --bind hosts /etc/hosts && echo ready && exec cat"


@pytest.fixture
def start(tmp_path):
    """Starts a line for the shell on that machine, in a folder. Its output goes to the file `log` of the process."""
    (tmp_path / "hosts").write_text("127.0.0.1 localhost first\n")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/bonfire").symlink_to(Path(BONFIRE).resolve())
    environment = {name: value for name, value in os.environ.items() if not name.startswith("BONFIRE_")}
    environment["PATH"] = f"{tmp_path / 'bin'}:{os.environ['PATH']}:/usr/sbin"
    unshare = ["unshare", "--map-root-user", "--net", "--uts", "--mount", "sh", "-c", SETUP]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(unshare, cwd=tmp_path, env=environment, **pipes) as machine, ExitStack() as running:
        if machine.stdout.readline() != b"ready\n":
            pytest.skip("needs user namespaces and the program ip")
        enter = ["nsenter", f"--target={machine.pid}", "--user", "--preserve-credentials", "--net", "--uts", "--mount"]

        def start(line, folder="first"):
            (tmp_path / folder).mkdir(exist_ok=True)
            log = tmp_path / f"{len(list(tmp_path.glob('*.log')))}.log"
            command = [*enter, "env", f"--chdir={tmp_path / folder}", "sh", "-c", f"exec env {line}"]
            with log.open("w") as output:
                process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
            running.callback(process.wait)
            running.callback(process.kill)
            process.log = log
            return process

        yield start


def output(process, code=0):
    assert process.wait(600) == code, process.log.read_text()
    return process.log.read_text()


def wait_for(find, process):
    deadline = time.monotonic() + 600
    while not (found := find()):
        assert process.poll() is None and time.monotonic() < deadline, process.log.read_text()
        time.sleep(0.2)
    return found


def test_a_sweep_on_two_workers_is_resumed_after_ctrl_c_and_a_crash(start):
    coordinator, worker, run, resume = re.search(r"```sh\n(.*?)```", README, re.S)[1].splitlines()
    output(start(re.search(r"`(bonfire init --example .*?)`", README)[1]))

    def start_coordinator():
        process = start(coordinator)
        return process, wait_for(lambda: re.search(r"BONFIRE_TOKEN=(\S+) (.*)", process.log.read_text()), process)

    def sweep():
        return json.loads(output(start("bonfire sweep show last -o json --quiet")))

    def values():
        return {trial["trial"]: trial["value"] for trial in sweep()["trials"] if trial["value"] is not None}

    first, printed = start_coordinator()
    assert f" {printed[2]} " in worker
    for machine in ["second", "third"]:
        start(re.sub(r"=\S+…", f"={printed[1]}", worker), machine)
    wait_for(lambda: len(json.loads(output(start("bonfire fleet list -o json --quiet")))) == 2, first)
    running = start(run)
    wait_for(lambda: "digits-" in output(start("bonfire sweep list")) and values(), running)
    running.send_signal(signal.SIGINT)
    assert "--resume" in output(running, code=1)
    paused, before = sweep(), values()
    assert paused["state"] == "paused"

    first.kill()
    first.wait()
    start_coordinator()
    assert "completed" in output(start(resume))
    done, after = sweep(), values()
    assert (done["sweep"], done["state"], len(after)) == (paused["sweep"], "completed", 36)
    assert all(after[trial] >= value for trial, value in before.items())
    assert len({trial["worker"] for trial in done["trials"]}) == 2
    assert done["best"]["value"] > 0.95
