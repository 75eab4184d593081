"""Where a trial of `bonfire.tune` needs more than a call of its function. tests/functions compares the two."""

import importlib
import os
import random
import sys
import time
from pathlib import Path

import numpy
import pytest

import test_tune
from lab import open_lab
from test_tune import GRID, script, values

bonfire = test_tune.bonfire


@pytest.fixture
def own(bonfire, monkeypatch):
    """Writes and imports a module."""
    monkeypatch.syspath_prepend(os.getcwd())

    def write(name, text):
        Path(f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        monkeypatch.delitem(sys.modules, name, raising=False)
        return importlib.import_module(name)

    return write


def identity(function):
    return importlib.import_module("bonfire._function").identify(function, {}, ["value"], [])[1]


def warnings_of(function, tmp_path, files=(), **content):
    told, folder = [], tmp_path / str(random.random())
    importlib.import_module("bonfire._function").pack(folder, function, {}, ["value"], files, content, told.append)
    return "\n".join(told)


def test_a_stopped_function_cleans_up_and_its_files_are_kept(bonfire):
    files = []

    def objective(x):
        files.append(open("history.txt", "w"))  # noqa: SIM115
        try:
            files[0].write("begun")
            Path("model").touch()
            bonfire.save("model")
            yield 1
            time.sleep(600)
        finally:
            Path("finally.txt").write_text("ran")

    sweep = bonfire.tune(objective, {"x": [1]}, spec={"search.objective.stop_at": 1}, **GRID)
    assert {path.name: path.read_text() for path in sweep.files().iterdir()} == {
        "history.txt": "begun",
        "finally.txt": "ran",
    }


def test_only_what_was_changed_in_a_module_is_sent(bonfire, own, monkeypatch, tmp_path):
    monkeypatch.setenv("LEVEL", "1")
    text = "import os, time\nSTART = time.time()\nCFG = {'level': os.environ['LEVEL'], 'size': 1}\n"
    text += "def f(x): return int(CFG['level']) * CFG['size']"
    module = own("levels", text)
    module.CFG["size"] = 7
    assert values(bonfire.tune(module.f, {"x": [1]}, spec={"env": ["LEVEL=3"]}, **GRID)) == [21]
    before, module = identity(module.f), own("levels", text)
    module.CFG["size"] = 8
    assert [part for part, digest in identity(module.f).items() if before[part] != digest] == [
        "the variable levels.CFG['size']"
    ]


def test_an_edited_module_runs_as_it_was_imported(bonfire, own, capsys):
    module = own("edited", "K = 1\ndef helper(): return 10\ndef f(x): return K + helper()")
    Path("edited.py").write_text("K = 2\ndef f(x): return K + 200")
    assert values(bonfire.tune(module.f, {"x": [1]}, **GRID)) == [module.f(1)]
    assert "edited was edited after its import" in capsys.readouterr().err


def test_what_cannot_be_made_equal_is_named(bonfire, own, tmp_path):
    Path("overrides.json").write_text("{}")
    Path("table.csv").write_text("1")
    module = own("lazy", "import os\npool = None\ndef f(x): return pool, os.path.exists('overrides.json')")
    module.pool = (number for number in range(3))
    told = warnings_of(module.f, tmp_path)
    assert "lazy.pool was changed" in told and "do not get overrides.json" in told
    assert "overrides" not in warnings_of(module.f, tmp_path, ["overrides.json"])
    assert "the module reads cannot be imported" in warnings_of(
        own("reads", "f = open('table.csv').read\ndef g(): 1").g, tmp_path
    )
    device, use_cuda = "cpu", False
    told = warnings_of(lambda: (device, use_cuda), tmp_path, resources={"gpu": 1})
    assert 'device has the device "cpu"' in told and "use_cuda is False" in told
    assert (
        warnings_of(lambda: (device, use_cuda), tmp_path)
        == warnings_of(lambda: "cpu", tmp_path, resources={"gpu": 1})
        == ""
    )


def test_a_large_array_is_stored_once_and_mapped(bonfire, tmp_path):
    table = numpy.ones(32 << 20, dtype="uint8")

    def objective(x):
        table[0] += x
        (stored,) = (line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines() if "arrays" in line)
        return {"value": table[:2].sum(), "file": os.stat(stored).st_ino}

    sweep = bonfire.tune(objective, {"x": [1, 2, 3]}, **GRID)
    assert values(sweep) == [3, 4, 5] and sweep.table()["file"].nunique() == 1
    assert not Path("bonfire-data/variables").exists()
    features = numpy.zeros(600 << 20, dtype="uint8")
    with pytest.raises(TypeError, match=r"the variable features has 600 MiB.*in_process=True"):
        warnings_of(lambda: features, tmp_path)


def test_with_several_objectives_the_returned_values_count(bonfire):
    def objective(x):
        bonfire.log(step=1, loss=0, size=0)
        return x, 5

    sweep = bonfire.tune(objective, {"x": [2]}, goal={"loss": "minimize", "size": "minimize"}, sampler="grid")
    assert sweep.trials[0]["values"] == [2, 5]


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


def test_another_version_of_a_library_is_named(bonfire, tmp_path, monkeypatch, capsys):
    for side, version in (("caller", "2.0+cpu"), ("worker", "1.0")):
        info = tmp_path / side / "site-packages" / f"tree_boosting-{version}.dist-info"
        info.mkdir(parents=True)
        (info / "RECORD").write_text("boosting.py,,\n")
        (info.parent / "boosting.py").touch()
    monkeypatch.syspath_prepend(tmp_path / "caller/site-packages")
    library, spec = importlib.import_module("boosting"), {"env": [f"PYTHONPATH={tmp_path}/worker/site-packages"]}
    bonfire.tune(lambda x: len(library.__name__), {"x": [1]}, spec=spec, **GRID)
    assert "use boosting 1.0, but the caller of tune has 2.0," in capsys.readouterr().err
