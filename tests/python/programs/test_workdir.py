"""A script finds in its trial what it finds by hand: its folder, the files of its other processes, and its packages."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from support import needs
from support.fleet import Fleet, fleet
from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until

PRINTED = {"metrics": {"loss": r"loss (\S+)"}, "search": {"objective": {"metric": "loss", "goal": "minimize"}}}


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """Three processes have two workers of one machine."""
    with fleet(tmp_path_factory.mktemp("workdir") / "fleet", "--workers", "2", "--slots", "2") as running:
        yield running


def submit(running, folder, script, **settings):
    (folder / "train.py").write_text(script)
    write_spec(folder, **{"command": ["python3", "train.py"], **settings})
    return running.run("sweep", "submit", str(folder / "tune.yaml")).strip()


def wait_for(running, sweep, state):
    """The log of the sweep's trial when that has this state."""

    def has_state():
        trials = json.loads(running.run("sweep", "show", sweep, "-o", "json"))["trials"]
        assert all(one["state"] != "failed" for one in trials), running.run("trial", "logs", f"{sweep}/0")
        return trials and trials[0]["state"] == state

    wait_until(has_state)
    return running.run("trial", "logs", f"{sweep}/0")


def pause_after_checkpoint(running, sweep):
    wait_for(running, sweep, "running")
    wait_until(lambda: json.loads(running.run("checkpoint", "list", f"{sweep}/0", "-o", "json")))
    running.run("sweep", "pause", sweep)
    wait_for(running, sweep, "paused")


def contents(folder):
    return sorted(path.read_text() for path in folder.rglob("*") if path.is_file())


