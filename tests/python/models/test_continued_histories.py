"""Draws histories of longer training, forks, exports, imports, deletions and kills.

After each action, a repeat must give the same bits. PyTorch trains the same mlp with the rates of the recorded stages.
"""

import json
import math
import random
import subprocess
from pathlib import Path

import numpy as np
import pytest

from continued import COLUMNS, FROZEN, Project, rows
from support import needs
from support.tiny_networks import read_weights
from support.variants import in_soak

pytestmark = pytest.mark.slow

ACTIONS = ["longer", "killed", "fork", "unchanged_fork", "deletion", "travel"]
RATE = 0.02


def rate_at(step, total, peak):
    """The default schedule, for the step that follows `step` completed ones."""
    warmup = math.floor(0.05 * total)
    if step < warmup:
        return peak * (step + 1) / warmup
    return peak * (1 + math.cos(math.pi * (step - warmup) / (total - warmup))) / 2


class History:
    def __init__(self, path, seed, steps_per_epoch):
        self.rng, self.steps_per_epoch = random.Random(seed), steps_per_epoch
        model = {"kind": "mlp", "hidden": [8], "activation": "tanh", "dropout": 0 if steps_per_epoch == 1 else 0.2}
        self.spec = {"model": model, "data": {"valid": "./valid.csv", "batch": 120 // steps_per_epoch}}
        # With several steps an epoch, most checkpoints lie within an epoch.
        self.spec["checkpoint"] = {"every": "3 steps", "keep": {"last": 2, "every": 2}}
        self.spec["train"] = {"epochs": 12 // steps_per_epoch + 2, "seed": seed}
        self.path = path
        self.here = self.project("0")
        self.here.run("run", "s.yaml")
        self.trial = self.here.show()["trial"]
        # The rates of the steps before an import.
        self.earlier_rates = []

    def project(self, name):
        project = Project(self.path / name, **self.spec)
        rows(30, seed=1).to_csv(project.path / "valid.csv", index=False)
        return project

    def more_epochs(self):
        return f"--epochs={self.here.show(self.trial)['epochs'] + self.rng.randint(4, 7)}"

    def earlier_checkpoint(self):
        return f"{self.trial}@{self.rng.choice(self.here.steps(self.trial)[:-1])}"

    def longer(self):
        completed = f"{self.trial}@{self.here.steps(self.trial)[-1]}"
        weights = self.here.exported(completed)
        self.here.run("trial", "resume", self.trial, self.more_epochs())
        assert self.here.exported(completed) == weights

    def killed(self):
        step = self.here.steps(self.trial)[-1] + 3
        arguments = ["trial", "resume", self.trial, self.more_epochs()]
        self.here.kill_at(step, arguments, lambda: self.here.steps(self.trial)[-1] > step - 3)
        self.here.run("sweep", "resume", self.trial.split("/")[0])

    def fork(self):
        start = self.rng.choice([self.trial, self.earlier_checkpoint()])
        changes = [f"--set=optimizer.lr={self.rng.choice([0.002, 0.005, 0.01])}"]
        if self.steps_per_epoch > 1:
            changes.append(f"--set=train.seed={self.rng.randrange(100)}")
        self.trial = self.here.json("trial", "fork", start, self.more_epochs(), *changes)["trial"]

    def unchanged_fork(self):
        weights = self.here.exported(self.trial)
        self.trial = self.here.json("trial", "fork", self.earlier_checkpoint())["trial"]
        assert self.here.exported(self.trial) == weights

    def deletion(self):
        epochs = self.more_epochs()
        self.here.run("checkpoint", "delete", f"{self.trial}@{self.here.steps(self.trial)[-1]}")
        self.here.run("trial", "resume", self.trial, epochs)

    def travel(self):
        weights, checkpoint = self.here.exported(self.trial), self.earlier_checkpoint()
        self.earlier_rates = self.rates()[: int(checkpoint.split("@")[1])]
        self.here.exported(checkpoint, "--all")
        there = self.project(str(int(self.here.path.name) + 1))
        there.run("run", "s.yaml", "--from-checkpoint", str(self.here.path / "model.checkpoint"))
        self.here, self.trial = there, there.show()["trial"]
        assert there.exported(self.trial) == weights and there.show()["exact"]

    def rates(self):
        trial = self.here.show(self.trial)
        only = {"from_step": 0, "epochs": trial["spec"]["train"]["epochs"], "parameters": trial["parameters"]}
        rates = list(self.earlier_rates)
        for step in range(len(rates), trial["checkpoints"][-1]["step"]):
            stage = [stage for stage in trial.get("stages", [only]) if stage["from_step"] <= step][-1]
            total = stage["epochs"] * self.steps_per_epoch
            rates.append(rate_at(step, total, stage["parameters"].get("optimizer.lr", RATE)))
        return rates

    def play(self):
        for action in self.rng.sample(ACTIONS, len(ACTIONS)):
            getattr(self, action)()
            weights = self.here.exported(self.trial)
            self.here.run("trial", "repeat", self.trial)
            assert self.here.exported() == weights, action
            yield action


@pytest.mark.parametrize("seed", in_soak("012345", similar="12345"))
def test_a_repeat_has_the_same_bits(tmp_path, seed):
    assert len(list(History(tmp_path, int(seed), steps_per_epoch=4).play())) == len(ACTIONS)


@pytest.mark.parametrize("seed", in_soak("6789", similar="789"))
def test_pytorch_agrees_with_the_recorded_stages(tmp_path, seed):
    history = History(tmp_path, int(seed), steps_per_epoch=1)
    start = history.project("start")
    start.run("run", "s.yaml", *FROZEN)
    start.exported("last", "--format=pytorch")
    table, scaling = rows(120), start.description()["preprocessing"]
    inputs = (table[COLUMNS].to_numpy() - [one["mean"] for one in scaling]) / [one["std"] for one in scaling]
    request = {"first_weights": str(start.path / "model.safetensors"), "inputs": inputs.tolist()}
    request["labels"] = ["abc".index(label) for label in table["label"]]

    loop = [needs.torch_python(), Path(__file__).parent / "judges/training_loop.py"]
    with subprocess.Popen(loop, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as pytorch:
        for action in history.play():
            print(json.dumps(request | {"rates": history.rates()}), file=pytorch.stdin, flush=True)
            expected = json.loads(pytorch.stdout.readline())
            history.here.exported(history.trial, "--format=pytorch")
            for name, (_, values) in read_weights(history.here.path / "model.safetensors").items():
                assert np.array(values) == pytest.approx(expected[name], abs=2e-5), (action, name)
