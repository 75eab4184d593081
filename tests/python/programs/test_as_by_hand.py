"""A trial leaves the files, and imports the code, that a run by hand would."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.own_checkpoints import write_optimizer, write_spec
from support.paths import BONFIRE

SEARCH = {"objective": {"metric": "loss"}}
METRICS = {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    write_optimizer(tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")


def bonfire(*arguments):
    done = subprocess.run([BONFIRE, *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, done.stdout
    return done.stdout


def run(script, **settings):
    Path("train.py").write_text(f"import bonfire, os, time\nfrom torch.optim.optimizer import hooks, step\n{script}")
    write_spec(Path(), **{"command": [sys.executable, "train.py"], "search": SEARCH, "metrics": METRICS, **settings})
    return bonfire("run", "tune.yaml")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["prints first", "saves first", "new optimiser", "bonfire.save"])
def test_the_last_model_of_each_fold_stays(way):
    script = f"""
way = {way!r}
for fold in range(4):
    optimizer = (lambda: 0) if way == "new optimiser" else step
    for epoch in 1, 2, 3:
        for hook in hooks: hook(optimizer)
        name, loss = f"f{{fold}}e{{epoch}}.pt", 3 * fold + epoch
        if way == "prints first": print("epoch", epoch, "loss", loss)
        with open(name, "w") as file: file.write(name)
        if way == "saves first": print("epoch", epoch, "loss", loss)
        if way == "new optimiser": print("loss", loss)
        if way == "bonfire.save": bonfire.log(epoch=epoch, loss=loss); bonfire.save(name)
        time.sleep(0.1)
"""
    said = run(script, checkpoint={"keep": {"last": 1}} | ({} if way == "bonfire.save" else {"files": "f*.pt"}))
    bonfire("trial", "artifact", "get", "last/0", ".", "got")
    kept = {path.read_text() for path in Path("got").glob("*.pt")}
    assert kept >= {f"f{fold}e3.pt" for fold in range(4)} and not any("e2" in name for name in kept)
    assert ("epochs of loss begin again" in said) == (way != "new optimiser")


def test_a_job_keeps_the_matches_of_checkpoint_files():
    script = 'for epoch in range(1, 5): step(); open(f"{epoch}.pt", "w").write(str(epoch)); print("epoch", epoch)'
    Path("train.py").write_text(f"from torch.optim.optimizer import step\n{script}")
    write_spec(Path(), command=[sys.executable, "train.py"], metrics=METRICS, checkpoint={"files": "*.pt"})
    bonfire("run", "tune.yaml")
    bonfire("trial", "artifact", "get", "last/0", ".", "got")
    bonfire("checkpoint", "export", "last/0", "got/last")
    assert sorted(path.read_text() for path in Path("got").iterdir()) == ["1", "2", "3", "4"]


def test_links_come_back_with_their_targets_and_others_are_named():
    script = """
os.mkdir("out")
for epoch in range(1, 7):
    step(); print("epoch", epoch, "loss", 9 - epoch); open(f"out/{epoch}.pt", "w").write(str(epoch)); time.sleep(0.1)
links = {"out/chosen": "2.pt", "out/whole": os.path.abspath("out/1.pt"), "latest": "out", "data": "/usr", "up": "../x"}
for name, target in links.items(): os.symlink(target, name)
"""
    run(script, checkpoint={"files": "out/*.pt", "keep": {"last": 1}})
    said = bonfire("trial", "artifact", "get", "last/0", ".", "../got")
    links = {path.name: os.readlink(path) for path in Path("../got").rglob("*") if path.is_symlink()}
    assert links == {"chosen": "2.pt", "whole": "1.pt", "latest": "out"} and "data -> /usr, up -> ../x" in said
    bonfire("trial", "artifact", "get", "last/0", "latest/chosen", "../one")
    assert Path("../got/latest/chosen").read_text() == Path("../one").read_text() == "2"

    first = {"kind": "sweep", "version": 1, "name": "first", "command": [sys.executable, "train.py"]}
    reads = {"name": "next", "inputs": {"a": "first/latest"}, "command": ["grep", "2", "{inputs.a}/chosen"]}
    Path("steps.yaml").write_text(f"{json.dumps(first)}\n---\n{json.dumps(first | reads)}")
    bonfire("run", "steps.yaml")


FINDER = """
import importlib.machinery, sys
class _EditableFinder:
    def find_spec(name, path, target=None):
        return importlib.machinery.PathFinder.find_spec(name, [SOURCE]) if name == "shapes" else None
