"""`init -- COMMAND`, the rehearsal, and the ways in which parameters reach a project."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from outcomes import grid
from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import BONFIRE

bonfire = commands_in(".")
SCRIPT = """
import argparse, json, os, time
from torch.optim.optimizer import step
parser = argparse.ArgumentParser()
parser.add_argument("-l", "--learning-rate", type=float, default=0.01)
parser.add_argument("--resume")
args = parser.parse_args()
first, weight = json.load(open(args.resume)) if args.resume else (0, float(open("data/start").read()))
os.makedirs(folder := f"runs/{time.time_ns()}", exist_ok=True)
for epoch in range(first + 1, 9):
    step(); weight *= 1 - args.learning_rate
    print(f"Epoch {epoch} loss: 7 val loss: {weight}")
    with open(f"{folder}/epoch{epoch}.pt", "w") as file: json.dump([epoch, weight], file)
print("Best val loss: 9")
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Nothing may stay in the folder for temporary files."""
    write_optimizer(tmp_path / "project")
    (tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary"))
    monkeypatch.chdir(tmp_path / "project")
    yield
    assert not list(tmp_path.glob("temporary/bonfire-??????"))


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def init(*arguments):
    result = json.loads(bonfire("init", "-o", "json", *arguments))
    return yaml.safe_load(Path(result["spec"]).read_text()), " ".join(result["todo"])


def init_script(script, *arguments):
    write({"train.py": script})
    return init("--", sys.executable, "train.py", *arguments)


def rehearse(*arguments):
    done = subprocess.run(
        [BONFIRE, "validate", "tune.yaml", "--rehearse", "-ojson", *arguments], stdout=subprocess.PIPE
    )
    checks = json.loads(done.stdout)["checks"]
    assert done.returncode == any(check["remedy"] for check in checks)
    return {check["name"]: check["passed"] for check in checks if not check["passed"]}


def test_the_spec_of_one_run_passes_the_rehearsal_and_a_wrong_one_does_not():
    write({"data/start": "1", ".gitignore": "data\nruns\n"})
    spec, todo = init_script(SCRIPT, "-l", "0.02")
    assert spec["command"][2:] == ["-l", "{learning_rate}", ["--resume", "{resume}"]] and todo == ""
    assert (spec["files"], spec["checkpoint"]["files"]) == ([".", "data"], ["runs/*/epoch*.pt"])
    before = sorted(Path().rglob("*"))
    assert rehearse() == {}
    wrong = rehearse("--set", f"command={json.dumps(spec['command'][:2])}")
    assert wrong == {"continues": False, "later_saves": None, "parameters": False}
    assert sorted(Path().rglob("*")) == before and not Path("runs").exists()
    advised = re.search(r"checkpoint export.*", bonfire("run", "tune.yaml", "--set", "search.limit.trials=1"))[0]
    bonfire(*advised.split())
    assert json.loads(next(Path().glob("*-best.pt")).read_text()) == [8, pytest.approx(0.98**8)]
    assert "train.py -l 0.02" in bonfire("trial", "show", "best")


@pytest.mark.parametrize(
    ("text", "goal"),
    [
        ("iter E0: loss 9\nstep E00: train loss 8, val loss V", "minimize"),
        ("Train Epoch: E [0/9]\tLoss: 8\nTest set: Average loss: V, Accuracy: 3/4 (75%)", "minimize"),
        ("{'loss': '9', 'epoch': 'E'}\n{'eval_loss': 'V', 'eval_runtime': '2', 'epoch': 'E'}", "minimize"),
        ("Train: E Loss: 9 (9)\nTest: [ 1/1] Time: 3 (4) Acc@1:  7 (  V)", "maximize"),
        ("Epoch  box_loss  Size\n E/3  9  64\nClass  Images  mAP50\n all  8  V", "maximize"),
        ("Epoch E/3\n8/8 1s 9ms/step - loss: 9 - \x1b[1mval_loss\x1b[0m: V", "minimize"),
    ],
)
def test_the_pattern_finds_the_values_of_the_validation(text, goal):
    lines = "".join(re.sub("E(?!p)", str(n), text).replace("V", f"0.{n}5") + "\n" for n in (1, 2, 3))
    spec, _ = init_script(f"print({lines!r})")
    objective = spec["search"]["objective"]
    found = [re.search(spec["metrics"][objective["metric"]], line) for line in re.sub("\x1b...", "", lines).split("\n")]
    assert ([one[1] for one in found if one], objective["goal"]) == (["0.15", "0.25", "0.35"], goal)


def test_a_file_that_overrides_the_options_gets_the_parameters():
    write({"c.json": '{"lr": 0.5, "weight_decay": 0.2}'})
    spec, _ = init_script("""
