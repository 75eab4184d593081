"""Cases of `bonfire.tune` that start many processes, and so take too long for each run of the tests."""

import contextlib
import importlib
import json
import os
import subprocess
import time
from pathlib import Path

import numpy

from support import python_module
from support.fleet import fleet
from support.lab import open_lab
from support.paths import BONFIRE
from support.python_module import GRID, command, script, values

bonfire = python_module.bonfire


def test_a_trial_gets_its_gpu_and_what_setup_installs(bonfire, tmp_path, capsys):
    device = "cpu"

    def objective(x):
        import installed

        Path("gpu.txt").write_text(f"{os.environ['CUDA_VISIBLE_DEVICES']} {device}")
        return installed.VALUE + x

    setup = """echo 'VALUE = 40' > "$(python3 -c 'import site; print(site.getsitepackages()[0])')/installed.py" """
    with open_lab(tmp_path) as lab:
        lab.start("a", 1)
        options = {"coordinator": lab.url, "token_file": lab.data / "token", **GRID}
        sweep = bonfire.tune(objective, {"x": [1, 2]}, gpu=1, spec={"setup": setup}, **options)
        assert values(sweep) == [41, 42] and (sweep.files() / "gpu.txt").read_text().startswith("GPU-")
    assert 'the variable device has the device "cpu"' in capsys.readouterr().err


def test_spawned_processes_and_texts_find_what_the_script_defines(bonfire):
    text = """
import bonfire, multiprocessing, os
class Job:
    def run(self): return 3
def work(job): return job.run()
def small(): return 10
def objective(kind):
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.apply(work, [Job()]) + globals()[kind]()
if __name__ == "__main__":
    sweep = bonfire.tune(objective, {"kind": ["small"]}, goal="minimize", sampler="grid")
    print(sweep.best["value"], objective("small"))
"""
    assert script(text) == "13.0 13"


def test_the_end_of_python_pauses_only_a_sweep_on_this_machine(bonfire, tmp_path):
    text = f"""
import bonfire, os, time
def objective(x):
    while not os.path.exists({str(tmp_path / "gate")!r}):
        time.sleep(0.02)
    return x
print(bonfire.tune(objective, dict(x=[1]), wait=False, **{GRID}).name)
"""
    assert bonfire.load(script(text)).state == "paused"
    with fleet(tmp_path / "data", "--workers", "1") as running:
        variables = {"BONFIRE_COORDINATOR": running.url, "BONFIRE_TOKEN": running.token}
        name = script(text, **variables)
        running.run("sweep", "edit", name, "--set", "resources.priority=5")
        assert script(text, **variables) == name
        sweep = bonfire.load(name, coordinator=running.url, token_file=running.data / "token")
        assert sweep.state == "running"
        (tmp_path / "gate").touch()
        assert values(sweep.wait()) == [1]
        assert json.loads(running.run("trial", "show", name + "/0", "-o", "json"))["spec"]["resources"]["priority"] == 5


def test_trials_in_this_process_stop_early(bonfire):
    ended = []

    def objective(x):
        try:
            for epoch in range(1, bonfire.epochs() + 1):
                Path("epoch").write_text(str(epoch))
                bonfire.log(epoch=epoch, value=x + abs(epoch - 3))
                bonfire.save("epoch")
        finally:
            ended.append(epoch)

    scheduler = {"kind": "asha", "eta": 2}
    sweep = bonfire.tune(objective, {"x": [1, 2, 3, 4]}, epochs=4, scheduler=scheduler, in_process=True, **GRID)
    assert (min(ended), max(ended), sweep.best["value"]) == (1, 4, 1)
    assert sweep.checkpoint().read_text() == "3"


def test_the_process_that_waits_for_the_next_trial_may_be_killed(bonfire):
    def objective(x):
        import signal
        import time

        def below(pid):
            lists = Path(f"/proc/{pid}/task").glob("*/children")
            return [one for file in lists for child in file.read_text().split() for one in [child, *below(child)]]

        spares = []
        while len(spares) < 2:
            time.sleep(0.01)
            with contextlib.suppress(OSError):
                names = {pid: Path(f"/proc/{pid}/comm").read_text() for pid in below(os.getppid())}
                spares = [pid for pid, name in names.items() if name == "bonfire-spare\n"]
        assert Path("/proc/self/comm").read_text().startswith("python")
        os.kill(int(spares[-1]), signal.SIGKILL)
        return x

    sweep = bonfire.tune(objective, {"x": [1, 2, 3, 4]}, parallel=1, **GRID)
    assert values(sweep) == [1, 2, 3, 4] and {trial["attempts"] for trial in sweep.trials} == {1}


