"""`init` chooses objectives and options by what its starts show, whatever their names are."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import BONFIRE

HEAD = """
import argparse, json, os, pathlib, time
from torch.optim.optimizer import step
parser = argparse.ArgumentParser()
"""
WITH_RATE = HEAD + 'parser.add_argument("--lr", type=float, default=0.1); lr = parser.parse_args().lr\n'


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    write_optimizer(tmp_path)
    monkeypatch.chdir(tmp_path)


def start(script):
    Path("train.py").write_text(script)
    command = [BONFIRE, "init", "-ojson", "--", sys.executable, "train.py"]
    return subprocess.run(command, capture_output=True, text=True)


def init(script):
    """The spec, its OPEN lines, and the offered objectives with their comments."""
    done = start(script)
    assert done.returncode == 0, done.stderr
    text = Path("tune.yaml").read_text()
    offered = dict(re.findall(r"objective: \{ metric: (\S+), .*?\}  # (.*)", text))
    return yaml.safe_load(text), " ".join(json.loads(done.stdout)["todo"]), offered


@pytest.mark.parametrize("train", ["step()", "pass"])
@pytest.mark.parametrize(
    ("name", "sign", "metric", "goal"),
    [("Train Loss: 0.9 Vali Loss", 1, "vali_loss", "minimize"), ("kappa", -1, "kappa", "maximize")],
)
def test_the_objective_is_the_number_by_which_the_script_saves(train, name, sign, metric, goal):
    spec, todo, offered = init(f"""{HEAD}
best = 9
for epoch, value in enumerate([0.5, 0.7, 0.4, 0.8, 0.9], 1):
    {train}
    print(f"{name}: {{{sign} * value}} Test Loss: {{0.8 / epoch:.3f}} acc 0.{{epoch}} mae {{1 / epoch}}")
    if value < best: best = value; open("best.pt", "w").close()
""")
    assert spec["search"]["objective"] == {"metric": metric, "goal": goal}
    assert "test_loss" in todo and len(offered) == 3
    assert all(comment.startswith(f"{name}: ") for comment in offered.values())


@pytest.mark.parametrize(("saves", "metric"), [("acc > best", "val_acc"), ("True", "val_loss")])
def test_only_a_skipped_save_settles_the_choice(saves, metric):
    spec, todo, _ = init(f"""{HEAD}
best = 0
for epoch, (loss, acc) in enumerate([(0.5, 0.5), (0.6, 0.6), (0.4, 0.55), (0.3, 0.7)]):
    step()
    if {saves}: best = acc; open(f"best{{epoch}}.txt", "w").close()
    print("val_loss", loss, "val_acc", acc)
""")
    assert spec["search"]["objective"]["metric"] == metric
    assert ("choose the objective" in todo) == (saves == "True")


def test_numbers_that_do_not_change_with_the_weights_are_not_offered():
    _, todo, offered = init(f"""{WITH_RATE}
for width in 20, 64, 16: print(f"Linear(in_features={{width}})")
for epoch in range(1, 5):
    for batch in 0, 5, 8: print(f"Validation: [{{batch}}/9]")
    loss = (1 - lr) ** epoch
    print(f"done {{epoch / 8}} val_loss {{loss:.5f}} val_mse {{loss:.4f}}")
    print(f"Lowered the rate to {{lr * 0.9**epoch:.5f}}")
""")
    assert list(offered) == ["val_loss"] and "objective" not in todo


def test_a_result_of_any_name_stays_on_offer():
    _, todo, offered = init(f"""{WITH_RATE}
for epoch in range(1, 5): print(f"done {{epoch / 8}} val_loss {{(1 - lr) ** epoch}} kappa {{epoch * lr + 0.5}}")
""")
    assert list(offered) == ["val_loss", "kappa"] and "kappa could also be" in todo


def test_the_value_of_an_epoch_comes_before_that_of_a_batch():
    spec, _, _ = init("""
for epoch in range(1, 5):
    for batch in range(5): print("val_loss", (batch + 0.5) / epoch)
    print("mean_val_loss", 2.5 / epoch)
