"""Workers with hundreds of slots and several GPUs, and trials with several processes."""

import re
import sys
from pathlib import Path

import pytest

from support import needs
from support.lab import open_lab
from support.waiting import wait_until

pytestmark = pytest.mark.slow

# Four processes share 200 MB, and one of them appears on the second GPU.
FORKS = """
import os, sys, time
shared = b"1" * 200_000_000
if os.fork() + os.fork() == 0:
    with open(os.environ["STAND_IN_FAULTS"] + "/GPU-1a.used", "w") as file:
        file.write(str(os.getpid()))
while not os.path.exists(sys.argv[1]):
    time.sleep(0.1)
"""
# It records what CUDA would find in the variable: at its start, and after each value that it sets.
SETS_GPUS = """
import ctypes, os, sys
getenv = ctypes.CDLL(None).getenv
getenv.restype = ctypes.c_char_p
seen = [getenv(b"CUDA_VISIBLE_DEVICES")]
for value in ["0", "1,0", "7", "0,1,2,3", "-1"]:
    os.environ["CUDA_VISIBLE_DEVICES"] = value
    assert os.environ["CUDA_VISIBLE_DEVICES"] == value
    seen.append(getenv(b"CUDA_VISIBLE_DEVICES"))
open(sys.argv[1], "wb").write(b" ".join(seen))
"""
# No variable tells these ranks what they are. The second one chooses its threads itself.
RANKS = """
import os, sys, torch
rank = int(os.fork() == 0)
if rank == 1:
    torch.set_num_threads(77)
torch.distributed.init_process_group("gloo", f"file://{sys.argv[1]}.meeting", rank=rank, world_size=2)
with open(f"{sys.argv[1]}.{rank}", "w") as file:
    print(torch.get_num_threads(), os.environ["OMP_NUM_THREADS"], file=file)
torch.distributed.barrier()
os._exit(os.wait()[1] if rank == 0 else 0)
"""


@pytest.fixture
def lab(tmp_path):
    with open_lab(tmp_path) as opened:
        yield opened


def footprint(process):
    """Its children and its open files."""
    folder = Path(f"/proc/{process.pid}")
    threads = [task for task in folder.glob("task/*") if read(task / "comm") == "spawner\n"]
    return sum(len(read(task / "children").split()) for task in threads), len(list((folder / "fd").iterdir()))


def read(path):
    try:
        return path.read_text()
    except OSError:
        return ""


def test_idle_slots_cost_nothing_and_busy_ones_exceed_the_limit_of_open_files(lab):
    settings = {"HF_HUB_OFFLINE": "1", "SITE": "a"}
    lab.start("m", 0, slots=256, before="ulimit -S -n 100", BONFIRE_PASS_ENV="SITE", HF_HOME="./hf", **settings)
    worker = lab.processes["m"]
    wait_until(lambda: footprint(worker)[0] >= 4)
    assert footprint(worker)[0] == 4 and footprint(worker)[1] < 60
    together = "ulimit -n >> $1.limits; until [ $(wc -l < $1.limits) = 30 ]; do sleep 0.5; done"
    search = {"sampler": {"kind": "grid"}, "parameters": {"n": {"values": list(range(30))}}}
    lab.submit("many", together, {}, search=search)
    assert len(lab.complete("many")) == 30
    assert set((lab.folder / "many.limits").read_text().split()) == {"100"}
    lab.submit("one", resources={})
    lab.complete("one")
    assert {**settings, "HF_HOME": str(Path.cwd() / "hf")}.items() <= lab.variables("one").items()
    wait_until(lambda: footprint(worker)[0] == 4)