def test_load_prefers_the_sweeps_of_its_caller(bonfire, tmp_path, capsys):
    with fleet(tmp_path / "data", "--workers", "1") as running:

        def as_user(name):
            create = [BONFIRE, "token", "create", name, "--role", "submitter", "--data", running.data]
            (tmp_path / name).write_bytes(subprocess.check_output(create))
            return {"coordinator": running.url, "token_file": tmp_path / name}

        ann, bob, carl = map(as_user, ["ann", "bob", "carl"])
        older, newer = (bonfire.tune(lambda x: x, {"x": [1]}, name="objective", **who, **GRID) for who in (bob, ann))
        assert [bonfire.load("objective", **who).name for who in (bob, ann)] == [older.name, newer.name]
        assert f"{older.name} is a sweep of bob" in capsys.readouterr().err
        assert bonfire.load("objective", **carl).name == newer.name
        assert f"{newer.name} is a sweep of ann" in capsys.readouterr().err


def test_variables_stay_only_for_sweeps_that_may_continue(bonfire, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(importlib.import_module("bonfire._packing._function"), "_LOCAL_BYTES_MIN", 0)
    gate, folder = tmp_path / "gate", Path("bonfire-data/variables")

    def start(scale):
        def objective(x):
            while not gate.exists():
                time.sleep(0.02)
            return scale * x

        return bonfire.tune(objective, {"x": [1]}, wait=False, **GRID)

    first = start(1)
    first.pause()
    [kept] = folder.iterdir()
    second = start(2)
    second.pause()
    assert len(os.listdir(folder)) == 1 and not kept.exists()
    assert f"variables of {first.name} are deleted" in capsys.readouterr().err
    command("sweep", "cancel", second.name)
    gate.touch()
    again = start(1).wait()
    assert (again.name, values(again)) == (first.name, [1]) and not folder.exists()


def test_logged_values_of_stopped_and_continued_trials(bonfire):
    def objective(x):
        done = int(bonfire.resume.read_text()) if bonfire.resume else 0
        for epoch in range(done + 1, 5):
            Path("epoch").write_text(str(epoch))
            bonfire.log(epoch=epoch, value=x * epoch)
            bonfire.save("epoch")
            time.sleep(0.2)
        return x + extra

    options = {"epochs": 4, "scheduler": {"kind": "asha", "eta": 2, "pause": True}, **GRID}
    extra = 0
    sweep = bonfire.tune(objective, {"x": [1, 2, 3, 4]}, **options)
    assert max(trial["attempts"] for trial in sweep.trials) > 1
    assert (sweep.best["value"], sweep.checkpoint().read_text()) == (1, "1")
    extra = 100
    assert bonfire.tune(objective, {"x": [1, 2, 3, 4]}, **options).best["value"] == 101


def test_a_new_sweep_says_what_has_changed(bonfire, capsys):
    def reason(scale=1, trials=2, **options):
        bonfire.tune(lambda x: x * scale, {"x": bonfire.Range(0.0, 1.0)}, goal="minimize", trials=trials, **options)
        return capsys.readouterr().err.partition("is a new sweep, because ")[2].partition("\n")[0]

    assert reason() == ""
    assert reason(scale=2).endswith(": the variable scale")
    assert reason(spec={"train.seed": 1}).endswith(": the setting train.seed")
    assert "search.limit.trials is 2 and not 1" in reason(trials=1)


def test_trials_in_this_process_equal_those_on_workers(bonfire):
    def objective(x):
        for epoch in range(bonfire.epochs()):
            loss = x + abs(epoch - 1) + numpy.random.rand() / 10
            Path("model/inner").mkdir(parents=True, exist_ok=True)
            Path("model/inner/loss").write_text(repr(loss))
            bonfire.save("model", epoch=epoch)
            bonfire.log(size=-x)
            yield loss

    options = {"epochs": 3, "require": "metrics.size < -1", **GRID}
    there, here = (bonfire.tune(objective, {"x": [1, 2]}, in_process=way, **options) for way in (False, True))
    assert values(here) == values(there) and here.best["parameters"] == there.best["parameters"] == {"x": 2}
    for sweep in (here, there):
        assert float((sweep.checkpoint() / "inner/loss").read_text()) == sweep.best["value"]
    assert bonfire.params == {} and bonfire.epochs(default=7) == 7
