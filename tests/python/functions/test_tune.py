"""`bonfire.tune` runs functions as trials. test_distribution.py has the notebook."""

import importlib
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy
import pytest

from support import needs, python_module
from support.fleet import fleet
from support.paths import BONFIRE, MODULE
from support.python_module import GRID, script, values
from support.waiting import wait_until

bonfire = python_module.bonfire


def test_choices_metrics_and_files_come_back(bonfire):
    weights = numpy.arange(1_000_000)
    Path("offset.txt").write_text("3")

    def objective(shape, rate):
        assert type(rate) is float and os.listdir() == ["offset.txt"]
        Path("model.txt").write_text(repr(shape))
        bonfire.save("model.txt")
        Path("report.txt").write_text("fine")
        return {"value": weights[len(shape or ())] + int(Path("offset.txt").read_text()), "size": 7}

    sweep = bonfire.tune(objective, {"shape": [(8, 8), None], "rate": [1.0]}, files=["offset.txt"], **GRID)
    assert (sweep.best["parameters"], values(sweep)) == ({"shape": None, "rate": 1.0}, [3, 5])
    again = bonfire.load("objective")
    assert again.name == sweep.name and list(again.table()["size"]) == [7, 7]
    assert again.checkpoint().read_text() == "None"
    assert (again.files() / "report.txt").read_text() == "fine"
    assert sorted(os.listdir()) == ["bonfire-data", "offset.txt"]


@pytest.mark.slow
def test_a_stopped_trial_does_not_win_with_a_single_fold(bonfire):
    def cross_validate(x):
        bonfire.log(value=0.1 + x / 10)
        time.sleep(600 * x)
        return 0.5 + x / 10

    sweep = bonfire.tune(cross_validate, {"x": [0, 1]}, wait=False, **GRID)
    wait_until(lambda: [trial["value"] for trial in sweep.trials] == [0.5, 0.2])
    assert sweep.best["parameters"] == {"x": 0}
    sweep.cancel()
    assert (sweep.best["parameters"], sweep.best["value"]) == ({"x": 0}, 0.5)


def test_only_the_same_function_continues(bonfire):
    text = """
import bonfire, dataclasses, helper, numpy, pandas
@dataclasses.dataclass
class Scale:
    factor: int = 1
names, table, scale = set("abcdef"), pandas.DataFrame({"a": numpy.arange(9), "b": "x"}), Scale()
def objective(x):
    return helper.shift(x) * scale.factor + len(names) + len(table)
print(bonfire.tune(objective, {"x": bonfire.Range(0.0, 1.0)}, trials=2, goal="minimize").name)
"""
    Path("helper.py").write_text("def shift(x): return x")
    name = script(text, PYTHONHASHSEED="1")
    assert script("# moved\n" + text.replace("trials=2", "trials=3"), PYTHONHASHSEED="2") == name
    assert len(bonfire.load(name).trials) == 3
    text = text.replace("trials=2", "trials=3")
    changes = [("+ len(names)", "- len(names)"), ("arange(9)", "arange(1, 10)"), ("1.0", "2.0")]
    names = {script(text.replace(*change)) for change in changes}
    Path("helper.py").write_text("def shift(x): return x + 1")
    assert len({name, *names, script(text)}) == 5


def test_a_slot_imports_once_and_a_crash_or_leak_ends_one_trial(bonfire, tmp_path, capsys):
    Path("counted.py").write_text(f"open({str(tmp_path / 'imports')!r}, 'a').write('i')\nseen = []")
    sys.path.insert(0, os.getcwd())

    def objective(x):
        import counted

        counted.seen.append(x)
        if x == 1:
            os.kill(os.getpid(), signal.SIGSEGV)
        while x == 2:
            counted.seen.append(b"x" * (10 << 20))
            time.sleep(0.02)
        return len(counted.seen)

    sweep = bonfire.tune(objective, {"x": [0, 1, 2, 3, 4]}, spec={"resources.memory": "200MiB"}, parallel=1, **GRID)
    reasons = {trial["parameters"]["x"]: trial["reason"] for trial in sweep.trials}
    assert values(sweep) == [1, 1, 1] and "SIGSEGV" in reasons[1] and "memory" in reasons[2]
    assert "2 of 5 trials have failed" in capsys.readouterr().err
    (tmp_path / "imports").unlink()
    bonfire.tune(objective, {"x": range(3, 13)}, spec={"resources.slots": len(os.sched_getaffinity(0))}, **GRID)
    assert (tmp_path / "imports").read_text() == "i"
    wait_until(lambda: not list(Path("bonfire-data").glob("workers/*/spool/preloader-*")), 10)


