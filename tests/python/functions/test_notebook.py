"""What a notebook does around a sweep: starting, steering, continuing, drawing and predicting."""

import copy
import dataclasses
import importlib
import json
import os
import pickle
import sys
import threading
import zipfile
from pathlib import Path
from xml.etree import ElementTree

import numpy
import pandas
import pytest

from support import python_module
from support.fleet import fleet
from support.paths import ROOT
from support.python_module import GRID, command, script, values
from support.waiting import wait_until

pytestmark = pytest.mark.slow

SVG = "{http://www.w3.org/2000/svg}"
bonfire = python_module.bonfire


def held_at(gate):
    """A function whose trials after the first wait for a file."""

    def objective(x):
        import time

        while x and not os.path.exists(gate):
            time.sleep(0.02)
        return x

    return objective


def test_a_table_trains_and_predicts_like_the_command(bonfire):
    random = numpy.random.default_rng(0)
    frame = pandas.DataFrame({"size": random.normal(size=200), "code": random.choice(["007", "7"], 200)})
    frame["kind"] = numpy.where((frame["size"] > 0) & (frame["code"] == "007"), "rare", "usual")
    frame.index = frame.index[::-1] * 3
    spec = {"kind": "sweep", "version": 1, "name": "kinds", "task": "classification", "model": {"kind": "linear"}}
    spec |= {"train": {"epochs": 2}, "data": {"dataset": frame, "label": "kind"}}
    sweep = bonfire.run(spec, quiet=True)
    assert spec["data"]["dataset"] is frame and os.listdir() == ["bonfire-data"]
    assert [column["name"] for column in command("dataset", "show", "kinds-frame")["columns"]] == list(frame)
    assert bonfire.run(spec, resume=True).name == sweep.name
    rows = frame.drop(columns="kind").iloc[::7]
    rows.to_parquet("rows.parquet", index=False)
    expected = pandas.DataFrame(command("predict", sweep.name, "rows.parquet")["predictions"], index=rows.index)
    pandas.testing.assert_frame_equal(sweep.predict(rows), expected, check_dtype=False, check_like=True)
    with pytest.raises(RuntimeError, match="size"):
        sweep.predict(rows[["code"]])

    # It is still the tuple that `run` has always returned.
    name, best, trials = sweep
    result = bonfire.Result(name, best, trials)
    assert (sweep.sweep, sweep[1], sweep[-1:], len(sweep)) == (sweep.name, sweep.best, (sweep.trials,), 3)
    assert sweep == result == pickle.loads(pickle.dumps(sweep)) and isinstance(sweep, bonfire.Result)
    assert (sweep._asdict(), json.dumps(sweep)) == (result._asdict(), json.dumps(result))
    assert sweep._replace(best=None) == (name, None, trials) and name in repr(sweep)
    assert dataclasses.asdict(dataclasses.make_dataclass("Report", ["sweep"])(sweep)) == {"sweep": result}
    assert isinstance(sweep, bonfire.Sweep) and copy.deepcopy(sweep).state == "completed"

    # That of `tune` and `load` unpacks too, but is still a single object with attributes.
    one, other = bonfire.load(), bonfire.load()
    assert (*one,) == result and one.sweep == name and len({one, other}) == 2
    assert "%s" % one == json.loads(json.dumps(one, default=str)) == str(one)  # noqa: UP031
    assert pandas.DataFrame([one, other]).shape == (2, 1) and numpy.array([one, other]).shape == (2,)
    one.trials = []
    assert pickle.loads(pickle.dumps(one)).trials == vars(one)["trials"] == []


@pytest.mark.parametrize("kind", [int, bool])
def test_predicted_classes_equal_their_labels(bonfire, kind):
    frame = pandas.DataFrame({"x": [-1.0, 1.0] * 50}).assign(y=lambda rows: (rows["x"] > 0).astype(kind))
    spec = {"kind": "sweep", "version": 1, "name": "sign", "task": "classification", "model": {"kind": "trees"}}
    sweep = bonfire.run({**spec, "train.epochs": 2, "data.dataset": frame, "data.valid": frame[:10], "data.label": "y"})
    assert sweep.predict(frame)["prediction"].equals(frame["y"])


