"""Jobs in the user's folder, with a terminal, and within the operator's limits."""

import fcntl
import json
import os
import random
import select
import socket
import subprocess
import sys
import termios
import urllib.request
from pathlib import Path

import pytest

from support.team import team
from support.waiting import wait_until


@pytest.fixture(scope="module")
def fleet():
    with team("[limits]\ntrial_seconds_default = 3600\ntrial_seconds_max = 7200") as fleet:
        for name, role in {
            "ann": "submitter",
            "bob": "submitter",
            "boss": "user",
            "guest": "read",
            "rack": "worker",
        }.items():
            fleet.add(name, role)
        (fleet.folder / "owner.token").write_text(fleet.token)
        fleet.home("owner").mkdir()
        fleet.start_worker("first")
        fleet.start_worker("second")
        wait_until(lambda: fleet.start("guest", "sweep", "list").wait() == 0)
        yield fleet


def test_a_job_in_place_has_the_shell_and_nobody_sees_its_values(fleet):
    home, shell = fleet.home("ann"), {"PRIVATE": "s3cr3t-value", "OMP_NUM_THREADS": "999", "RANK": "7"}
    (home / "old.out").write_text("old")
    script = "env > seen; echo new > new.out"
    fleet.by("ann", "run", "--here", "--set", 'keep=["*.out"]', "--", "sh", "-c", script, env=shell, umask=0o077)
    seen = (home / "seen").read_text()
    assert "PRIVATE=s3cr3t-value" in seen and "=999\n" not in seen and "RANK=7" not in seen
    assert (fleet.folder / "ann.token").read_text().strip() not in seen
    assert (home / "seen").stat().st_mode & 0o777 == 0o600
    trial = fleet.json("trial", "show", "last/0")
    assert [one["name"] for one in trial["artifacts"]] == ["new.out"] and not trial.get("files")
    for path in ["sweeps/last", "sweeps/last/spec", "trials/last/0", "queue", "runs"]:
        request = urllib.request.Request(f"{fleet.url}/v1/{path}", headers={"Authorization": f"Bearer {fleet.token}"})
        assert b"s3cr3t" not in urllib.request.urlopen(request).read()
    assert "s3cr3t" not in fleet.logs()
    assert sorted(os.listdir(home)) == ["new.out", "old.out", "seen"]


TRAIN = """
import os, sys, time
os.makedirs(sys.argv[1], exist_ok=True)
path, first = sys.argv[1] + "/last.pt", int(open(sys.argv[3]).read()) if sys.argv[3:] else 0
for epoch in range(first + 1, 5):
    print("epoch", epoch, "loss", float(sys.argv[2]) / epoch)
    with open(path, "w") as file: file.write(str(epoch))
    print(epoch, os.stat(path).st_ino, os.stat(path).st_nlink, file=open(sys.argv[1] + "/seen", "a"))
    while epoch == 3 and not first: time.sleep(0.1)
"""


def test_trials_in_place_continue_and_their_files_stay(fleet):
    home = fleet.home("boss")
    (home / "train.py").write_text(TRAIN)
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "own",
        "workdir": "here",
        "command": [sys.executable, "train.py", "{trial}", "{x}", "{resume}"],
        "metrics": {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"},
        "checkpoint": {"files": "{trial}/last.pt"},
        "search": {
            "sampler": {"kind": "grid"},
            "scheduler": {"kind": "none"},
            "objective": {"metric": "loss", "goal": "minimize"},
            "parameters": {"x": {"values": [4, 8]}},
        },
    }
    (home / "tune.json").write_text(json.dumps(spec))
    assert "overwrite each other" in fleet.by(
        "boss", "run", "tune.json", "--set", "checkpoint.files=out/last.pt", code=2
    )
    sweep = fleet.by("boss", "sweep", "submit", "tune.json").split()[0]
    wait_until(lambda: all("@3" in fleet.attempt("checkpoint", "list", f"{sweep}/{n}").stdout for n in (0, 1)), 60)
    for words in [("sweep", "edit", sweep, "--set", "search.limit.trials=9"), ("trial", "fork", f"{sweep}/0")]:
        assert "only its owner" in fleet.by("owner", *words, code=None)
    fleet.run("sweep", "pause", sweep)
    wait_until(lambda: all(one["state"] != "running" for one in fleet.json("trial", "list", sweep)))
    (home / f"{sweep}-1/last.pt").write_text("half a save")
    fleet.run("sweep", "resume", sweep)
    assert sorted(one["value"] for one in fleet.json("sweep", "watch", sweep)["trials"]) == [1, 2]
    for folder in [home / f"{sweep}-0", home / f"{sweep}-1"]:
        inode = (folder / "last.pt").stat().st_ino
        assert (folder / "seen").read_text().splitlines() == [f"{epoch} {inode} 1" for epoch in (1, 2, 3, 4)]
    fleet.by("boss", "checkpoint", "export", "best", "best.pt", "--best")
    assert (home / "best.pt").read_text() == "4"


