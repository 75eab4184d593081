"""A user without root works in a home folder on NFS 4, on a machine with cgroups v2 and two NUMA nodes."""

import json
import re
import shlex
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from guest import boot
from support.waiting import wait_until

SCRIPT = {
    "metrics": {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"},
    "checkpoint": {"files": "last.bin"},
    "search": {"objective": {"metric": "loss", "goal": "minimize"}},
}
# Another name, another boot, and the disk of the file server, where flock does not see the locks of NFS clients.
SECOND_MACHINE = """unshare --mount --uts sh -ec 'echo second > /tmp/boot; hostname second
mount --bind /tmp/boot /proc/sys/kernel/random/boot_id; mount --bind /disk /home; exec "$@"' sh"""
# Prints how many of 20 MB the kernel has sent to the server while their file was still open.
SLOW_WRITER = """
import re, time
def sent():
    return int(re.search(r"on /home .*?bytes:\\s+(?:\\d+ ){5}(\\d+)", open("/proc/self/mountstats").read(), re.S)[1])
with open("last.bin", "wb", buffering=0) as file:
    file.write(bytes(1))
    time.sleep(5)  # the look that finds a new file is a plain one
    before = sent()
    for _ in range(100):
        file.write(bytes(200_000))
        time.sleep(0.03)
    print("sent", (sent() - before) // 10**6)
"""


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    with boot(tmp_path_factory.mktemp("guest")) as booted:
        yield booted


def write_spec(**keys):
    """The commands that write a project."""
    spec = json.dumps({"kind": "sweep", "version": 1, "name": "job", "files": ["train.py"], **keys})
    return f"cp /opt/train.py .; echo {shlex.quote(spec)} > job.yaml;"


def by_hand(folder, epochs):
    subprocess.run([sys.executable, Path(__file__).with_name("train.py"), str(epochs), "2"], cwd=folder, check=True)
    return sha256((folder / "last.bin").read_bytes()).hexdigest()


def exported(guest, folder, flags=""):
    export = f"rm -rf got; bonfire checkpoint export last/0 got {flags} >&2"
    return guest.run(folder, f"{export}; find got -type f | xargs cat | sha256sum").split()[0]


def start_and_hold(guest, folder, **more):
    """Runs the script until its third checkpoint is stored. The file `pid` has the process of `run`."""
    spec = write_spec(command=["python3", "train.py", "5", "2", f"/home/user/{folder}/hold"], **SCRIPT, **more)
    job = guest.start(folder, f"{spec} touch hold; echo $$ > pid; exec bonfire run job.yaml")

    def is_held():
        assert not job.read(".code"), job.details()
        ask = "sleep 10; test -e bonfire-data/address && bonfire checkpoint list last/0 -o json || echo []"
        return any(checkpoint["epoch"] == 3 for checkpoint in json.loads(guest.run(folder, ask)))

    wait_until(is_held, 1800, details=job.details)
    return job


def leftovers(guest, folder):
    return guest.run(folder, "find . -name '.nfs*' -o -name 'import-*' -o -name owner -o -path '*/spool/*'").split()


def test_the_guest_is_such_a_machine(guest):
    assert guest.run("", "id -u; stat -f -c %T . /sys/fs/cgroup").split() == ["1000", "nfs", "cgroup2fs"]
    assert "Permission denied" in guest.as_root("ls /home/user").wait(2)


def test_a_built_in_model_and_its_backup(guest):
    data = {"dataset": "/opt/configs/data/digits.csv", "label": "label"}
    spec = {"kind": "sweep", "version": 1, "name": "digits", "data": data, "task": "classification"}
    spec |= {"model": {"kind": "linear"}, "train": {"epochs": 2}}
    guest.run("model", f"echo {shlex.quote(json.dumps(spec))} > digits.yaml; bonfire run digits.yaml")
    guest.run("model", "bonfire coordinator backup backup; bonfire coordinator restore backup --data restored")
    export = "bonfire checkpoint export last/0"
    guest.run("model", f"{export} a.safetensors; {export} b.safetensors --data restored; cmp ?.safetensors")
    assert leftovers(guest, "model") == []


def test_a_script_with_setup_continues_after_a_kill_and_from_a_backup(guest, tmp_path):
    job = start_and_hold(guest, "script", setup="echo ran >> ~/script/setups")
    guest.run("script", "bonfire coordinator backup backup; kill -9 $(cat pid)")
    job.wait(137)
    guest.run("script", "rm hold; bonfire sweep resume last")
    assert "starts after 3" in guest.run("script", "bonfire trial logs last/0")
    assert guest.run("script", "cat setups") == "ran\n"
    best, third, last = (by_hand(tmp_path, epochs) for epochs in [2, 3, 5])
    assert [exported(guest, "script", flags) for flags in ["--best", ""]] == [best, last]
    guest.run("script", "bonfire coordinator restore backup --data restored")
    assert exported(guest, "script", "--data restored") == third
    assert leftovers(guest, "script") == []


def test_a_second_machine_refuses_and_only_takes_a_stale_folder_over(guest, tmp_path):
    job = start_and_hold(guest, "shared")
    for command in ["sweep list", "coordinator backup backup"]:
        assert "in use on the machine first" in guest.start("shared", f"bonfire {command}", SECOND_MACHINE).wait(4)
    guest.run("shared", "kill -STOP $(cat pid)")
    assert "job-" in guest.run("shared", "bonfire sweep list", SECOND_MACHINE)
    guest.run("shared", "kill -CONT $(cat pid)")
    assert "taken over by another machine" in job.wait(1)
    guest.run("shared", "rm hold; bonfire sweep resume last", SECOND_MACHINE)
    assert exported(guest, "shared") == by_hand(tmp_path, 5)


def test_watching_a_file_does_not_send_it_to_the_server_early(guest):
    spec = write_spec(command=["python3", "writer.py"], files=["writer.py"], checkpoint={"files": "last.bin"})
    assert guest.run("writer", f"echo {shlex.quote(SLOW_WRITER)} > writer.py; python3 writer.py") == "sent 0\n"
    guest.run("writer", f"{spec} bonfire run job.yaml")
    assert "sent 0" in guest.run("writer", "bonfire trial logs last/0")
    assert exported(guest, "writer") == sha256(bytes(20 * 10**6 + 1)).hexdigest()


@pytest.mark.parametrize("resources", [{"memory": "100MB"}, {}], ids=["spec", "cgroup"])
def test_a_memory_limit_ends_only_the_trial(guest, resources):
    group = "/sys/fs/cgroup/limited"
    limited = f"mkdir -p {group}; echo 600M > {group}/memory.max; echo $$ > {group}/cgroup.procs;"
    program = f"import time; kept = b'1' * ({200 if resources else 900} << 20); time.sleep(60)"
    spec = write_spec(command=["python3", "-c", program], resources=resources, retry={"attempts": 1})
    guest.start("memory", f"{spec} bonfire run job.yaml", limited).wait(1)
    assert "out of memory" in guest.run("memory", "bonfire trial show last/0")
    assert ("oom_kill 0" in guest.run("memory", f"cat {group}/memory.events")) == bool(resources)


def test_trials_get_whole_cores_on_the_node_of_their_gpu(guest):
    guest.as_root("echo 1 | tee /sys/devices/system/cpu/cpu[2-7]/online").wait()
    assert guest.run("", "cat /sys/devices/system/node/node*/cpulist").split() == ["0-3", "4-7"]
    spec = write_spec(command=["grep", "Cpus_allowed_list", "/proc/self/status"], resources={"gpu": 1})
    guest.run("numa", f"{spec} LD_LIBRARY_PATH=/opt STAND_IN_GPUS=80,80,80,80 bonfire run job.yaml")
    assert re.search(r"Cpus_allowed_list:\s+(4-5|6-7)$", guest.run("numa", "bonfire trial logs last/0"), re.M)
