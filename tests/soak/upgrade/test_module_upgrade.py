"""What the released Python module has started or pickled works with today's module and binary."""

import os
import pickle
from pathlib import Path

import pytest

from support import python_module
from support.fleet import fleet
from support.paths import RELEASED
from support.python_module import GRID, script, values

bonfire = python_module.bonfire
pytestmark = pytest.mark.released

# The digest and the pickle of this function have the names of a function, a class and an object of the module.
TUNE = """
import bonfire, os, pathlib, time
from bonfire import Dataset, save
span = bonfire.Range(10, 20)
folder = {folder!r}
def objective(x):
    assert Dataset is bonfire.Dataset and type(span) is bonfire.Range
    done = int(bonfire.resume.read_text()) if bonfire.resume else 0
    for epoch in range(done + 1, 4):
        # Files that Python reads would count as data of the sweep, and these two change.
        if (x, epoch) == (1, 2) and os.system("test -e " + folder + "/gate"):
            os.system("kill -INT $(cat " + folder + "/pid)")
            time.sleep(600)
        pathlib.Path("state").write_text(str(epoch))
        save("state")
        yield 10 * x - epoch - done / 2
pathlib.Path(folder, "pid").write_text(str(os.getpid()))
try:
    bonfire.tune(objective, dict(x=[0, 1, 2]), parallel=1, **{options})
except KeyboardInterrupt:
    pass
"""


def as_released(text):
    folder = Path(RELEASED).parent
    return script(text, PYTHONPATH=str(folder / "python"), PATH=f"{folder}:{os.environ['PATH']}")


@pytest.mark.parametrize("continued_by", ["the same script", "the command"])
def test_a_paused_tune_continues_from_its_checkpoint(bonfire, tmp_path, continued_by):
    text = TUNE.format(folder=str(tmp_path), options=GRID)
    as_released(text)
    paused = bonfire.load()
    assert paused.state == "paused"
    (tmp_path / "gate").touch()
    if continued_by == "the same script":
        script(text)
    else:
        with fleet(Path("bonfire-data").absolute()) as running:
            running.run("sweep", "resume", "last")
            running.run("sweep", "watch", "last")
    assert (bonfire.load().name, values(bonfire.load())) == (paused.name, [-3, 6.5, 17])


def test_pickled_results_load(bonfire):
    as_released(f"""
import bonfire, pathlib, pickle
tuned = bonfire.tune(lambda x: x * x, dict(x=[2, 3]), **{GRID})
ran = bonfire.run(dict(kind="sweep", version=1, name="plain", command=["true"]))
pathlib.Path("results").write_bytes(pickle.dumps([tuned, ran, bonfire.Result(*tuned), bonfire.params]))
""")
    # In a new process, only the pickle imports the module.
    assert script("import pickle\nprint(pickle.load(open('results', 'rb'))[0].best['value'])") == "4.0"
    tuned, ran, result, params = pickle.loads(Path("results").read_bytes())
    assert type(tuned) is bonfire.Sweep and sorted(tuned.table()["value"]) == [4, 9]
    assert isinstance(ran, bonfire.Result) and ran.state == "completed"
    assert type(result) is bonfire.Result and result.best == tuned.best
    assert type(params) is type(bonfire.params)
