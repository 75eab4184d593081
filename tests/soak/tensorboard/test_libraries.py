"""The event files of PyTorch, Lightning and Keras, and PyTorch's optimisers in a fork."""

import json
from pathlib import Path

import pytest

from support import needs
from support.own_checkpoints import commands_in, write_spec
from support.scalars import check_metrics, python, read

PYTORCH = """from torch.utils.tensorboard import SummaryWriter
writer = SummaryWriter("logs")
for epoch in range(3):
    for batch in range(5):
        writer.add_scalar("batch", batch / 7, epoch * 5 + batch, new_style=True, double_precision=epoch == 1)
    writer.add_scalars("Loss", {"train": 1 / (epoch + 3), "val": 1 / (epoch + 2)}, epoch)
writer.close()
"""
LIGHTNING = """import lightning, torch
class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(2, 1)
    def training_step(self, rows):
        return self.layer(rows).square().mean()
    def validation_step(self, rows):
        self.log("val_loss", self.training_step(rows))
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)
rows = torch.utils.data.DataLoader(torch.randn(20, 2), 4)
logger = lightning.pytorch.loggers.TensorBoardLogger("logs", name="", version="")
lightning.Trainer(max_epochs=3, logger=logger).fit(Model(), rows, rows)
"""
KERAS = """import keras, numpy
model = keras.Sequential([keras.layers.Dense(1)])
model.compile("sgd", "mse")
x = numpy.random.rand(40, 2)
model.fit(x, x.sum(1), 4, 3, validation_split=0.2, callbacks=[keras.callbacks.TensorBoard("logs", histogram_freq=1)])
"""
OF_KERAS = ["validation/epoch_loss", "train/epoch_loss", "train/epoch_learning_rate"]
OF_KERAS += ["validation/evaluation_loss_vs_iterations"]


@pytest.mark.parametrize(
    ("script", "names"),
    [
        (PYTORCH, {"Loss_val:Loss": "Loss/val", "Loss_train:Loss": "Loss/train", ".:batch": "batch"}),
        (LIGHTNING, {".:val_loss": "val_loss"}),
        (KERAS, {name.replace("/", ":"): name for name in OF_KERAS}),
    ],
    ids=["pytorch", "lightning", "keras"],
)
def test_the_metrics_are_those_that_tensorboard_reads(tmp_path, script, names):
    """The first name is the objective."""
    (tmp_path / "train.py").write_text(script)
    (tag, objective), *_ = names.items()
    packages = next(Path(python()).parents[1].glob("lib/*/site-packages"))
    write_spec(
        tmp_path,
        command=[python("tests/soak/tensorboard/keras") if script == KERAS else str(needs.torch_python()), "train.py"],
        env={} if script == KERAS else {"PYTHONPATH": str(packages)},
        metrics="tensorboard",
        train={"epochs": 3},
        search={"objective": {"metric": objective, "goal": "minimize"}},
    )
    bonfire = commands_in(tmp_path)
    sweep = json.loads(bonfire("run", "tune.yaml", "-o", "json"))
    bonfire("trial", "artifact", "get", "best", "logs", "got")
    [scalars] = read(tmp_path / "got")
    check_metrics(bonfire, "best", scalars, names)
    best = min(value for _, value in scalars[tag])
    assert (sweep["trials"][0]["epochs"], sweep["best"]["value"]) == (3, pytest.approx(best))
    assert "warnings" not in sweep


FORKED = """import sys, bonfire, torch
lr, sets_again = float(sys.argv[1]), sys.argv[2] == "True"
weight = torch.ones(1, requires_grad=True)
optimizer, done = torch.optim.SGD([weight], lr), 0
if bonfire.resume:
    state, done = torch.load(bonfire.resume)
    optimizer.load_state_dict(state)
    if sets_again:
        optimizer.param_groups[0]["lr"] = lr
for epoch in range(done + 1, 4):
    weight.square().sum().backward()
    optimizer.step()
    print("uses", optimizer.param_groups[0]["lr"])
    bonfire.log(epoch=epoch, loss=epoch)
    torch.save((optimizer.state_dict(), epoch), "last.pt")
    bonfire.save("last.pt", epoch=epoch)
"""


@pytest.mark.parametrize("sets_again", [False, True])
def test_a_fork_trains_with_its_own_learning_rate(tmp_path, sets_again):
    (tmp_path / "train.py").write_text(FORKED)
    search = {"objective": {"metric": "loss"}, "sampler": {"kind": "grid"}, "parameters": {"lr": {"values": [0.1]}}}
    write_spec(tmp_path, command=[str(needs.torch_python()), "train.py", "{lr}", str(sets_again)], search=search)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    bonfire("trial", "fork", "last/0@1", "--set", "lr=0.02")
    assert "warnings" not in json.loads(bonfire("sweep", "show", "last", "-o", "json"))
    assert bonfire("trial", "logs", "last/1").count("uses 0.02\n") == 2
