"""A fork trains with its own parameters, although its script loads the optimiser of its parent."""

import os
import subprocess
from pathlib import Path

import pytest

from outcomes import grid, warnings_of
from support import needs
from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import ROOT

OPTIMIZER = """
class Optimizer:
    def __init__(self, **settings): self.param_groups = [settings]
    def load_state_dict(self, groups): self.param_groups = groups
    def step(self): [hook(self) for hook in hooks]
"""
SCRIPT = """import json, os, sys, bonfire
from torch.optim.optimizer import Optimizer
optimizer, done = Optimizer(lr=float(sys.argv[1]), weight_decay=float(sys.argv[2])), 0
if bonfire.resume:
    groups, done = json.loads(bonfire.resume.read_text())
    optimizer.load_state_dict(groups)
optimizer.step()
print("rank", os.environ["RANK"], "uses", *optimizer.param_groups[0].values())
for epoch in range(done + 1, 3):
    bonfire.log(epoch=epoch, loss=epoch)
    with open("last.json", "w") as file:
        json.dump([optimizer.param_groups, epoch], file)
    bonfire.save("last.json", epoch=epoch)
"""


def test_all_workers_of_a_fork_get_its_parameters(tmp_path):
    write_optimizer(tmp_path)
    with (tmp_path / "torch/optim/optimizer.py").open("a") as file:
        file.write(OPTIMIZER)
    (tmp_path / "train.py").write_text(SCRIPT)
    command = ["python3", "train.py", "{lr}", "{decay}"]
    write_spec(tmp_path, command=command, search=grid(lr=[0.5], decay=[0.25]), resources={"workers": 2})
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml", "--slots=2")
    assert warnings_of(tmp_path, "trial", "fork", "last/0@1", "--set", "lr=2.0", "--set", "decay=0.75") == {}
    log = bonfire("trial", "logs", "last/1")
    assert "rank 0 uses 2.0 0.75" in log and "rank 1 uses 2.0 0.75" in log, log


@pytest.mark.slow
def test_the_schedules_of_pytorch_go_on_with_the_new_rate():
    variables = {"PYTHONPATH": str(ROOT / "crates/launch/python"), "BONFIRE_OBSERVE": "fork:0.02:0.3,rate"}
    loops = Path(__file__).with_name("fork_loops.py")
    subprocess.run([needs.torch_python(), loops], env=os.environ | variables, check=True)