def test_a_later_import_sees_what_the_function_has_done(bonfire):
    Path("config.py").write_text("x = 0")
    Path("train.py").write_text("from config import x")
    text = "import bonfire\ndef f(x):\n import config\n config.x = x\n import train\n return train.x\n"
    script(f"{text}bonfire.tune(f, dict(x=[1, 2, 3]), **{GRID})")
    assert values(bonfire.load()) == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize(
    "module",
    [
        "from bonfire import params\ndef f(x): return params['x']",
        "file = open(__file__)\ndef f(x): return x * bool(file.read())",
        "from concurrent.futures import ThreadPoolExecutor as P\npool = P(1); pool.submit(int).result()\n"
        "def f(x): return pool.submit(int, x).result(20)",
    ],
)
def test_modules_that_cannot_be_forked_are_imported_by_each_trial(bonfire, module):
    Path("own.py").write_text(module)
    script(f"import bonfire, own; bonfire.tune(own.f, dict(x=[1, 2, 3, 4]), **{GRID})")
    assert values(bonfire.load()) == [1, 2, 3, 4]


def test_errors_name_their_place(bonfire):
    def objective(x):
        return x / 0

    with pytest.raises(bonfire.TrialError, match=r"(?s)in objective\n +return x / 0.*ZeroDivisionError"):
        bonfire.tune(objective, {"x": [1]}, **GRID)
    lock = threading.Lock()
    with pytest.raises(TypeError, match="uses lock: cannot pickle"):
        bonfire.tune(lambda x: lock, {"x": [1]}, **GRID)
    with pytest.raises(TypeError, match="keyword arguments y"):
        bonfire.tune(objective, {"y": [1]}, **GRID)
    with pytest.raises(TypeError, match="Range"):
        bonfire.tune(objective, {"x": (0, 1)}, **GRID)
    with pytest.raises(RuntimeError, match=r"search\.scheduler"):
        bonfire.tune(objective, {"x": [1]}, scheduler="fast", **GRID)
    with pytest.raises(RuntimeError, match="no worker here can run it"):
        bonfire.tune(objective, {"x": [1]}, gpu=64, **GRID)


def test_a_generator_pauses_at_rungs_and_continues(bonfire):
    def objective(x):
        done = int(bonfire.resume.read_text()) if bonfire.resume else 0
        for epoch in range(done + 1, bonfire.epochs() + 1):
            time.sleep(0.1)
            Path("epoch").write_text(str(epoch))
            bonfire.save("epoch")
            bonfire.log(counted=epoch)
            yield x + abs(epoch - 3)

    scheduler = {"kind": "asha", "eta": 2, "pause": True}
    sweep = bonfire.tune(objective, {"x": [1, 2, 3, 4]}, epochs=4, scheduler=scheduler, **GRID)
    assert sweep.best["value"] == 1 and max(trial["attempts"] for trial in sweep.trials) > 1
    counted = sweep.curves().query("key == 'counted'")
    assert len(counted) >= 7 and list(counted["epoch"]) == list(counted["value"])
    assert sweep.checkpoint().read_text() == "3"


def test_objectives_constraints_and_repeats(bonfire):
    goal = {"a": "minimize", "b": "maximize"}
    sweep = bonfire.tune(lambda x: (x, x), {"x": [1, 2, 3]}, goal=goal, sampler="grid", require="x < 3")
    assert sorted((t["values"], t["pareto"]) for t in sweep.trials) == [([1, 1], True), ([2, 2], True)]
    assert repr(sweep).split("\n")[1].split()[:3] == ["trial", "a", "b"]
    sweep = bonfire.tune(lambda x: numpy.random.rand(), {"x": [1, 2]}, confirm={"trials": 2, "seeds": 2}, **GRID)
    repeats = [trial for trial in sweep.trials if trial.get("repeats")]
    expected = [numpy.random.RandomState(trial["seed"] % 2**32).rand() for trial in repeats]
    assert len(set(expected)) == 2 and [trial["value"] for trial in repeats] == pytest.approx(expected)