def test_what_cannot_run_in_place_is_refused(fleet):
    assert (
        "no worker has the folder"
        in fleet.execute([fleet.binary, "run", "--here", *fleet.command()[1:], "--", "true"]).stderr
    )
    flags = ["--here", "--set", "checkpoint.files=last.pt"]
    sweep = fleet.submit("bob", "echo ready; sleep 600", *flags)
    assert f"{sweep} has not ended" in fleet.by("bob", "run", *flags, "--", "true", code=2)
    fleet.run("trial", "stop", f"{sweep}/0")
    wait_until(lambda: fleet.json("sweep", "show", sweep)["state"] != "running", 60)
    other = fleet.submit("bob", "echo ready; sleep 600", *flags)
    assert f"{other} has not ended" in fleet.by("bob", "trial", "resume", f"{sweep}/0", code=2)
    fleet.run("sweep", "cancel", other)


BESIDE = """
import os, sys, time
resume = os.environ.get("BONFIRE_RESUME")
for epoch in [9] if resume else [1, 2]:
    with open(resume or "beside.pt", "w") as file: file.write(str(epoch))
    print("epoch", epoch, "ready")
time.sleep(0 if resume else 600)
"""


def test_saves_beside_the_copy_of_a_checkpoint_are_kept_and_named(fleet):
    home, settings = fleet.home("bob"), ["checkpoint.files=beside.pt", "keep=[beside.pt]", r"metrics.epoch=epoch (\d)"]
    (home / "beside.py").write_text(BESIDE)
    sweep = fleet.submit("bob", f"{sys.executable} beside.py", "--here", *[f"--set={one}" for one in settings])
    wait_until(lambda: "@" in fleet.attempt("checkpoint", "list", f"{sweep}/0").stdout, 60)
    fleet.run("sweep", "pause", sweep)
    wait_until(lambda: fleet.json("trial", "show", f"{sweep}/0")["state"] != "running", 60)
    (home / "beside.pt").write_text("half a save")
    fleet.run("sweep", "resume", sweep)
    topics = {one["topic"] for one in fleet.json("sweep", "watch", sweep)["warnings"]}
    assert {"earlier-folder", "changed-checkpoint"} <= topics
    fleet.by("bob", "trial", "artifact", "get", f"{sweep}/0", "beside.pt", "stored")
    assert [(home / name).read_text() for name in ("stored", "beside.pt")] == ["9", "half a save"]


def test_without_a_fleet_the_first_job_waits_for_the_second(fleet, tmp_path):
    def start(name):
        script = f"echo start >> {name}; until [ -e {name}.end ]; do sleep 0.1; done"
        words = [fleet.binary, "run", "--here", *["--slots=2"] * (name == "first"), "--", "sh", "-c", script]
        job = subprocess.Popen(words, cwd=tmp_path, stderr=subprocess.PIPE, text=True)
        wait_until((tmp_path / name).exists, 60)
        return job

    first, second = start("first"), start("second")
    (tmp_path / "first.end").touch()
    has_waited = any("uses this command's workers" in line for line in first.stderr)
    (tmp_path / "second.end").touch()
    assert (has_waited, second.wait(60), first.wait(60)) == (True, 0, 0)
    assert (tmp_path / "second").read_text() == "start\n"


def test_a_command_in_an_interactive_shell_has_time_to_save(fleet):
    home, (master, slave) = fleet.home("bob"), os.openpty()
    (home / "slow.py").write_text(
        "import signal, time\nsignal.pthread_sigmask(signal.SIG_BLOCK, [15])\nopen('began', 'w')\n"
        "signal.sigwait([15])\ntime.sleep(6)\nopen('saved', 'w')"
    )
    job = fleet.start("bob", "run", "-it", "--here", "--", "bash", "--norc", stdin=slave, stdout=slave)
    os.write(master, f"{sys.executable} slow.py\n".encode())
    wait_until((home / "began").exists, 60)
    fleet.by("bob", "sweep", "pause", "last")
    assert job.wait(60) != 0 and (home / "saved").exists()
    assert "did not end" not in fleet.run("trial", "logs", "last/0")


def test_a_job_runs_once_within_the_time_of_the_fleet(fleet):
    fleet.by("bob", "run", "--", "sh", "-c", "exit 3", code=3)
    trial = fleet.json("trial", "show", "last/0")
    assert (len(trial["attempt_history"]), trial["spec"]["limits"]["time"]) == (1, "1h")
    assert "at most 7200s" in fleet.by("bob", "run", "--set", "limits.time=3h", "--", "true", code=2)
    sweep = fleet.submit("bob", "echo ready; sleep 600")
    assert "at most 7200s" in fleet.by("bob", "sweep", "edit", sweep, "--set", "limits.time=none", code=2)
    fleet.run("sweep", "cancel", sweep)


def test_a_job_continues_with_more_memory(fleet):
    script = "import time; data = b'x' * (300 << 20); time.sleep(2)"
    assert "out of memory" in fleet.by(
        "bob", "run", "--set", "resources.memory=100MiB", "--", sys.executable, "-c", script, code=1
    )
    fleet.by("bob", "trial", "resume", "last/0", "--set", "resources.memory=1GiB")
    wait_until(lambda: fleet.json("trial", "show", "last/0")["state"] == "completed", 60)