PARTS = """
import os, pathlib, sys, time
rank = int(os.environ["RANK"])
def part(rank, epoch):
    return pathlib.Path(os.environ["PART"].format(rank=rank, epoch=epoch))
def save(epoch):
    part(rank, epoch).parent.mkdir(parents=True, exist_ok=True)
    with part(rank, epoch).open("w") as file:
        time.sleep(0.3 * rank)  # the first process has gone on, or has ended
        file.write(f"{epoch} of {rank}")
# Like init_process_group: on a busy machine, the processes start seconds apart.
started = pathlib.Path(os.environ["STARTED"], str("BONFIRE_RESUME" in os.environ))
(started / str(rank)).mkdir(parents=True, exist_ok=True)
while len(os.listdir(started)) < 3:
    time.sleep(0.02)
if "BONFIRE_RESUME" in os.environ:
    print("found", [part(other, 1).read_text() for other in range(3)])
    time.sleep(0.5)
    print("loss 0.5")
    save(2)
    sys.exit()
print("loss 1")
save(1)
while True:
    time.sleep(1.5)
    print("loss 1")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workdir", "part", "pattern"),
    [
        ("shared", "out/step-{epoch}/{rank}", "out/step-*"),
        ("separate", "last/{rank}", "last"),
        ("separate", "out/rank{rank}.pt", "out/*.pt"),
    ],
)
def test_checkpoints_have_the_files_of_all_processes(running, tmp_path, workdir, part, pattern):
    variables = {"PART": part, "STARTED": str(tmp_path / "started")}
    settings = {"workdir": workdir, "env": variables, "checkpoint": {"files": pattern}, **PRINTED}
    sweep = submit(running, tmp_path, PARTS, resources={"workers": 3}, **settings)
    pause_after_checkpoint(running, sweep)
    running.run("sweep", "resume", sweep)
    log = wait_for(running, sweep, "completed")
    assert log.count("found ['1 of 0', '1 of 1', '1 of 2']") == 3, log
    running.run("checkpoint", "export", f"{sweep}/0", str(tmp_path / "exported"))
    assert contents(tmp_path / "exported") == ["2 of 0", "2 of 1", "2 of 2"], log
    assert "member-" not in running.run("trial", "artifact", "list", f"{sweep}/0", "-o", "json"), log
    wait_until(lambda: not list(running.data.glob("workers/*/spool/trial-*")))


SHARED = """
import os, pathlib, time, bonfire
rank, folder = int(os.environ["RANK"]), pathlib.Path("state")
folder.mkdir(exist_ok=True)
time.sleep(0.1 * rank)
(folder / str(rank)).write_text(str(rank) * 100_000)
bonfire.save(folder, epoch=1, shard=True)
print("sees", sorted(os.listdir(folder)))
time.sleep(0.2 * rank)
pathlib.Path(f"result-{rank}").touch()
"""


def test_a_shared_folder_is_saved_and_kept_once(running, tmp_path):
    sweep = submit(running, tmp_path, SHARED, resources={"workers": 3}, workdir="shared")
    assert wait_for(running, sweep, "completed").count("sees ['0', '1', '2']") == 3
    [saved] = json.loads(running.run("checkpoint", "list", f"{sweep}/0", "-o", "json"))
    assert 300_000 < saved["bytes"] < 400_000
    running.run("trial", "artifact", "get", f"{sweep}/0", ".", str(tmp_path / "kept"))
    assert sorted(os.listdir(tmp_path / "kept")) == ["result-0", "result-1", "result-2"]


@pytest.mark.parametrize(
    ("workdir", "loads_best", "folders"),
    [(None, True, 1), (None, False, 2), ("separate", True, 2), ("shared", False, 1)],
)
def test_processes_that_read_each_others_files_share_a_folder(running, tmp_path, workdir, loads_best, folders):
    settings = {"workdir": workdir} if workdir else {}
    script = f"import os\nload_best_model_at_end = {loads_best}\nprint('works in', os.getcwd())"
    sweep = submit(running, tmp_path, script, resources={"workers": 2}, **settings)
    used = re.findall(r"works in (\S+)", wait_for(running, sweep, "completed"))
    assert (len(used), len(set(used))) == (2, folders)
    assert "warnings" not in json.loads(running.run("sweep", "show", sweep, "-o", "json"))


def test_a_launch_script_that_hides_the_workers_from_accelerate_does_not_start(running, tmp_path):
    (tmp_path / "launch.sh").write_text(f"touch {tmp_path}/started\nPYTHONPATH=. accelerate launch train.py\n")
    unused = submit(running, tmp_path, "print('trained')", resources={"workers": 2})
    assert wait_for(running, unused, "completed").count("trained") == 2

    used = submit(running, tmp_path, "", command=["sh", "launch.sh"], resources={"workers": 2})
    wait_until(lambda: json.loads(running.run("sweep", "show", used, "-o", "json"))["state"] == "failed")
    assert "launch.sh replaces PYTHONPATH" in running.run("trial", "show", f"{used}/0")
    assert not (tmp_path / "started").exists()


def test_checkpoints_of_a_run_by_hand_reach_no_trial(running, tmp_path):
    (tmp_path / "train.py").write_text("import glob; print('has', sorted(glob.glob('out/*')))")
    (tmp_path / "out").mkdir()
    for name in ["last.pt", "start.pt", "notes"]:
        (tmp_path / "out" / name).touch()
    settings = {"files": [".", "out/start.pt"], "checkpoint": {"files": "out/*.pt"}}
    write_spec(tmp_path, command=["python3", "train.py", "--dir=out"], **settings)
    done = subprocess.run([BONFIRE, "validate", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    archive = subprocess.check_output(["tar", "c", "."], cwd=tmp_path)
    headers = {"Authorization": f"Bearer {running.token}"}
    with urllib.request.urlopen(
        urllib.request.Request(f"{running.url}/v1/sweeps?spec=tune.yaml", archive, headers)
    ) as r:
        answer = json.load(r)
    [warning] = answer["warnings"]
    assert "checkpoint.files: out/last.pt;" in warning and warning in " ".join(done.stderr.split())
    assert done.stderr.count("warning") == 1, done.stderr
    for sweep in [answer["sweep"], running.run("sweep", "submit", str(tmp_path / "tune.yaml")).strip()]:
        assert "has ['out/notes', 'out/start.pt']" in wait_for(running, sweep, "completed")


@contextmanager
def counting_proxy(address):
    """Gives its address, and the sizes of all that it has passed on from the server."""
    host, port = address.split(":")
    received = []

    def forward(source, target, sizes):
        with suppress(OSError), target:
            while data := source.recv(1 << 16):
                sizes.append(len(data))
                target.sendall(data)

    def accept(server):
        with suppress(OSError):
            while True:
                near, far = server.accept()[0], socket.create_connection((host, int(port)))
                for arguments in [(near, far, []), (far, near, received)]:
                    threading.Thread(target=forward, args=arguments, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=accept, args=[server], daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}", received


@contextmanager
def background(*arguments):
    with subprocess.Popen([BONFIRE, *arguments]) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def coordinator(data):
    with background("coordinator", "--port", "0", "--data", data) as process:
        wait_until((data / "address").exists, process=process)
        yield Fleet(data)


def new_worker(running, data, address):
    """It has an empty cache."""
    shutil.rmtree(data, ignore_errors=True)
    return background("worker", "--coordinator", address, "--token", running.token, "--data", data, "--slots", "4")


LARGE = """
import os, pathlib, sys, time, bonfire
print("works in", os.environ["RANK"], os.getcwd())
if bonfire.resume:
    assert len(bonfire.resume.read_bytes()) == int(sys.argv[1])
    print("executor", pathlib.Path(f"/proc/{os.getppid()}/io").read_text().splitlines()[1])
    sys.exit()
if os.environ["RANK"] == "0":
    pathlib.Path("weights").write_bytes(os.urandom(int(sys.argv[1])))
    bonfire.save("weights", epoch=1)
