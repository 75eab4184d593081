"""A worker with `--accounts`. The accounts exist only in the mount namespace of that worker."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from support.team import team
from support.waiting import wait_until

IDS = {"ann": 61001, "bob": 61002}
LAUNCHER = 'mount --bind "$0/passwd" /etc/passwd && mount --bind "$0/group" /etc/group && exec "$@" 9<"$0/home/ann/key"'


def start_worker(fleet, name):
    fleet.start_worker(
        name, ["unshare", "-m", "sh", "-c", LAUNCHER, fleet.folder], accounts=True, data_dir=fleet.folder / "w"
    )


@pytest.fixture(scope="module")
def fleet():
    if os.geteuid() or subprocess.run(["unshare", "-m", "true"]).returncode:
        pytest.skip("only root with its capabilities can switch accounts")
    with team() as fleet:
        fleet.environment = {"PATH": "/usr/bin:/bin", "HOME": "/root"}
        lines = [f"{name}:x:{uid}:{uid}::{fleet.home(name)}:/bin/sh\n" for name, uid in IDS.items()]
        (fleet.folder / "passwd").write_text(Path("/etc/passwd").read_text() + "".join(lines))
        (fleet.folder / "group").write_text("root:x:0:\nlab:x:61000:ann,bob\n")
        for name, uid in IDS.items():
            fleet.add(name, "user", "--account", name)
            os.chown(fleet.home(name), uid, uid)
            os.chmod(fleet.home(name), 0o750)
        (fleet.home("ann") / "key").write_text("ann's key")
        fleet.add("daemon", "user", "--account", "daemon")
        fleet.add("plain", "user")
        start_worker(fleet, "first")
        wait_until(lambda: fleet.start("plain", "sweep", "list").wait() == 0)
        yield fleet


def test_a_program_and_its_setup_have_the_ids_of_their_user(fleet):
    script = 'echo "$(cat by-setup) / $(id -u) / $(id -G) / $HOME / $USER"; '
    script += 'grep -E "Uid|Cap(Prm|Amb)" /proc/self/status; echo x > out'
    # Without Python in PATH, `setup` makes no virtual environment.
    flags = ["--set", "setup=/usr/bin/id -u > by-setup", "--set", f"env.PATH={fleet.folder}"]
    (fleet.folder / "sh").symlink_to("/bin/sh")
    said = fleet.by("ann", "run", *flags, "--", "/bin/sh", "-c", f"PATH=/usr/bin; {script}")
    assert f"61001 / 61001 / 61001 61000 / {fleet.home('ann')} / ann" in said
    assert "Uid: 61001 61001 61001 61001" in " ".join(said.split()) and said.count("0" * 16) == 2
    assert [one["name"] for one in fleet.json("trial", "show", "last/0")["artifacts"]] == ["out"]


def test_nothing_runs_without_the_account_of_a_person(fleet):
    assert "without an account" in fleet.by("plain", "run", "--", "true", code=2)
    assert "system account" in fleet.by("daemon", "run", "--", "true", code=1)
    assert "containers cannot" in fleet.by("ann", "run", "--set", "image=debian", "--", "true", code=2)
    assert "could read the token" in fleet.attempt("worker", "--accounts", "--data", fleet.folder / "other").stderr


def test_a_program_cannot_reach_the_worker_or_a_colleague(fleet):
    sweep = fleet.submit("ann", "echo $$ $PPID $PWD $MLFLOW_TRACKING_URI > ~/facts; echo ready; exec sleep 600")
    pid, executor, work, address = (fleet.home("ann") / "facts").read_text().split()
    worker = fleet.processes["first"].pid
    call = f"curl -sf {address}/api/2.0/mlflow/registered-models/search"
    own = [
        f"cat {fleet.home('ann')}/key",
        f"ls {work}",
        f"cat /proc/{pid}/environ",
        f"kill -0 {pid}",
        f"kill -0 {executor}",
        call,
    ]
    threads = [f"kill -0 {thread}" for thread in os.listdir(f"/proc/{worker}/task")]
    others = [
        f"cat {fleet.data}/token",
        f"cat /proc/{worker}/environ",
        f"touch {fleet.folder}/w/accounts/x",
        "cat <&9",
        *threads,
    ]
    script = "".join(f"({line}) >/dev/null 2>&1 && echo allowed {n};" for n, line in enumerate(own + others)) + "true"
    assert "allowed" not in fleet.by("bob", "run", "-i", "--", "sh", "-c", script)
    assert fleet.by("ann", "trial", "exec", f"{sweep}/0", "--", "sh", "-c", script).splitlines() == [
        f"allowed {n}" for n in range(len(own))
    ]
    assert "only its owner" in fleet.by("bob", "sweep", "edit", sweep, "--set", "resources.gpu=1", code=None)
    fleet.by("bob", "sweep", "cancel", sweep)
    wait_until(lambda: not Path(f"/proc/{pid}").exists(), 60)
    fleet.by("ann", "run", "--here", "--", "false", code=1)
    assert "only its owner" in fleet.by(
        "bob", "sweep", "retry", fleet.json("sweep", "show", "last")["sweep"], code=None
    )


def test_the_worker_follows_no_link_that_its_user_could_not(fleet):
    key = fleet.home("ann") / "key"
    key.chmod(0o666)
    body = '{\\"run_id\\": \\"$MLFLOW_RUN_ID\\", \\"key\\": \\"a\\", \\"value\\": 1, \\"timestamp\\": 1, \\"step\\": 1}'
    log = (
        f'curl -sf -H "content-type: application/json" -d "{body}" $MLFLOW_TRACKING_URI/api/2.0/mlflow/runs/log-metric'
    )
    # The agent appends to the file of metrics, and stores and deletes what is in the trial's folder.
    (fleet.home("ann") / "work").mkdir()
    (fleet.home("ann") / "work/weights").write_text("ann's")
    script = f"for to in {key} /proc/self/fd/9; do ln -sf $to $BONFIRE_METRICS; {log} && echo logged; done; "
    script += f"t=$(dirname $PWD); mv $t $t-x; ln -s {key.parent} $t"
    assert fleet.start("bob", "run", "-i", "--", "sh", "-c", script).communicate()[0].count(b"logged") == 2
    assert key.read_text() == "ann's key" and (key.parent / "work/weights").exists()
    assert not fleet.json("trial", "show", "last/0")["artifacts"]


def test_checkpoints_and_files_outlast_a_crash_of_the_worker(fleet):
    line = json.dumps({"epoch": 1, "checkpoint": "saved"})
    script = '[ -n "$BONFIRE_RESUME" ] && exec cat $BONFIRE_RESUME; echo weights > saved; echo x > left; '
    script += f"echo '{line}' >> $BONFIRE_METRICS; echo ready; sleep 600"
    sweep = fleet.submit("bob", script)
    wait_until(lambda: fleet.json("trial", "show", f"{sweep}/0")["checkpoints"], 60)
    fleet.end("first", kill=True)
    start_worker(fleet, "second")
    assert fleet.json("sweep", "watch", sweep)["state"] == "completed"
    assert "weights" in fleet.run("trial", "logs", f"{sweep}/0")
    wait_until(lambda: "attempt-1/left" in fleet.run("trial", "artifact", "list", f"{sweep}/0"), 60)
