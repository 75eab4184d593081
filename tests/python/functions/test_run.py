"""`bonfire.run` starts sweeps from Python."""

import importlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import numpy
import pandas
import pytest

from support.fleet import fleet
from support.paths import BONFIRE, MODULE
from support.waiting import wait_until

SCRIPT = "import bonfire; x = bonfire.params['x']; bonfire.log(loss=(x - 2) ** 2, stage='end')"


def spec(values=(1, 2, 4)):
    search = {
        "objective": {"metric": "loss", "goal": "minimize"},
        "sampler": {"kind": "grid"},
        "parameters": {"x": {"values": values}},
    }
    return {"kind": "sweep", "version": 1, "name": "square", "command": ["python3", "train.py"], "search": search}


@pytest.fixture
def bonfire(tmp_path, monkeypatch):
    """The module, in the folder of a project."""
    (tmp_path / "project").mkdir()
    (tmp_path / "project" / "train.py").write_text(SCRIPT)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("PATH", str(Path(BONFIRE).parent), prepend=os.pathsep)
    monkeypatch.syspath_prepend(MODULE)
    return importlib.import_module("bonfire")


def test_a_dictionary_runs_on_this_machine(bonfire, capsys):
    result = bonfire.run(spec(values=numpy.array([1, 2, 4])), slots=1)
    assert (result.best["parameters"], result.best["value"]) == ({"x": 2}, 0)
    table = pandas.json_normalize(result.trials)
    assert dict(zip(table["parameters.x"], table["value"], strict=True)) == {1: 1, 2: 0, 4: 4}
    assert result.sweep in capsys.readouterr().err
    assert sorted(os.listdir()) == ["bonfire-data", "train.py"]


@pytest.mark.slow
def test_a_changed_dictionary_does_not_repeat_the_setup(bonfire, tmp_path):
    for value in (1, 2):
        result = bonfire.run({**spec(values=[value]), "setup": f"echo ran >> {tmp_path}/setups"})
        assert result.best["parameters"] == {"x": value}
    assert (tmp_path / "setups").read_text() == "ran\n"


def test_a_file_runs_on_a_fleet(bonfire, tmp_path, capsys):
    Path("tune.yaml").write_text(json.dumps(spec()))
    with fleet(tmp_path / "data", "--workers", "1") as running:
        address = running.url.removeprefix("http://")
        result = bonfire.run(Path("tune.yaml"), coordinator=address, token_file=running.data / "token", quiet=True)
        assert result.trials == json.loads(running.run("trial", "list", result.sweep, "-o", "json"))
    assert [trial["state"] for trial in result.trials] == ["completed"] * 3
    assert capsys.readouterr().err == "" and not Path("bonfire-data").exists()


def test_errors_say_why(bonfire):
    with pytest.raises(RuntimeError, match="comand"):
        bonfire.run({**spec(), "comand": ["true"]})
    with pytest.raises(RuntimeError, match=r"cannot read -missing\.yaml"):
        bonfire.run("-missing.yaml")
    with pytest.raises(TypeError, match="a spec cannot contain"):
        bonfire.run(spec(values=[print]))
    Path("train.py").write_text("1 / 0")
    with pytest.raises(RuntimeError, match=r"(?s)square-\w+ is failed.*ZeroDivisionError"):
        bonfire.run(spec())


def test_a_notebook_needs_nothing_on_path(bonfire, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "kernel"], check=True)
    Path("train.py").write_text(f"import sys; assert sys.prefix == {str(tmp_path / 'kernel')!r}\n{SCRIPT}")
    cell = f"import bonfire; print(bonfire.run({spec()!r}).best['parameters'])"

    def run_cell():
        environment = {"PYTHONPATH": str(MODULE), "PATH": str(tmp_path / "empty")}
        command = [tmp_path / "kernel/bin/python", "-c", cell]
        return subprocess.run(command, env=environment, capture_output=True, text=True)

    assert "install the wheel of bonfire-train" in run_cell().stderr
    (tmp_path / "kernel/bin/bonfire").symlink_to(BONFIRE)
    done = run_cell()
    assert done.stdout == "{'x': 2}\n", done.stderr


def test_an_interrupt_saves_and_resume_continues(bonfire, tmp_path):
    started = tmp_path / "started"
    Path("train.py").write_text(f"""
import bonfire, time
if bonfire.resume:
    bonfire.log(epoch=2, loss=7)
else:
    bonfire.should_stop()
    open({str(started)!r}, "w").close()
    while not bonfire.should_stop():
        time.sleep(0.05)
    bonfire.save("train.py", epoch=1)
""")
    command = [sys.executable, "-c", f"import bonfire; bonfire.run({spec(values=[1])!r})"]
    environment = {**os.environ, "PYTHONPATH": str(MODULE)}
    with subprocess.Popen(command, env=environment, start_new_session=True, stderr=subprocess.PIPE, text=True) as cell:
        wait_until(started.exists, process=cell, details=lambda: cell.kill() or cell.stderr.read())
        os.killpg(cell.pid, signal.SIGINT)
        assert cell.stderr.read().endswith("KeyboardInterrupt\n")
    assert bonfire.run(spec(values=[1]), resume=True).best["value"] == 7


def test_trials_get_every_file_of_the_module(bonfire):
    files = {str(path.relative_to(MODULE)): path.read_text() for path in MODULE.glob("bonfire/**/*.py")}
    Path("files.json").write_text(json.dumps(files))
    Path("train.py").write_text("""
import bonfire, json, pathlib
top = pathlib.Path(bonfire.__file__).parents[1]
found = {str(path.relative_to(top)): path.read_text() for path in top.glob("bonfire/**/*.py")}
bonfire.log(loss=found != json.load(open("files.json")))
""")
    assert bonfire.run(spec(values=[1])).best["value"] == 0
