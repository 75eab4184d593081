"""Checkpoints of PyTorch, Lightning and transformers: a script's own, the best, forked and sharded ones."""

import json
import os
import re
import subprocess
from contextlib import ExitStack

import pytest

from support.own_checkpoints import check_pause_and_kill, commands_in, write_spec
from support.paths import MODULE, ROOT
from support.waiting import wait_until
from torch_programs import HERE, coordinator, document, torch_on_path, wait_for, worker  # noqa: F401


@pytest.mark.parametrize(
    ("library", "files"), [("transformers", "out/checkpoint-*"), ("lightning", ["out/last-*", "out/best-*"])]
)
def test_an_unchanged_script_survives_a_pause_and_a_kill(tmp_path, library, files):
    check_pause_and_kill(tmp_path, HERE / "unchanged.py", library, files)


WITH_BAR = """import time, lightning, torch
from lightning.pytorch.callbacks import ModelCheckpoint, TQDMProgressBar
class Model(lightning.LightningModule):
    def __init__(self): super().__init__(); self.layer = torch.nn.Linear(1, 1)
    def training_step(self, x, _): time.sleep(0.4); return self.layer(x).sum()
    def validation_step(self, x, _): self.log("loss", [9.0, 9.0, 3.0, 5.0, 6.0][self.current_epoch], prog_bar=True)
    def configure_optimizers(self): return torch.optim.SGD(self.parameters(), 0.1)
rows = torch.utils.data.DataLoader(torch.ones(4, 1))
callbacks = [ModelCheckpoint("out", save_last=True), TQDMProgressBar()]
lightning.Trainer(max_epochs=5, logger=False, callbacks=callbacks).fit(Model(), rows, rows)
"""


def test_the_values_in_the_bar_of_lightning_have_their_own_checkpoints(tmp_path):
    (tmp_path / "train.py").write_text(WITH_BAR)
    search = {"objective": {"metric": "loss"}, "sampler": {"kind": "grid"}, "parameters": {"seed": {"values": [1]}}}
    spec = {"metrics": {"epoch": r"Epoch (\d+)", "loss": r"loss=([\d.]+)"}, "checkpoint": {"files": "out/last.ckpt"}}
    write_spec(tmp_path, command=["python3", "train.py"], search=search, **spec)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    points = json.loads(bonfire("trial", "metrics", "best", "-o", "json"))
    assert [(point["epoch"], point["value"]) for point in points] == list(enumerate([9, 9, 3, 5, 6], 1))
    bonfire("checkpoint", "export", "best", "best.ckpt", "--best")
    read = "import torch; print(torch.load('best.ckpt')['epoch'])"
    assert subprocess.check_output(["python3", "-c", read], cwd=tmp_path) == b"2\n"


def run_with_callback(folder, *arguments, workers=1, **settings):
    bonfire = commands_in(folder)
    search = {
        "objective": {"metric": "eval_loss", "goal": "minimize"},
        "limit": {"trials": 1},
        "start": [{"lr": 0.1, "decay": 0.0}],
        "parameters": {"lr": {"min": 0.001, "max": 0.1}, "decay": {"min": 0.0, "max": 1.0}},
    }
    command = ["python3", "with_callback.py", *arguments]
    settings["resources"] = {"workers": workers}
    write_spec(folder, files=[str(HERE / command[1])], command=command, search=search, **settings)
    bonfire("run", "tune.yaml", "--quiet", f"--workers={workers}", "--slots=1")
    return bonfire


@pytest.mark.parametrize("library", ["lightning", "transformers"])
def test_a_callback_brings_back_the_best_checkpoint_and_keeps_new_parameters(tmp_path, library):
    bonfire = run_with_callback(tmp_path, library, "3")
    log = bonfire("trial", "logs", "last/0")
    assert re.findall(r"step \d rate (\S+)", log) == ["0.1", "0.075", "0.05", "0.025"], log
    assert re.findall(r"weight (\d\S+)", log) == ["0.2000"], log

    # The fork is killed, too, and then continues from a checkpoint of its own.
    bonfire("trial", "fork", "last/0@1", "--set", "lr=0.01", "--set", "decay=0.5")
    log = bonfire("trial", "logs", "last/1")
    assert re.findall(r"step \d rate (\S+)", log) == ["0.0075", "0.005", "0.0025"], log
    assert re.findall(r"rate \S+ decay (\S+)", log) == ["0.5"] * 3, log