def test_waiting_outlasts_a_coordinator_that_ends_before_the_watch_begins(bonfire, tmp_path):
    sweep = bonfire.load(bonfire.tune(lambda x: x, {"x": [0, 1]}, **GRID).name)
    # That moment is too short to hit, so the first watch only ends with the exit code that it would have.
    wrapper = tmp_path / "wrapper"
    wrapper.write_text(f"""#!/bin/sh
case "$*" in *"sweep watch"*) mkdir "{tmp_path}/refused" 2>/dev/null && exit 4 ;; esac
exec "{sweep._connection.command[0]}" "$@"
""")
    wrapper.chmod(0o755)
    sweep._connection.command[0] = str(wrapper)
    assert values(sweep.wait()) == [0, 1]
    assert (tmp_path / "refused").exists()


def test_a_sweep_runs_in_the_background_and_continues_with_other_steering(bonfire, tmp_path, capsys):
    objective, space = held_at(str(tmp_path / "gate")), {"x": [0, 1, 2]}
    started = []
    # The sweep outlives the thread that starts it.
    thread = threading.Thread(
        target=lambda: started.append(bonfire.tune(objective, space, parallel=1, wait=False, **GRID))
    )
    thread.start()
    thread.join()
    [sweep] = started
    wait_until(lambda: "running" in [trial["state"] for trial in sweep.trials if trial["parameters"]["x"]])
    sweep.pause()
    assert sweep.state == sweep.wait().state == "paused" and "running" not in [t["state"] for t in sweep.trials]

    again = bonfire.tune(objective, space, spec={"resources.priority": 3}, wait=False, **GRID)
    printed = capsys.readouterr().err
    assert again.name == sweep.name and "priority from 0 to 3" in printed and "parallel from 1 to none" in printed
    assert sweep.state == "running"
    other = bonfire.tune(objective, {"x": [1]}, wait=False, **GRID)
    assert f"since {sweep.name}: the space of x" in capsys.readouterr().err
    other.cancel()
    assert other.state == "cancelled"
    (tmp_path / "gate").touch()
    assert values(bonfire.load(sweep.name).wait()) == values(again.wait()) == values(sweep.wait()) == [0, 1, 2]


def test_a_sweep_of_the_released_module_continues(bonfire, tmp_path):
    with zipfile.ZipFile(ROOT / "tests/released/module.zip") as archive:
        archive.extractall(tmp_path / "old")
    Path("helper.py").write_text("def shift(x): return x + 1")
    Path("offset.txt").write_text("3")
    text = f"""
import bonfire, helper, numpy, os, signal, time
weights = numpy.arange(3)
def objective(x, kind):
    if x and not os.path.exists({str(tmp_path / "gate")!r}):
        os.kill(int(open({str(tmp_path / "pid")!r}).read()), signal.SIGINT)
        time.sleep(600)
    return helper.shift(weights[x]) + int(open("offset.txt").read())
open({str(tmp_path / "pid")!r}, "w").write(str(os.getpid()))
try:
    bonfire.tune(objective, dict(x=[0, 1, 2], kind=[None]), files=["offset.txt"], parallel=1, **{GRID})
except KeyboardInterrupt:
    pass
"""
    script(text, PYTHONPATH=str(tmp_path / "old"))
    paused = bonfire.load()
    assert paused.state == "paused"
    (tmp_path / "gate").touch()
    with fleet(Path("bonfire-data").absolute()) as running:
        running.run("sweep", "resume", "last")
        running.run("sweep", "watch", "last")
    assert (bonfire.load().name, values(bonfire.load())) == (paused.name, [4, 5, 6])


