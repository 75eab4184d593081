"""Cases of `bonfire.tune` that start many processes, and so take too long for each run of the tests."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import test_tune
from fleet import BONFIRE, fleet
from lab import open_lab
from test_tune import GRID, script, values

bonfire = test_tune.bonfire


def test_a_trial_gets_its_gpu_and_what_setup_installs(bonfire, tmp_path, capsys):
    device = "cpu"

    def objective(x):
        import installed

        Path("gpu.txt").write_text(f"{os.environ['CUDA_VISIBLE_DEVICES']} {device}")
        return installed.VALUE + x

    setup = """echo 'VALUE = 40' > "$(python3 -c 'import site; print(site.getsitepackages()[0])')/installed.py" """
    with open_lab(tmp_path) as lab:
        lab.start("a", 1)
        options = {"coordinator": lab.fleet.url, "token_file": lab.fleet.data / "token", **GRID}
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