time.sleep(600)
"""


@pytest.mark.slow
@pytest.mark.parametrize("size", [2_000_000, 20_000_000])
def test_a_machine_downloads_and_unpacks_once_and_has_the_same_paths(tmp_path, size):
    (tmp_path / "project").mkdir()
    with coordinator(tmp_path / "fleet") as running:
        address = running.url.removeprefix("http://")
        with new_worker(running, tmp_path / "worker", address):
            command = ["python3", "train.py", str(size)]
            sweep = submit(running, tmp_path / "project", LARGE, command=command, resources={"workers": 4})
            wait_for(running, sweep, "running")
            wait_until(lambda: running.run("trial", "logs", f"{sweep}/0").count("works in") == 4)
            pause_after_checkpoint(running, sweep)
        with counting_proxy(address) as (proxy, received), new_worker(running, tmp_path / "worker", proxy) as worker:
            running.run("sweep", "resume", sweep)
            log = wait_for(running, sweep, "completed")
            log += "executor " + Path(f"/proc/{worker.pid}/io").read_text().splitlines()[1]
    assert size < sum(received) < size + 500_000
    modules = sum(file.stat().st_size for file in (tmp_path / "worker/workers/0/python").rglob("*.py"))
    written = [int(count) for count in re.findall(r"executor wchar: (\d+)", log)]
    assert len(written) == 5 and size < sum(written) - modules < size + 500_000
    folders = re.findall(r"works in (\d) (\S+)", log)
    assert (len(folders), len(set(folders)), len({path for _, path in folders})) == (8, 4, 4)


# A build backend that needs no network. Like setuptools for a flat layout, it installs a finder.
BACKEND = """
import os, zipfile
def build_editable(folder, config_settings=None, metadata_directory=None):
    finder = f'''import sys, importlib.util as u
class Finder:
    def find_spec(name, path=None, target=None):
        return u.spec_from_file_location(name, {os.path.abspath("lib/flat.py")!r}) if name == "flat" else None
sys.meta_path.append(Finder)'''
    with zipfile.ZipFile(f"{folder}/own-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("own.pth", os.path.abspath("src") + "\\nimport own_finder\\n")
        wheel.writestr("own_finder.py", finder)
        wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: own\\nVersion: 1\\n")
        wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("own-1.dist-info/RECORD", "")
    return "own-1-py3-none-any.whl"
"""
PROJECT = """
[project]
name = "own"
version = "1"
requires-python = ">=3.9"
[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]
"""


@pytest.mark.slow
def test_trials_have_the_packages_of_uv_and_their_own_copy_of_editable_ones(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    needs.program("uv")
    for name, value in {"UV_OFFLINE": "1", "UV_CACHE_DIR": str(tmp_path / "cache")}.items():
        monkeypatch.setenv(name, value)
    project = tmp_path / "project"
    files = {"pyproject.toml": PROJECT, "backend.py": BACKEND, "src/own/__init__.py": "", "lib/flat.py": ""}
    files["train.py"] = "import os, own, flat\nfor path in own.__file__, flat.__file__, 'link':\n"
    files["train.py"] += "    print('at', os.path.relpath(os.path.realpath(path)))"
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    setup = 'uv sync && python3 -c "import own" && ln -s "$PWD/lib" link'
    write_spec(project, setup=setup, command=["sh", "-c", "python3 train.py && PYTHONPATH=. uv run train.py"])
    bonfire = commands_in(project)
    bonfire("run", "tune.yaml", "--quiet")
    log = bonfire("trial", "logs", "last")
    assert re.findall(r"\bat (\S+)$", log, re.M) == ["src/own/__init__.py", "lib/flat.py", "lib"] * 2, log
    assert "installed: own==1" in log


@pytest.mark.parametrize(
    ("gpus", "arguments", "added", "seen"),
    [
        ("", "--num_processes 2 -m train", ["--num_processes=2", "--cpu"], " 1"),
        ("a,b", "--multi_gpu train.py", ["--num_processes=2"], "b 0"),
        ("a,b,c,d", "--config_file fsdp.yaml train.py", ["--num_processes=4"], "c,d 0"),
    ],
)
def test_accelerate_gets_the_options_and_gpus_of_its_worker(running, tmp_path, gpus, arguments, added, seen):
    """tests/soak/programs has the real launcher."""
    launcher = (
        "import os, sys; print(*sys.argv[1:]); print(os.environ['CUDA_VISIBLE_DEVICES'], os.environ['LOCAL_RANK'])"
    )
    (tmp_path / "accelerate").write_text(launcher)
    variables = {"WORLD_SIZE": "2", "LOCAL_RANK": "1", "LOCAL_WORLD_SIZE": "2", "MASTER_ADDR": "first"}
    variables |= {"PET_NNODES": "2", "PET_NODE_RANK": "1", "PET_MASTER_PORT": "7", "CUDA_VISIBLE_DEVICES": gpus}
    variables["PYTHONPATH"] = str(
        wait_until(lambda: list(running.data.glob("workers/*/python/bonfire_acc*")))[0].parent
    )
    *options, script = arguments.split()
    command = [sys.executable, "accelerate", "launch", *options, script, "--lr", "1"]
    lines = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True).splitlines()
    ours = ["--main_process_port=7", added[0], "--num_machines=2", "--machine_rank=1", "--main_process_ip=first"]
    assert lines == [" ".join(["launch", *options, *ours, *added[1:], script, "--lr", "1"]), seen]