sys.meta_path.append(_EditableFinder)
"""


@pytest.mark.parametrize("has_finder", [False, True])
def test_an_editable_package_comes_from_the_stored_files(tmp_path, has_finder):
    """pip leaves one of these two forms."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    site, source = next(tmp_path.glob("venv/lib/*/site-packages")), Path("src").absolute()
    (site / "finder.py").write_text(FINDER.replace("SOURCE", repr(str(source))))
    (site / "shapes.pth").write_text("import finder" if has_finder else str(source))
    (source / "shapes").mkdir(parents=True)
    for name, text in {"__init__.py": "", "size.py": "N = 1", "built.py": "", ".gitignore": "built.py"}.items():
        (source / "shapes" / name).write_text(text)
    script = "from shapes import built, size; print('loss', size.N)"
    assert "built.py, which its copy lacks" in run(script, command=[f"{tmp_path}/venv/bin/python", "train.py"])
    (source / "shapes/size.py").write_text("N = 200")
    bonfire("trial", "repeat", "last/0")
    assert json.loads(bonfire("trial", "show", "last/0", "-o", "json"))["value"] == 1


def test_a_file_that_stays_open_gets_a_warning_and_not_the_first_value():
    script = """
for epoch in range(1, 6):
    step(); time.sleep(0.5); print("epoch", epoch, "loss", epoch)
    file = open("table", "w") if epoch == 1 else file
    file.seek(0); file.write(str(epoch)); file.flush()
"""
    assert "Close the file after each save" in run(script, checkpoint={"files": "table"})
    assert [one["value"] for one in json.loads(bonfire("trial", "show", "last/0", "-ojson"))["checkpoints"]] == [None]


def test_output_that_is_held_back_gets_its_cure():
    write_spec(Path(), command=["conda", "run", "-n", "base", "python", "-V"])
    assert "conda run --no-capture-output" in bonfire("validate", "tune.yaml")
    script = "step(); print('epoch 1 loss 1'); open('last.pt', 'w').write('1'); time.sleep(32)"
    held = ["sh", "-c", f"{sys.executable} train.py | sort"]
    assert "pass each line on at once" in run(script, command=held, checkpoint={"files": "last.pt"})


@pytest.mark.slow
@pytest.mark.parametrize("last_done", [7, 9])
def test_a_restart_finds_the_models_of_finished_folds(last_done):
    script = f"""
import glob
done = int(open(os.environ["BONFIRE_RESUME"]).read()) if "BONFIRE_RESUME" in os.environ else 0
for count in range(done, 15):
    step(); time.sleep(0.2)
    if not done and count == {last_done}: time.sleep(2); os._exit(1)
    print("epoch", count % 3 + 1, "part", count)
    with open(f"fold{{count // 3}}.pt", "w") as file: file.write(str(count + 1))
print("loss", sum(int(open(name).read()) for name in glob.glob("fold*.pt")))
"""
    more = {"metrics": METRICS | {"part": r"part (\d+)"}, "retry": {"attempts": 2}}
    assert "only one value" not in run(script, checkpoint={"files": "fold*.pt"}, **more)
    trial = json.loads(bonfire("trial", "show", "last/0", "-o", "json"))
    assert (len(trial["attempt_history"]), trial["value"]) == (2, 3 + 6 + 9 + 12 + 15)
    assert {one["name"] for one in trial["artifacts"]} >= {f"fold{fold}.pt" for fold in range(5)}


def test_a_late_value_keeps_no_checkpoint_that_is_neither_the_last_nor_the_best():
    """Without pauses, each save begins before the value of the save before is read."""
    script = """
for fold in range(3):
    for epoch in 1, 2, 3:
        step()
        with open(f"f{fold}e{epoch}.pt", "w") as file: file.write("weights")
        print("epoch", epoch, "loss", 3 * fold + epoch)
"""
    run(script, checkpoint={"files": "f*.pt", "keep": {"last": 1}})
    bonfire("trial", "artifact", "get", "last/0", ".", "got")
    assert {path.stem for path in Path("got").glob("*.pt")} >= {f"f{fold}e{e}" for fold in range(3) for e in (1, 3)}
    assert not list(Path("got").glob("*e2.pt"))


@pytest.mark.slow
@pytest.mark.parametrize("best_epoch", [2, 4])
@pytest.mark.parametrize("metrics", [METRICS, {"loss": METRICS["loss"]}])
def test_the_mean_of_folds_is_not_sold_as_the_value_of_one_model(best_epoch, metrics):
    script = f"""
for fold in range(3):
    optimizer = lambda: 0
    for epoch in range(1, 5):
        for hook in hooks: hook(optimizer)
        print("epoch", epoch); time.sleep(0.05)
        if epoch <= {best_epoch}:
            with open(f"fold{{fold}}.pt", "w") as file: file.write(str(epoch))
print("loss", 1)
"""
    said = run(script, checkpoint={"files": "fold*.pt"}, metrics=metrics)
    assert "get all models with" in said and "export the best model" not in said and "only one value" not in said
    assert "get all models with" in bonfire("checkpoint", "export", "last/0", "../one.pt")
    bonfire("trial", "artifact", "get", "last/0", ".", "../got")
    assert [Path(f"../got/fold{fold}.pt").read_text() for fold in range(3)] == [str(best_epoch)] * 3
    if best_epoch == 2:
        done = subprocess.run([BONFIRE, "validate", "tune.yaml", "--rehearse", "-ojson"], capture_output=True)
        assert {one["name"]: one["passed"] for one in json.loads(done.stdout)["checks"]}["checkpoint"]