import argparse, json, bonfire_survey
parser = argparse.ArgumentParser()
for name in ["--lr", "--weight_decay"]: parser.add_argument(name, type=float, default=0.1)
settings = vars(parser.parse_args()) | json.load(open("c.json"))
bonfire_survey._step(lambda: settings["lr"])
print("val_r2 0.1\\nval_r2 0.2")
""")
    assert (spec["parameter_file"], spec["search"]["start"]) == ("c.json", [{"lr": 0.5, "weight_decay": 0.2}])
    assert spec["search"]["objective"]["goal"] == "maximize"


def test_the_project_stays_as_it_is_and_its_credentials_stay_here():
    ignored = ["data/a", "data/api_key.txt", "large.dat", "last.pt", ".env"]
    write(dict.fromkeys([*ignored, "tune.yaml"], "mine") | {".gitignore": "\n".join(ignored)})
    for name in ["large.dat", "last.pt"]:
        os.truncate(name, 1 << 30)
    spec, todo = init_script("""
import os, subprocess, time
open("data/a"), open("data/api_key.txt")
assert open("large.dat").read(4) == "mine" and not os.path.exists(".env")
assert os.system("echo > large.dat") and os.system("echo > last.pt"); open("large.dat", "w")
sleeper = subprocess.Popen(["sleep", "600"], start_new_session=True)
while True: print("val_loss", sleeper.pid); open("last.pt", "w"); time.sleep(0.05)
""")
    assert spec["files"] == [".", "data/a"] and "api_key.txt" in todo
    assert [os.path.getsize(name) for name in ["large.dat", "last.pt", "tune.yaml"]] == [1 << 30, 1 << 30, 4]
    sleeper = re.search(r"# val_loss (\d+)", Path("tune-2.yaml").read_text())[1]
    assert not Path(f"/proc/{sleeper}/cwd").exists()


@pytest.mark.parametrize(
    "text",
    [
        '# ü\r\nopt: &o\r\n  lr: &r 0.1 # rate\r\n  name: "a" # b\r\nsame: *r\r\nsizes: [1, 2] # c\r\nflag: no\r\n',
        '{\n\t"same": 5e-6, "opt": {"name": null, "lr": 1},\n\t"sizes": [\n1,\n2\n], "flag": false}',
    ],
)
def test_parameters_go_into_a_file_and_nothing_else_changes(text):
    load = "json.load" if text[0] == "{" else "yaml.safe_load"
    expected = {"opt": {"lr": 5e-6, "name": "x: 'y'\n"}, "same": 5e-6, "sizes": [3], "flag": False}
    write({"c": text, "train.py": f"import bonfire, json, yaml; bonfire.log(loss={load}(open('c')) == {expected})"})
    search = grid(**{"opt.lr": [5e-6], "opt.name": [expected["opt"]["name"]], "sizes": [[3]]})
    write_spec(Path(), command=[sys.executable, "train.py"], parameter_file="c", search=search)
    sweep = json.loads(bonfire("run", "tune.yaml", "-o", "json"))
    assert sweep["best"]["value"] == 1 and "warnings" not in sweep
    write_spec(Path(), command=[sys.executable, "train.py"], parameter_file="c", search=grid(lr=[1]))
    assert b"did you mean opt.lr" in subprocess.run([BONFIRE, "run", "tune.yaml"], capture_output=True).stderr


def test_a_sweep_of_wandb_is_converted():
    parameters = {
        "lr": {"distribution": "log_uniform_values", "min": 1e-5, "max": 0.1},
        "size": {"distribution": "q_uniform", "min": 32, "max": 128, "q": 32},
        "bias": {"values": [True, False]},
        "noise": {"distribution": "normal"},
    }
    sweep = {"program": "t.py", "method": "bayes", "metric": {"name": "acc", "goal": "maximize"}, "entity": "e"}
    write({"sweep.yaml": yaml.dump({**sweep, "parameters": parameters})})
    spec, todo = init("sweep.yaml")
    assert spec["command"] == ["python3", "t.py", "--bias={bias?True:False}", "--{*}"]
    assert spec["search"]["parameters"]["size"] == {"min": 32, "max": 128, "step": 32}
    assert "noise is not converted" in todo and "entity is not converted" in todo
    bonfire("validate", "tune.yaml")


def test_a_trial_shows_its_own_command_and_a_plain_reason():
    script = r'echo loss 1; printf "1%%\r\033[31mbroken\033[0m\n╰──╯\n"; exit $0'
    settings = {"metrics": {"loss": r"loss (\d)"}, "search": grid(code=[0, 1])}
    write_spec(Path(), command=["sh", "-c", script, "{code}"], **settings)
    trials = json.loads(subprocess.run([BONFIRE, "run", "tune.yaml", "-ojson"], capture_output=True).stdout)["trials"]
    assert trials[1]["reason"].startswith("the command failed: exit code 1: broken\n")
    write_spec(Path(), command=["echo", "loss", "{code}"], **settings)
    bonfire("sweep", "retry", "last")
    commands = [json.loads(bonfire("trial", "show", f"last/{n}", "-o", "json"))["command"] for n in range(2)]
    assert commands == [["sh", "-c", script, "0"], ["echo", "loss", "1"]]
