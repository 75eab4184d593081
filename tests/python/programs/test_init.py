"""`init -- COMMAND`, the rehearsal, and the ways in which parameters reach a project."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from outcomes import grid
from support import needs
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
        ("Test: [1/4] Loss 9.E (9.E) Acc@1 7 (7)\n * Acc@1 V", "maximize"),
        ("[E]\ttrain-logloss:0.E\tvalid-logloss:V", "minimize"),
        ("Epoch: E, Loss: 1.E, train: 0.E, val: V", "maximize"),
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
import argparse, json
parser = argparse.ArgumentParser()
for name in ["--lr", "--weight_decay"]: parser.add_argument(name, type=float, default=0.1)
settings = vars(parser.parse_args()) | json.load(open("c.json"))
for epoch in 1, 2: print("val_r2", epoch * settings["lr"] + settings["weight_decay"])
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


def test_a_converted_sweep_passes_values_as_python_spells_them():
    values = [None, True, 1e-05, 1e16, 0.1, 3.0, 7, "text", [1, 2.5e-7, "it's", None]]
    sweep = {"program": "t.py", "method": "grid", "metric": {"name": "a"}, "parameters": {"x": {"values": values}}}
    script = f"import bonfire, sys; print(sys.argv[1], file=open('{os.getcwd()}/got', 'a')); bonfire.log(a=1)"
    write({"sweep.yaml": json.dumps(sweep), "t.py": script})
    init("sweep.yaml")
    bonfire("run", "tune.yaml", "--slots=1")
    assert sorted(Path("got").read_text().splitlines()) == sorted(f"--x={value}" for value in values)


@pytest.mark.parametrize(
    ("script", "doubt"),
    [
        ("for n in 1, 2, 3: print(f'val_loss 0.{n} val_acc 0.{9 - n}')", "val_acc could also be"),
        ("for n in 1, 2, 3: print(f'val_loss 0.{n} kappa 0.{9 - n}')", "kappa could also be"),
        ("for n in 1, 2, 3: print(f'Valid [1/8] loss 0.{n}')", "only some batches"),
        ("for n in 1, 2, 3: step(); print(f'val_loss 0.{n}'); print(f'val_loss 1.{n}')", "only a batch"),
        ("for n in range(6): print(f'epoch {n % 3} val_loss 0.{n}')", "only one fold"),
        ("for n in 1, 2, 3: print(f'loss 0.{n}')", "training rows"),
        ("print('done')", "no number"),
    ],
)
def test_an_objective_in_doubt_is_open_and_each_other_choice_is_valid(script, doubt):
    spec, todo = init_script(f"from torch.optim.optimizer import step\n{script}")
    assert doubt in todo
    bonfire("validate", "tune.yaml")
    for other in re.findall(r"# objective: (.*?\})  #", Path("tune.yaml").read_text()):
        assert yaml.safe_load(other)["metric"] in spec["metrics"]


def test_only_arguments_that_arrive_are_written():
    script = SCRIPT.replace("args = ", 'parser.add_argument("rest", nargs="...")\nargs = ')
    write({"data/start": "1", "train.sh": f"{sys.executable} train.py"})
    spec, todo = init_script(script, "KEY", "1")
    assert spec["command"][2:] == ["--learning-rate={learning_rate}", ["--resume", "{resume}"], "KEY", "1"] and not todo
    spec, todo = init("--", "sh", "train.sh")
    assert spec["command"] == ["sh", "train.sh"] and "parameters" not in spec["search"]
    assert "learning rate" in todo and "no restart has continued" in todo


def test_a_script_that_continues_by_itself_gets_no_switch_and_random_values_prove_no_parameter():
    spec, todo = init_script("""
