"""If a value may belong to another checkpoint, all candidates for the best weights are kept, and the export says so."""

import subprocess
import sys

import pytest

from outcomes import grid
from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import BONFIRE

# The weights are the number of the epoch. Those of epoch 2 are the best.
HEAD = """import os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from torch.nn.modules.module import Module
from torch.optim.optimizer import step
EPOCHS = range(1, 8)
def loss(epoch): return abs(epoch - 2.25)
def save(epoch):
    with open("last.pt", "w") as file: file.write(str(epoch))
"""
SCRIPTS = {
    "the saver lags": """
inbox, outbox = os.pipe()
def saver():
    for epoch in os.read(inbox, 99): save(epoch); time.sleep(0.4)
thread = threading.Thread(target=saver); thread.start()
for epoch in EPOCHS: step(); print(f"loss={loss(epoch)}")
os.write(outbox, bytes(EPOCHS)); thread.join()
""",
    "the validation lags": """
def validate(epoch): Module().eval(); return loss(epoch)
pool, values = ThreadPoolExecutor(1), []
for epoch in EPOCHS: step(); save(epoch); values.append(pool.submit(validate, epoch).result())
for value in values: print(f"loss={value}")
""",
    "a summary is better than all epochs": """
for epoch in EPOCHS: time.sleep(0.4); save(epoch); print(f"loss={loss(epoch)}")
time.sleep(0.4); save("final"); print("test loss=0.1")
""",
    "a bar shows the old value": """
import tqdm
shown = {}
for epoch in EPOCHS:
    for _ in tqdm.trange(6, postfix=shown, mininterval=0): step()
    shown = {"loss": loss(epoch)}; save(epoch)
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("case", SCRIPTS)
def test_the_best_weights_are_among_the_candidates(tmp_path, case):
    write_optimizer(tmp_path)
    (tmp_path / "torch/nn/modules").mkdir(parents=True)
    (tmp_path / "torch/nn/modules/module.py").write_text("class Module: eval = load_state_dict = lambda self: self")
    (tmp_path / "train.py").write_text(HEAD + SCRIPTS[case])
    spec = {"metrics": {"loss": r"loss=([\d.]+)"}, "search": grid(seed=[1]), "checkpoint": {"files": "last.pt"}}
    if "summary" in case:  # a search would fail
        spec["search"] = {"objective": {"metric": "loss"}}
    write_spec(tmp_path, command=[sys.executable, "train.py"], **spec)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")

    bonfire("trial", "artifact", "get", "last/0", "possibly-best", "got")
    export = [BONFIRE, "checkpoint", "export", "last/0", "got/listed.pt", "--best"]
    done = subprocess.run(export, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode != 0 or "possibly-best" in done.stderr
    assert "2" in [path.read_text() for path in (tmp_path / "got").rglob("*.pt")]