def test_a_worker_with_another_python_is_named_and_gets_no_trial(bonfire, tmp_path, capsys):
    (tmp_path / "python3").write_text("#!/bin/sh\necho Python 3.4.1")
    (tmp_path / "python3").chmod(0o755)
    with fleet(tmp_path / "data", "--workers", "1") as running:
        options = {"coordinator": running.url, "token_file": running.data / "token", **GRID}
        command = [BONFIRE, "worker", "--coordinator", running.url, "--name", "old", "--data", tmp_path / "old"]
        with subprocess.Popen(command, env={"PATH": str(tmp_path), "BONFIRE_TOKEN": running.token}) as worker:
            try:
                wait_until(lambda: "old" in running.run("fleet", "list"), process=worker)
                sweep = bonfire.tune(lambda x: x, {"x": range(6)}, **options)
            finally:
                worker.terminate()
    assert "old has Python 3.4" in capsys.readouterr().err and values(sweep) == list(range(6))


def test_a_pool_provides_the_workers(bonfire, tmp_path):
    Path("pool.toml").write_text(f"""
[[pools]]
name = "here"
kind = "command"
max = 1
coordinator = "127.0.0.1"
worker = ["{BONFIRE}", "worker"]
start = 'cd {tmp_path}; $BONFIRE_WORKER >/dev/null 2>&1 & echo $! > $BONFIRE_JOB'
stop = 'kill $(cat {tmp_path}/$BONFIRE_JOB) || true'
""")
    assert values(bonfire.tune(lambda x: x, {"x": [1, 2]}, pool="pool.toml", **GRID)) == [1, 2]


@pytest.mark.slow
def test_captured_tensors_on_two_workers(bonfire):
    text = """
import bonfire, torch
weights = torch.arange(4.0)
def objective(x):
    torch.distributed.init_process_group("gloo")
    total = x * weights.sum()
    torch.distributed.all_reduce(total)
    return total
print(bonfire.tune(objective, {"x": [1, 2]}, goal="minimize", sampler="grid", workers=2).name)
"""
    Path("packages").mkdir()
    Path("packages/cloudpickle").symlink_to(importlib.import_module("cloudpickle").__path__[0])
    python, path = needs.torch_python(), f"{MODULE}:{Path('packages').absolute()}"
    name = script(text, python, PYTHONPATH=path)
    assert values(bonfire.load(name)) == [12, 24]
    assert script(text, python, PYTHONPATH=path) == name


def test_a_range_of_only_0_and_1_is_pointed_out(bonfire, capsys):
    space = {"dropout": bonfire.Range(0, 1), "share": bonfire.Range(0.0, 1.0)}
    bonfire.tune(lambda dropout, share: share, space, trials=1, goal="minimize", quiet=True)
    warnings = capsys.readouterr().err
    assert "dropout is only 0 or 1" in warnings and "share is" not in warnings


def test_what_trials_would_not_see_is_pointed_out(bonfire, capsys, monkeypatch):
    Path("knobs.py").write_text("import os\nK = 1\nSAME = 2\nA, B = os.getenv('SCALE_A'), os.getenv('SCALE_B')\n")
    monkeypatch.syspath_prepend(".")
    monkeypatch.setenv("SCALE_A", "3")
    monkeypatch.setenv("SCALE_B", "4")
    knobs = importlib.import_module("knobs")
    knobs.K = 5

    def returns(x):
        yield knobs.K
        return x + 1

    def only_yields(x):
        if x < 0:
            return
        yield x

    sweep = bonfire.tune(returns, {"x": [1]}, spec={"env": ["SCALE_B"]}, quiet=True, **GRID)
    [warning] = [line for line in capsys.readouterr().err.splitlines() if line.startswith("warning")]
    assert "what it returns does not count" in warning and values(sweep) == [5]
    with pytest.raises(LookupError, match=r"checkpoint\(\) gives"):
        sweep.files()
    bonfire.tune(only_yields, {"x": [1]}, quiet=True, **GRID)
    assert "warning" not in capsys.readouterr().err