SIZES = """
import os, time
while True:
    size = os.get_terminal_size()
    print(size.lines, size.columns)
    time.sleep(0.2)
"""


def test_a_terminal_has_keys_signals_and_a_size_and_outlasts_its_coordinator(fleet):
    master, slave = os.openpty()
    termios.tcsetwinsize(master, (30, 100))
    before, shown = termios.tcgetattr(slave), bytearray()
    options = dict.fromkeys(["stdin", "stdout", "stderr"], slave) | {"start_new_session": True}
    words = ["run", "-it", "--set", "env.PS1=prompt>", "--", "bash", "--norc"]
    job = fleet.start("ann", *words, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0), **options)

    def press(keys, expected):
        def has_come():
            shown.extend(os.read(master, 4096) if select.select([master], [], [], 0)[0] else b"")
            return expected.encode() in shown

        shown.clear()
        os.write(master, keys.encode())
        wait_until(has_come, 60, details=shown.decode)

    press("", "prompt>")
    press("typed=hunter2; stty size\n", "30 100")
    # Before each prompt, readline reads the size and writes it back, which would undo a change at that moment.
    # The loop is one process: a loop of bash goes on if Ctrl-C reaches one of its commands just as that command exits.
    (fleet.folder / "sizes.py").write_text(SIZES)
    press(f"{sys.executable} {fleet.folder / 'sizes.py'}\n", "30 100")
    termios.tcsetwinsize(master, (41, 133))
    press("", "41 133")
    press("\x03", "prompt>")
    press(f"{sys.executable} -c 'x = 6; breakpoint()'\n", "(Pdb)")
    press("p x * 7\n", "42")
    press("c\n", "prompt>")
    fleet.end("coordinator", kill=True)
    press("", "trying again")
    fleet.start_coordinator("--config", fleet.folder / "fleet.toml", port=fleet.address.split(":")[1])
    press("echo $typed\n", "hunter2")
    press("exit 5\n", "exit")
    assert job.wait(60) == 5 and termios.tcgetattr(slave) == before
    assert "hunter2" not in fleet.logs() + fleet.run("trial", "logs", "last/0")
    assert "never repeated" in fleet.by("ann", "trial", "resume", "last/0", code=None)


def test_pipes_pass_all_bytes_and_the_job_ends_with_its_client(fleet):
    data = random.Random(0).randbytes(3 << 20)
    job = fleet.start("bob", "run", "-i", "--", "cat")
    assert job.communicate(data)[0] == data and job.returncode == 0
    with open("/dev/zero") as endless:
        job = fleet.start("bob", "run", "-i", "--", "sh", "-c", "echo $$; exec sleep 600", stdin=endless)
    pid = int(job.stdout.readline())
    job.kill()
    assert "its client has gone" in wait_until(lambda: fleet.json("trial", "show", "last/0").get("reason"), 60)
    assert not Path(f"/proc/{pid}").exists()


ECHO = """
import socket
server = socket.create_server(("127.0.0.1", 0))
open("port", "w").write(str(server.getsockname()[1])); print("ready")
while True:
    with server.accept()[0] as client: client.sendall(client.makefile("rb").read())
"""


def test_only_the_owner_enters_a_trial_and_reaches_only_its_ports(fleet):
    sweep = fleet.submit("ann", f"{sys.executable} -c '{ECHO}'", "--set", "env.MODE=fast")
    trial, data = f"{sweep}/0", random.Random(1).randbytes(1 << 20)
    mode, port = fleet.by(
        "ann", "trial", "exec", trial, "--", "sh", "-c", "echo $MODE; cat port; exit 7", code=7
    ).split()
    assert mode == "fast"
    refusals = {
        "bob": "belongs to ann",
        "boss": "only its owner",
        "owner": "only its owner",
        "guest": "role read",
        "rack": "role worker",
    }
    for who, refusal in refusals.items():
        assert refusal in fleet.by(who, "trial", "exec", trial, "--", "true", code=None)
        assert refusal in fleet.by(who, "trial", "forward", trial, f"0:{port}", code=None)

    def connect(port):
        forward = fleet.start("ann", "trial", "forward", trial, f"0:{port}")
        return forward, socket.create_connection(("127.0.0.1", int(forward.stdout.readline().split(b"127.0.0.1:")[1])))

    _, client = connect(port)
    client.sendall(data)
    client.shutdown(socket.SHUT_WR)
    assert client.makefile("rb").read() == data
    forward, client = connect(fleet.address.split(":")[1])
    assert client.recv(1) == b"" and b"none of its processes listens" in forward.stderr.readline()
    inside = fleet.start("ann", "trial", "exec", trial, "--", "sh", "-c", "echo $$; exec sleep 600")
    pid = int(inside.stdout.readline())
    fleet.execute([fleet.binary, "token", "revoke", "ann", "--data", fleet.data])
    assert inside.wait(60) != 0
    wait_until(lambda: not Path(f"/proc/{pid}").exists(), 60)