def test_the_library_is_loaded_once_and_lets_go_of_damaged_gpus(lab):
    calls = lab.fault("m", "calls")
    calls.touch()
    reasons = {"GPU-0a.failed": "has failed", "GPU-1a.pending": "is pending", "GPU-2a.ecc": "uncorrected ECC"}
    for name in [*reasons, "GPU-3a.unified"]:
        lab.fault("m", name).touch()
    lab.start("m", 4)
    holds = lab.wait_for("m", {f"cuda:{number}": "unhealthy" for number in range(3)})
    assert all(reason in holds[f"cuda:{number}"][1] for number, reason in enumerate(reasons.values()))
    # A reset needs a moment without a session.
    wait_until(lambda: (text := calls.read_text()).count("(") == text.count(")"))
    lab.submit("unified", resources={"gpu": 1, "gpu_memory": "1GB"})
    assert lab.complete("unified") == ["m GPU-3a"]
    for name in reasons:
        lab.fault("m", name).unlink()
    lab.wait_for("m", {})
    sessions = calls.read_text().count("(")
    lab.submit("all", resources={"gpu": 4})
    lab.complete("all")
    # The list of processes may have been on its way.
    assert calls.read_text().count("L") == 1 and calls.read_text().count("(") <= sessions + 1

    lab.submit("update", "[ -e $1.once ] || { touch $1.once $STAND_IN_FAULTS/driver.mismatch; exit 1; }")
    holds = lab.wait_for("m", {f"cuda:{number}": "unhealthy" for number in range(4)})
    assert "version mismatch" in holds["cuda:3"][1]
    lab.fault("m", "driver.mismatch").unlink()
    assert len(lab.complete("update")) == 2


def test_shared_pages_count_once_and_a_program_on_another_gpu_is_ended(lab):
    (lab.folder / "forks.py").write_text(FORKS)
    lab.start("m", 2, "--gpus=0")
    lab.submit("forks", f"echo $$ > $STAND_IN_FAULTS/GPU-0a.used; {sys.executable} $1.py $1.end")
    wait_until(lambda: lab.sweep("forks")["trials"])
    ended = wait_until(lambda: re.search("the trial has.*", str(lab.json("trial", "show", "forks/0"))))
    stray = lab.fault("m", "GPU-1a.used").read_text()
    assert f"has cuda:0, but its process {stray} uses cuda:1 of m" in ended[0]
    assert not Path(f"/proc/{stray}/fd/0").exists()
    points = lab.json("trial", "metrics", "forks/0", "--key", "system.memory_bytes")
    assert 200e6 < points[-1]["value"] < 300e6


def test_a_script_that_chooses_gpus_by_number_stays_on_those_of_its_trial(lab):
    (lab.folder / "sets.py").write_text(SETS_GPUS)
    lab.start("m", 4, "--gpus=2,3")
    lab.submit("sets", f"CUDA_VISIBLE_DEVICES=1 {sys.executable} $1.py $1.seen", resources={"gpu": 2})
    assert lab.complete("sets") == ["m GPU-2a,GPU-3a"]
    seen = re.sub(r"GPU-|a-of-[^, ]*", "", (lab.folder / "sets.seen").read_text())
    assert seen.split() == ["3", "2", "3,2", "2", "2,3", "-1"]


def test_ranks_divide_the_threads_unless_the_spec_or_the_script_sets_them(lab):
    (lab.folder / "ranks.py").write_text(RANKS)
    lab.start("m", 1, GLOO_SOCKET_IFNAME="lo")
    show = f"{sys.executable} -c 'import os; os.system(\"echo $OMP_NUM_THREADS $RAYON_NUM_THREADS\")'"
    lab.submit("launched", f"WORLD_SIZE=2 {show} > $1.0")
    lab.complete("launched")
    total = int(lab.variables("launched")["OMP_NUM_THREADS"])
    half = max(total // 2, 1)
    lab.submit("chosen", f"WORLD_SIZE=2 {show} > $1.0", env={"OMP_NUM_THREADS": str(total)})
    lab.submit("ranks", f"env -u LD_LIBRARY_PATH {needs.torch_python()} $1.py $1")
    lab.complete("chosen")
    lab.complete("ranks")
    found = [(lab.folder / name).read_text() for name in ["launched.0", "chosen.0", "ranks.0", "ranks.1"]]
    assert found == [f"{first} {half}\n" for first in [half, total, half, 77]]
