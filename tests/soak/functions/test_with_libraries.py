"""Functions with PyTorch and Lightning, with a variable of several GB, and in containers."""

import importlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support import images, needs
from support.fleet import fleet
from support.python_module import VARIABLES

GRID = 'goal="maximize", sampler="grid"'
MIB = int(os.environ.get("BONFIRE_FUNCTION_MIB", "4096"))


@pytest.fixture
def run(tmp_path):
    """Returns the JSON that a script prints last."""
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/cloudpickle").symlink_to(importlib.import_module("cloudpickle").__path__[0])
    variables = {**VARIABLES, "PYTHONPATH": f"{VARIABLES['PYTHONPATH']}:{tmp_path / 'site-packages'}"}

    def start(text, python=sys.executable):
        Path(tmp_path, "main.py").write_text(f"import bonfire, json\n{text}")
        done = subprocess.run([python, "main.py"], cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])

    return start


def test_a_network_of_the_script_is_trained_saved_and_loaded(run):
    text = f"""
import torch
torch.set_default_dtype(torch.float64)
torch.manual_seed(0)
rows = torch.rand(800_000, 4)
first = rows[:64]
small = torch.zeros(4)
view = small[:2]
class Net(torch.nn.Linear):
    def __init__(self): super().__init__(4, 1)
class Rows(torch.utils.data.Dataset):
    def __len__(self): return len(first)
    def __getitem__(self, index): return first[index]
def seed_everything(seed):
    torch.manual_seed(seed)
    torch.backends.cudnn.deterministic = True
def train(lr):
    seed_everything(1)
    rows[0, 0] = small[0] = 1
    assert view[0] == 1
    net = Net()
    for batch in torch.utils.data.DataLoader(Rows(), 16, shuffle=True):
        net.zero_grad()
        net(batch).square().mean().backward()
        net.weight.data -= lr * net.weight.grad
    list(torch.utils.data.DataLoader(Rows(), 64, num_workers=1, multiprocessing_context="spawn"))
    torch.save(net, "net.pt")
    return net(first).sum().item()
if __name__ == "__main__":
    sweep = bonfire.tune(train, {{"lr": [0.1]}}, {GRID})
    called = train(0.1)
    loaded = torch.load(sweep.files() / "net.pt", weights_only=False)
    print(json.dumps([sweep.best["value"], loaded(first).sum().item(), called]))
"""
    tuned, loaded, called = run(text, needs.torch_python())
    assert tuned == loaded == called


def test_lightning_starts_a_process_for_its_second_device(run):
    text = f"""
import lightning, torch
class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(2, 1)
    def training_step(self, batch, index): return self.layer(batch).square().mean()
    def configure_optimizers(self): return torch.optim.SGD(self.parameters(), 0.1)
def train(x):
    trainer = lightning.Trainer(accelerator="cpu", devices=2, max_epochs=1, logger=False)
    trainer.fit(Model(), torch.utils.data.DataLoader(torch.ones(8, 2), 2))
    return trainer.world_size + 10 * trainer.global_rank
print(json.dumps([(t["value"], t["attempts"]) for t in bonfire.tune(train, {{"x": [1]}}, {GRID}).trials]))
"""
    assert run(text, needs.torch_python()) == [[2, 1]]


def test_a_variable_of_several_gb_is_neither_copied_nor_left_behind(run):
    text = f"""
import numpy, pathlib, time
table = numpy.ones({MIB} << 17)
data = pathlib.Path("bonfire-data").absolute()
def disk(): return sum(path.stat().st_size for path in data.rglob("*") if path.is_file()) >> 20
def total(x):
    value = table.sum() + x
    own = next(line for line in open("/proc/self/status") if line.startswith("RssAnon"))
    return dict(value=value, memory=int(own.split()[1]) >> 10, disk=disk())
began = time.time()
trials = bonfire.tune(total, {{"x": range(8)}}, {GRID}).table()
found = dict(memory=trials.memory.max(), disk=trials.disk.max(), left=disk(), seconds=time.time() - began)
print(json.dumps([sorted(trials.value - table.sum()), {{name: float(found[name]) for name in found}}]))
"""
    values, mib = run(text)
    print(mib)
    assert values == list(range(8))
    assert mib["memory"] < 200 and mib["disk"] < MIB + 100 and mib["left"] < 100


@pytest.mark.parametrize("place", ["container", "shared folder"])
def test_a_trial_elsewhere_continues_with_its_modules_and_files(run, tmp_path, place):
    options = {"files": [f"../{tmp_path.name}-data"]}
    if place == "container":
        needs.apptainer()
        images.save(tmp_path / "image.tar", *images.image("one", python=True))
        options["spec"] = {"image": "image.tar"}
    else:
        options |= {"workers": 2, "spec": {"workdir": "shared"}}
    data = tmp_path.with_name(f"{tmp_path.name}-data")
    data.mkdir()
    (data / "rows").write_text("100")
    (tmp_path / "training.py").write_text(f"""
import bonfire, os, time
from pathlib import Path
OUT, SCALE = Path(__file__).parent / "out", 1
def train(x):
    done = int(bonfire.resume.read_text()) if bonfire.resume else 0
    OUT.mkdir(exist_ok=True)
    for epoch in range(done + 1, 5):
        time.sleep(0.2)
        own = OUT / f"epoch-{{os.environ.get('RANK', 0)}}"
        own.write_text(str(epoch))
        bonfire.save(own)
        yield SCALE * x + epoch + int(Path("../{data.name}/rows").read_text())
""")
    with fleet(tmp_path / "fleet", "--slots", "2") as running:
        options |= {"coordinator": running.url, "token_file": str(running.data / "token")}
        text = f"""
import training
training.SCALE = 10
scheduler = dict(kind="asha", eta=2, pause=True)
sweep = bonfire.tune(training.train, dict(x=[1, 2]), epochs=4, scheduler=scheduler, {GRID}, **{options})
print(json.dumps([sweep.best["value"], sweep.checkpoint().read_text(), max(t["attempts"] for t in sweep.trials) > 1]))
"""
        value, epoch, has_continued = run(text)
    assert value == 120 + int(epoch) and int(epoch) >= 2 and has_continued