""")
    assert spec["search"]["objective"]["metric"] == "mean_val_loss"


@pytest.mark.parametrize(
    ("options", "rate", "searched"),
    [
        ({"init_lr": 0.0001, "max_lr": 0.01}, "init_lr + (max_lr - init_lr) * min(1, n / 10)", "max_lr"),
        ({"lr": 0.0001, "top": 0.01}, "lr + (top - lr) * min(1, n / 10)", "top"),
        # The warm-up outlasts the start.
        ({"lr": 0.0001, "noise": 0.5, "top": 0.01}, "lr + (top - lr) * n / 100", "top"),
        # The rate is scaled, and the first values are the same.
        ({"lr": 0.01, "first": 0.0001}, "first if n < 20 else lr / 8", "lr"),
        ({"lr": 0.0001}, "lr + (0.01 - lr) * min(1, n / 10)", "lr"),
        ({"decay": 0.1}, "0.1 * decay ** (n // 10)", None),
    ],
)
def test_the_option_that_sets_the_highest_rate_is_searched(options, rate, searched):
    spec, todo, _ = init(f"""{HEAD}
for name, value in {options}.items(): parser.add_argument("--" + name, type=float, default=value)
globals().update(vars(parser.parse_args()))
weight = 1
for n in range(30):
    step.param_groups = [{{"lr": {rate}}}]; step(); weight *= 1 - step.param_groups[0]["lr"]
    if n % 5 == 4: print("val_loss", weight)
""")
    assert list(spec["search"].get("parameters", [None])) == [searched]
    assert ("learning rate" in todo) == (len(options) == 1)
    for name in options.keys() - {searched, "noise"}:
        assert f"# {name}: {{ min" in Path("tune.yaml").read_text()


@pytest.mark.parametrize(
    ("declared", "argument"),
    [
        ("type=str, default=False", ["--resume", "{resume}"]),
        ("type=pathlib.Path, default=False", ["--resume", "{resume}"]),
        ("type=bool", "{resume?--resume=True}"),
        ("action='store_true'", "{resume?--resume}"),
    ],
)
def test_the_kind_of_an_option_is_the_declared_one(declared, argument):
    spec, _, _ = init(f"""{HEAD}
parser.add_argument("--resume", {declared}); resume = parser.parse_args().resume
done = json.load(open("last.ckpt" if resume is True else resume)) if resume else 0
for epoch in range(done + 1, 8):
    step(); print("epoch", epoch, "val_loss", 1 / epoch); time.sleep(0.1)  # so that init ends it midway
    with open("last.ckpt", "w") as file: json.dump(epoch, file)
""")
    assert spec["command"][2:] == [argument]


@pytest.mark.parametrize(
    ("script", "needs_terminal"),
    [
        ("import subprocess; subprocess.run(['stty', 'size'], check=True); print('x' * 100_000)", True),
        ("import os; os.get_terminal_size()", True),
        ("import missing", False),
    ],
)
def test_a_script_that_needs_a_terminal_is_told_so(script, needs_terminal):
    done = start(script)
    assert done.returncode == 1 and not Path("tune.yaml").exists()
    assert ("the script needs a terminal" in done.stdout + done.stderr) == needs_terminal


def test_steps_count_if_the_script_writes_before_its_first_step():
    Path("train.py").write_text(f"""{HEAD}
open("last.ckpt", "w").close()
for epoch in 1, 2:
    for _ in range(8): step()
    print("loss", 1 / epoch)
    with open("last.ckpt", "w") as file: json.dump(epoch, file)
""")
    search = {"objective": {"metric": "loss", "goal": "minimize"}}
    settings = {"metrics": {"loss": r"loss (\S+)"}, "checkpoint": {"files": ["last.ckpt"]}, "search": search}
    write_spec(Path(), command=[sys.executable, "train.py"], **settings)
    sweep = json.loads(commands_in(".")("run", "tune.yaml", "-o", "json"))
    assert sweep["trials"][0]["trained"]["steps"] == 16
