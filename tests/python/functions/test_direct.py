"""Where a trial of `bonfire.tune` needs more than a call of its function. tests/python/functions compares the two."""

import argparse
import importlib
import logging
import os
import random
import sys
import time
import types
import warnings
from pathlib import Path

import numpy
import pytest

from support import python_module
from support.python_module import GRID, values

bonfire = python_module.bonfire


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


def identity(function, tmp_path, **content):
    folder = tmp_path / str(random.random())
    return (
        importlib.import_module("bonfire._packing._function")
        .pack(folder, function, {}, ["value"], [], content, print)
        .parts
    )


def warnings_of(function, tmp_path, files=(), **content):
    told, folder = [], tmp_path / str(random.random())
    importlib.import_module("bonfire._packing._function").pack(
        folder, function, {}, ["value"], files, content, told.append
    )
    return "\n".join(told)


def refusal_of(function, tmp_path):
    with pytest.raises((TypeError, ImportError)) as error:
        warnings_of(function, tmp_path)
    return str(error.value)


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
    before, module = identity(module.f, tmp_path), own("levels", text)
    module.CFG["size"] = 8
    assert [part for part, digest in identity(module.f, tmp_path).items() if before[part] != digest] == [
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
    assert "lazy.pool was changed" in refusal_of(module.f, tmp_path)
    module.pool = None
    assert "do not get overrides.json" in warnings_of(module.f, tmp_path)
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


def test_frozen_seeds_probed_files_and_options_are_named(bonfire, tmp_path, monkeypatch):
    Path("parts").mkdir()
    Path("parts/0.csv").touch()
    Path("main.py").write_text("from bonfire import log, seed\nDATA = bonfire.data\n")
    monkeypatch.setattr(sys.modules["__main__"], "__file__", os.path.abspath("main.py"), raising=False)
    seed, args = 17, argparse.Namespace(trials=4)
    told = refusal_of(lambda: seed, tmp_path)
    assert "write bonfire.seed inside" in told and "DATA" not in told
    assert "do not get parts;" in warnings_of(lambda i: os.path.exists(f"parts/{i}.csv"), tmp_path)
    assert "the variable args.trials" in identity(lambda: args, tmp_path)
    seen = []
    for value in "12":
        monkeypatch.setenv("DATASET", value)
        seen.append(identity(lambda: os.getenv("DATASET"), tmp_path, env=["DATASET"]))
    assert [part for part in seen[0] if seen[0][part] != seen[1][part]] == ["the environment variable DATASET"]


def test_a_variable_that_the_function_reads_reaches_its_trials(bonfire, monkeypatch):
    def objective(x):
        return x * int(os.environ.get("SCALE", "1"))

    for scale in (3, 4):
        monkeypatch.setenv("SCALE", str(scale))
        assert values(bonfire.tune(objective, {"x": [1]}, **GRID)) == [scale]

    def by_names(x):
        return x * sum(len(os.getenv(name, "")) for name in ("SCALE", "HF_TOKEN"))

    monkeypatch.setenv("HF_TOKEN", "hf_4Ktq81Lm")
    assert values(bonfire.tune(by_names, {"x": [1]}, **GRID)) == [by_names(1)]


def test_results_that_stay_in_the_trial_are_named(bonfire, tmp_path):
    script = {"__name__": "__main__", "results": [], "table": numpy.ones(2)}
    exec(
        "def collects(x):\n global best\n best = x\n results.append(x)\ndef reads(x):\n return results, table.sum()",
        script,
    )
    told = warnings_of(script["collects"], tmp_path)
    assert "own copy of best" in told and "own copy of results" in told
    assert warnings_of(script["reads"], tmp_path) == ""


@pytest.mark.parametrize(
    ("body", "first_imports", "returns_value"),
    [
        ("import a; import b.c.d as e; yield", [("a", None), ("b.c.d", None)], False),
        ("from a import b; import c; yield lambda: (b, x); return", [("a", ("b",)), ("c", None)], False),
        ("import a; a.x = x; import b; yield; return None", [("a", None)], False),
        ("print(x); import a; yield; return x", [], True),
        ("from . import a; import b; return True", [], True),
        ("yield; return 0", [], True),
        ("yield; return ''", [], True),
    ],
)
def test_first_imports_and_returns_are_found_in_this_version_of_python(bonfire, body, first_imports, returns_value):
    script = {}
    exec(f"def outer(x):\n def objective(): {body}\n return objective", script)
    code = script["outer"](1).__code__
    assert list(importlib.import_module("bonfire._packing._modules").first_imports(code)) == first_imports
    assert importlib.import_module("bonfire._packing._differences").returns_value(code) == returns_value


def test_changes_of_libraries_are_named(bonfire, tmp_path, monkeypatch):
    def objective():
        try:
            return random.gauss(), random.Random().random()
        except UserWarning:
            return None

    of_script = types.FunctionType(objective.__code__, vars(sys.modules["__main__"]))
    monkeypatch.setattr(random, "gauss", of_script)
    monkeypatch.setattr(random.Random, "gauss", of_script)
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        told = refusal_of(objective, tmp_path)
    assert "set random.gauss," in told and "set random.Random.gauss," in told and "warnings into errors" in told


def test_a_checkpoint_of_another_value_is_named(bonfire, capsys):
    def objective(x):
        Path("model").touch()
        bonfire.save("model")
        yield from (2, 1)

    bonfire.tune(objective, {"x": [1]}, **GRID).checkpoint()
    assert "has the value 1, but its best checkpoint has 2;" in capsys.readouterr().err


def test_what_a_function_saves_before_it_returns_has_its_value(bonfire):
    def objective(x):
        for text in ("draft", "model"):
            Path("model.txt").write_text(text)
            bonfire.save("model.txt")
        return x

    sweep = bonfire.tune(objective, {"x": [1]}, **GRID)
    assert "no_weights" not in sweep.best and sweep.checkpoint().read_text() == "model"


def test_views_stay_and_what_outdates_values_is_named(bonfire, own, tmp_path, capsys):
    whole, scale = numpy.zeros(12).reshape(3, 4), tmp_path / "scale"
    view = whole[::-1, 1]
    scale.write_text("2")

    def objective(x):
        whole[0, 1] = x
        for _ in range(bonfire.epochs()):
            bonfire.save(name)
            yield view[2] * int(Path(name).read_text())

    def saves_late(x):
        for _ in range(bonfire.epochs()):
            yield x
            bonfire.save(name)

    name = str(scale)
    module = own("cached", "import functools\nK = 1\n@functools.cache\ndef f(): return K\ndef g(): return f()")
    module.K += module.g()
    assert "trials compute cached.f again" in warnings_of(module.g, tmp_path)
    assert values(bonfire.tune(objective, {"x": [3]}, epochs=2, **GRID)) == [6]
    bonfire.tune(objective, {"x": [3]}, epochs=3, **GRID)
    assert "is a new sweep, because the function does not load bonfire.resume" in capsys.readouterr().err
    scale.write_text("1")
    assert values(bonfire.tune(objective, {"x": [3]}, epochs=3, **GRID)) == [3]
    with pytest.raises(Exception, match="saves after its yield"):
        bonfire.tune(saves_late, {"x": [3]}, epochs=2, **GRID)


def test_the_second_import_destroys_nothing(bonfire, own, tmp_path, monkeypatch):
    monkeypatch.setattr(importlib.import_module("bonfire._packing._layout"), "_COPIED_BYTES_MAX", 0)
    results, runs = tmp_path / "results.csv", tmp_path / "runs"
    texts = {
        "empties": f"open({str(results)!r}, 'w').close()",
        "deletes": f"import shutil; shutil.rmtree({str(runs)!r}, ignore_errors=True)",
        "caches": "open('cache.bin', 'w').close()",
    }
    empties, deletes, caches = (own(name, text) for name, text in texts.items())
    runs.mkdir()
    files = [results, runs / "weights", Path("cache.bin")]
    for file in files:
        file.write_text("work")
    told = warnings_of(lambda: (empties, deletes, caches), tmp_path, ["cache.bin"])
    assert [file.read_text() for file in files] == ["work"] * 3
    assert f"empties overwrites or deletes {results}" in told and f"deletes {runs}" in told and "caches" not in told


def test_the_second_import_does_not_hang(bonfire, own, tmp_path, monkeypatch, capsys):
    again = importlib.import_module("bonfire._packing._import_again")
    monkeypatch.setattr(again, "_SILENT_SECONDS", 0)
    module = own("leaves", f"import os\nif os.getpid() != {os.getpid()}: os._exit(0)\nK = 1\ndef f(): 1")
    assert "a new import of leaves ends with code 0" in refusal_of(module.f, tmp_path)
    monkeypatch.setattr(again, "_SECONDS_MAX", 0.5)
    module = own("waits", f"import os, signal\nif os.getpid() != {os.getpid()}: signal.pause()\nK = 1\ndef f(): 1")
    assert "takes longer than 0.5 s" in refusal_of(module.f, tmp_path)
    assert "still importing waits" in capsys.readouterr().err

    # With in_process=True, there is none.
    identify = importlib.import_module("bonfire._packing._function").identify
    before, module.K = identify(module.f, {}, [], [])[1], 2
    after = identify(module.f, {}, [], [])[1]
    assert [part for part in after if after[part] != before[part]] == ["the variable waits.K"]
    assert capsys.readouterr().err == ""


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


def test_with_several_objectives_the_returned_values_count(bonfire, caplog):
    caplog.set_level(logging.INFO)

    def objective(x):
        logging.getLogger("training").info("has begun")
        bonfire.log(step=1, loss=0, size=0)
        return x, 5

    sweep = bonfire.tune(objective, {"x": [2]}, goal={"loss": "minimize", "size": "minimize"}, sampler="grid")
    assert sweep.trials[0]["values"] == [2, 5] and "has begun" in sweep.log(0)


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