@pytest.mark.parametrize("in_process", [False, True])
def test_nested_spaces_with_objects_as_choices(bonfire, in_process):
    def objective(shape, optimizer):
        assert ("momentum" in optimizer["more"]) == (optimizer["kind"] is numpy.sqrt)
        size = len(shape or ())
        (shape or []).append(1)
        return optimizer["kind"](optimizer["more"]["min"]) + size - optimizer["more"].get("momentum", 0)

    more = {"min": [4], "momentum": {"values": [9], "when": {"optimizer": {"kind": numpy.sqrt}}}}
    space = {"shape": [[8, 8], None], "optimizer": {"kind": [numpy.square, numpy.sqrt], "more": more}}
    start = {"shape": None, "optimizer": {"kind": numpy.square, "more": {"min": 4}}}
    sweep = bonfire.tune(objective, space, spec={"search.start": [start]}, in_process=in_process, **GRID)
    assert sweep.trials[0]["parameters"] == start and sorted(set(values(sweep))) == [-7, -5, 16, 18]
    assert objective(**sweep.best["parameters"]) == sweep.best["value"] == -7
    assert bonfire.load().best["parameters"]["optimizer"] == {"kind": "sqrt", "more": {"min": 4, "momentum": 9}}
    with pytest.raises(ValueError, match="none of the choices of shape"):
        bonfire.tune(objective, space, spec={"search.start": [{"shape": print}]}, **GRID)


def test_charts_show_the_results(bonfire):
    def objective(strong, weak):
        yield 10 * strong + weak + 1
        yield 10 * strong + weak

    sweep = bonfire.tune(objective, {"strong": range(6), "weak": range(3)}, **GRID)
    dots = list(ElementTree.fromstring(sweep.plot()._repr_svg_()).iter(f"{SVG}circle"))
    heights = [-float(dot.get("cy")) for dot in dots]
    assert numpy.corrcoef(heights, [trial["value"] for trial in sweep.trials])[0, 1] > 0.9999
    bars = list(ElementTree.fromstring(sweep.plot("importance")).iter(f"{SVG}rect"))[1:]
    first, second = (row["importance"] for row in command("sweep", "importance", sweep.name))
    assert float(bars[1].get("width")) / float(bars[0].get("width")) == pytest.approx(second / first, abs=0.001)
    command("sweep", "plot", sweep.name, "--file", "command.svg")
    assert sweep.plot("curves", to="own.svg") == Path("own.svg").read_text() == Path("command.svg").read_text()
    charts = importlib.import_module("bonfire._client._charts")
    for numbers in ([0], [5, 5], [1, 1 + 2e-16], [-1e300, 1e300], [1e-20, 3e-20]):
        ticks = charts._ticks(numbers)
        assert ticks[0] <= min(numbers) <= max(numbers) <= ticks[-1] * (1 + 1e-9) and ticks[0] < ticks[-1]
    with pytest.raises(TypeError, match="built-in model"):
        sweep.predict(pandas.DataFrame())


@pytest.mark.parametrize("in_process", [False, True])
def test_the_checkpoint_has_the_returned_value(bonfire, in_process):
    def objective(x):
        for epoch, loss in enumerate([3, 1, 2], 1):
            Path("loss").write_text(str(loss))
            bonfire.log(epoch=epoch, value=loss)
            bonfire.save("loss")
        return x

    sweep = bonfire.tune(objective, {"x": [1, 2]}, in_process=in_process, **GRID)
    found = {trial["value"]: sweep.checkpoint(trial["number"]).read_text() for trial in sweep.trials}
    assert found == {1: "1", 2: "2"}


def test_trials_in_this_process_raise_and_continue(bonfire, monkeypatch):
    lock, seen = threading.Lock(), []
    monkeypatch.setattr(sys, "failures", [KeyboardInterrupt(), ZeroDivisionError("of x")], raising=False)

    def objective(x):
        seen.append(x)
        with lock:
            if x == 2 and vars(sys)["failures"]:
                raise vars(sys)["failures"].pop(0)
            bonfire.log(value=-9)  # a fold
            return float("nan") if x == 3 else x

    def tune(**options):
        return bonfire.tune(
            objective, {"x": [1, 2, 3, 4]}, spec={"search.start": [{"x": 1}, {"x": 2}]}, **options, **GRID
        )

    with pytest.raises(TypeError, match="in_process=True"):
        tune()
    for error in (KeyboardInterrupt, ZeroDivisionError):
        with pytest.raises(error):
            tune(in_process=True, resume="keep")
        assert bonfire.load().state == "paused"
    sweep = tune(in_process=True, resume="keep")
    reasons = {trial["parameters"]["x"]: trial["reason"] for trial in sweep.trials}
    assert values(sweep) == [1, 4] and "ZeroDivisionError: of x" in reasons[2] and "nan" in reasons[3]
    assert len(command("sweep", "list")) == 1