def test_the_callback_for_lightning_saves_the_part_of_each_worker(tmp_path):
    bonfire = run_with_callback(tmp_path, "sharded", "3", workers=2)
    log = bonfire("trial", "logs", "last/0")
    weight = 0
    for rate in [0.1, 0.075, 0.05, 0.025]:
        weight += 2 * rate * (1 - weight)
    assert re.findall(r"weight (\d\S+)", log) == [f"{weight:.4f}"] * 2, log
    assert len(re.findall("step 1 rate", log)) == 2, log
    bonfire("checkpoint", "export", "last/0", "saved")
    assert len(list(tmp_path.glob("saved/*.distcp"))) == 2


def python(*arguments):
    variables = {**os.environ, "PYTHONPATH": str(MODULE)}
    return subprocess.check_output(["python3", *map(str, arguments)], env=variables, text=True)


def test_the_fsdp_example_loses_a_worker_and_grows_again(tmp_path):
    judge, example = HERE / "judge_language_model.py", ROOT / "examples/fsdp"
    python(judge, "make", tmp_path / "tiny")
    python(example / "make_tokens.py", tmp_path / "texts", "--train=768", "--model", tmp_path / "tiny")
    # The trial must not end before it has grown, so it has more epochs than it will train.
    command = ["python3", "train.py", f"--model={tmp_path / 'tiny'}", "--lr=0.001", "--epochs=1000"]
    search = {"objective": {"metric": "valid.loss", "goal": "minimize"}}
    resources = {"workers": {"min": 2, "max": 3}}
    data = {"files": "texts", "stream": True}
    files = [str(example / "train.py")]
    write_spec(tmp_path, files=files, command=command, data=data, search=search, resources=resources)

    with coordinator(tmp_path / "data") as running, ExitStack() as stack:
        workers = [stack.enter_context(worker(running, tmp_path / f"worker-{number}")) for number in range(3)]
        for number, process in enumerate(workers):
            wait_until(lambda name=f"worker-{number}": name in running.run("fleet", "list"), process=process)
        trial = running.run("sweep", "submit", str(tmp_path / "tune.yaml")).strip() + "/0"
        wait_until(lambda: document(running, "trial", "list", "last"))

        def wait_for_sizes(pattern):
            sizes = lambda log: "".join(re.findall(r"saved epoch \d+ with (\d)", log))  # noqa: E731
            return wait_for(running, trial, lambda _, log: re.fullmatch(pattern, sizes(log)))

        wait_for_sizes("3{3,}")
        workers[1].kill()
        wait_for_sizes("3+2{2,}")
        stack.enter_context(worker(running, tmp_path / "new"))
        log = wait_for_sizes("3+2+3{3,}")
        running.run("sweep", "pause", "last")
        wait_for(running, trial, lambda state, _: state != "running")
        points = document(running, "trial", "metrics", trial)
        last = max(one["epoch"] for one in document(running, "checkpoint", "list", trial))
        running.run("checkpoint", "export", trial, str(tmp_path / "checkpoint"))

    assert log.count("saved epoch 1 with") == 1, log
    assert len(list(tmp_path.glob("checkpoint/*.distcp"))) == 3
    python(example / "export.py", tmp_path / "checkpoint", tmp_path / "model")
    expected = json.loads(
        python(judge, "train", tmp_path / "tiny", tmp_path / "model", last, tmp_path / "texts", 0.001)
    )
    losses = [point["value"] for point in points if point["key"] == "valid.loss"][:last]
    assert losses == pytest.approx(expected["losses"], rel=1e-4)
    assert expected["exported"] == pytest.approx(losses[-1], rel=1e-5)


@pytest.mark.parametrize("library", ["sharded", "transformers"])
def test_the_callbacks_give_the_same_weights_in_a_shared_folder(tmp_path, library):
    def weights(workdir):
        (tmp_path / workdir).mkdir()
        bonfire = run_with_callback(tmp_path / workdir, library, "3", workers=2, workdir=workdir)
        return re.findall(r"\[(\d)\] [^[]*weight (\d\S+)", bonfire("trial", "logs", "last/0"))

    first = dict(weights("separate"))["0"]
    assert dict(weights("shared")) == {"0": first, "1": first}


@pytest.mark.parametrize("options", ["", "--multi_gpu --num_machines 1"])
def test_accelerate_launch_starts_one_group(tmp_path, options):
    (tmp_path / "train.py").write_text("import accelerate; print('group of', accelerate.Accelerator().num_processes)")
    write_spec(tmp_path, command=["sh", "-c", f"accelerate launch {options} train.py"], resources={"workers": 2})
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml", "--quiet", "--workers=2", "--slots=1")
    assert bonfire("trial", "logs", "last").count("group of 2") == 2