import argparse, os, random
parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.1)
parser.add_argument("--no-resume", action="store_true")
first = int(open("state").read()) if not parser.parse_args().no_resume and os.path.exists("state") else 0
for epoch in range(first, 3): print("val_loss", random.random()); open("state", "w").write(str(epoch + 1))
""")
    assert (spec["command"][2:], spec["checkpoint"]) == ([], {"files": ["state"]})
    assert "checkpoint" not in todo and "set a seed" in Path("tune.yaml").read_text()


@pytest.mark.slow
def test_pytorch_shows_the_weights_and_the_parameters_whatever_their_names():
    Path("torch").rename("unused")
    script = """
import argparse, torch
parser = argparse.ArgumentParser()
for name, value in {"lr": 0.1, "momentum": 0.9, "dropout": 0.2}.items():
    parser.add_argument(f"--{name}", type=float, default=value)
args = parser.parse_args()
model = torch.nn.Sequential(torch.nn.Dropout(args.dropout), torch.nn.Linear(20, 1))
optimizer = torch.optim.Adam(model.parameters(), args.lr)
for epoch in range(3):
    (loss := model(torch.randn(8, 20)).square().mean()).backward(); optimizer.step()
    print("val_loss", loss.item())
    torch.save(torch.randn(9999), "last_checkpoint.pt")
    with open("blob", "wb") as file: file.write(bytes(8) + model[1].weight.detach().numpy().tobytes())
"""
    write({"train.py": script})
    spec, todo = init("--", needs.torch_python(), "train.py")
    assert spec["checkpoint"]["files"][0] == "blob" and "choose" not in todo
    assert list(spec["search"]["parameters"]) == ["lr", "dropout"]


@pytest.mark.slow
def test_the_present_values_are_those_of_the_command_and_not_the_defaults():
    Path("torch").rename("unused")
    script = """
import sys, torch
default_cfg = {"lr0": 0.01, "batch": 16, "epochs": 9, "momentum": 0.5, "world": 2, "unused": 0}
cfg = {"momentum": 0.9, "world": 2} | {name: eval(value) for name, value in (one.split("=") for one in sys.argv[1:])}
cfg["batch"] //= cfg["world"]
torch.manual_seed(0)
model = torch.nn.Linear(20, 1)
optimizer = torch.optim.SGD(model.parameters(), cfg["lr0"], cfg["momentum"])
for epoch in range(cfg["epochs"]):
    (loss := model(torch.randn(cfg["batch"], 20)).square().mean()).backward(); optimizer.step()
    print("val_loss", loss.item())
"""
    write({"train.py": script})
    spec, _ = init("--", needs.torch_python(), "train.py", "lr0=0.003", "batch=8", "epochs=3")
    assert spec["search"]["start"] == [{"lr0": 0.003, "momentum": 0.9, "batch": 8}]


@pytest.mark.slow
def test_the_remedies_of_a_rehearsal_lead_to_a_spec_that_passes():
    script = """
import json, os, time
from torch.optim.optimizer import step
settings = json.load(open("c.json"))
assert settings["fresh"] is (settings["load"] is None)
first = settings["load"] and open(os.path.dirname(settings["load"]) + "/config") and int(open(settings["load"]).read())
os.makedirs(folder := f"runs/{time.time_ns()}"); open(f"{folder}/config", "w").write("settings")
for epoch in range((first or 0) + 1, 9):
    step(); print(f"[1/8] part {1 / epoch}"); print(f"epoch {epoch} loss {1 / epoch}")
    open(f"{folder}/e{epoch}.pt", "w").write(str(epoch)); open("last", "w").write(f"{folder}/e{epoch}.pt")
"""
    write({"train.py": script, "c.json": '{"load": "{resume}", "fresh": "{resume?False:True}"}'})

    def failures(metric, files):
        metrics = {name: name + r" (\S+)" for name in ["epoch", metric]}
        more = {
            "metrics": metrics,
            "checkpoint": {"files": files},
            "search": {"objective": {"metric": metric, "goal": "minimize"}},
        }
        write_spec(Path(), command=[sys.executable, "train.py"], parameter_file="c.json", **more)
        done = subprocess.run([BONFIRE, "validate", "tune.yaml", "--rehearse", "-ojson"], stdout=subprocess.PIPE)
        return {check["name"]: check for check in json.loads(done.stdout)["checks"] if check["remedy"]}

    failed = failures("part", ["last"])
    assert "only some batches" in failed["objective"]["seen"]
    files = json.loads(failed["checkpoint"]["remedy"].partition(" to ")[2])
    files += re.findall(r'add "(.*?)" to checkpoint.files', failures("loss", files)["continues"]["seen"])[:1]
    assert files == ["runs/*/e*.pt", "last", "runs/*/config"] and failures("loss", files) == {}


RESTARTED = """
import argparse, json, os, time
from torch.optim.optimizer import step
parser = argparse.ArgumentParser()
parser.add_argument("--resume", action="store_true")
done, weight = json.load(open("last.pt")) if parser.parse_args().resume else (0, 1.0)
for epoch in EPOCHS:
    step(); step(); weight *= 0.9; time.sleep(0.1)
    print(f"epoch {epoch} val_loss {weight}")
    with open("last.pt", "w") as file: json.dump([epoch + 1, weight], file)
"""


@pytest.mark.parametrize(
    ("epochs", "resumes", "doubt"),
    [
        ("range(done, 6)", True, None),
        ("range(done, done + 6)", False, "whole length of 12 steps again"),
        ("range(10**9)", False, "the epochs begin again"),
        ("range(max(done - 1, 0), 6)", True, "14 instead of 12 steps"),
    ],
)
def test_only_a_script_that_trains_the_rest_resumes_without_a_doubt(epochs, resumes, doubt):
    spec, todo = init_script(RESTARTED.replace("EPOCHS", epochs))
    assert spec["checkpoint"] == {"files": ["last.pt"]} | ({} if resumes else {"resume": False})
    assert spec["command"][2:] == ["{resume?--resume}"] * resumes
    assert doubt in todo if doubt else "restart" not in todo


def test_resuming_stays_if_the_comparison_is_interrupted():
    write({"train.py": RESTARTED.replace("EPOCHS", "range(done, 10**9)")})
    command = [BONFIRE, "init", "--", sys.executable, "train.py"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        assert any("comparing a restarted training" in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
    text = Path("tune.yaml").read_text()
    assert yaml.safe_load(text)["checkpoint"] == {"files": ["last.pt"]} and "{resume?--resume}" in text
    assert re.search("OPEN: .* was not compared", text)


@pytest.mark.slow
def test_the_rehearsal_fails_a_script_that_trains_its_length_again_unless_it_never_resumes():
    spec, _ = init_script(RESTARTED.replace("EPOCHS", "range(done, done + 6)"))
    assert rehearse() == dict.fromkeys(["continues", "later_saves", "parameters"])
    command = json.dumps([*spec["command"], "{resume?--resume}"])
    assert rehearse("--set", "checkpoint.resume=true", "--set", f"command={command}")["continues"] is False


def test_the_rehearsal_passes_a_script_that_saves_once_and_begins_with_equal_values():
    script = """
import os, sys
from torch.optim.optimizer import step
for epoch in range(3 if os.path.exists("best.pt") else 1, 7):
    step(); print(f"epoch {epoch} loss {1 + float(sys.argv[1]) * (epoch > 4)}")
    if epoch == 2: open("best.pt", "w").write("weights")
"""
    write({"train.py": script})
    metrics = {name: name + r" (\S+)" for name in ["epoch", "loss"]}
    settings = {"metrics": metrics, "checkpoint": {"files": ["best.pt"]}, "search": grid(rise=[1, 2])}
    write_spec(Path(), command=[sys.executable, "train.py", "{rise}"], **settings)
    assert rehearse() == {"later_saves": None}
