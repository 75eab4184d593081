"""Trials on emulated GPUs give the numbers of the CPU. Each access is checked against its tensor, and for races."""

import json
import math
import signal
import subprocess

import numpy as np
import pytest

from comparison import ARITHMETICS, MODELS, SGD, TrialRunner
from support.hold import Hold
from support.tiny_networks import DECODERS, write_language_task
from support.waiting import wait_until

TRUE_F32 = ARITHMETICS["f32"]


def dropout(kind):
    if kind == "llama":
        return "optimizer.kind=muon"  # it has no dropout
    return "model.lora.dropout=0.1" if kind in DECODERS else "model.dropout=0.1"


@pytest.mark.parametrize("name", ARITHMETICS)
@pytest.mark.parametrize("kind", MODELS)
def test_a_trial_has_the_numbers_of_the_cpu(tmp_path, kind, name):
    arithmetic = ARITHMETICS[name]
    runner = TrialRunner(tmp_path, arithmetic.capability, kind, *SGD)
    runner.remove_dropout()
    found = runner.on_gpu(f"train.precision={arithmetic.precision}")
    assert len(found.metrics["train.loss"]) >= 3 and "valid.loss" in found.metrics
    runner.check_against_cpu(found, arithmetic)


@pytest.mark.parametrize(
    ("kind", "precision"),
    [("mlp", "f32"), ("cnn", "bf16"), ("transformer", "f16"), ("qwen2", "bf16"), ("llama", "f32")],
)
def test_a_killed_trial_ends_with_the_same_bits(tmp_path, kind, precision):
    """With dropout and AdamW. Each of the three processes has another order of blocks, warps and streams."""
    settings = [f"train.precision={precision}", dropout(kind), "train.epochs=2", "checkpoint.every=2 steps"]
    runner = TrialRunner(tmp_path, "80", kind, *settings)
    machine = runner.machine
    hold = Hold(tmp_path)
    hold.at(5)

    def is_held_after_checkpoint():
        return hold.is_reached() and json.loads(machine.output("checkpoint", "list", "last", "-o", "json"))

    command = [machine.binary, *runner.arguments()]
    killed = subprocess.Popen(command, cwd=tmp_path, env=machine.variables | hold.variables, stdout=subprocess.DEVNULL)
    try:
        wait_until(is_held_after_checkpoint, 1800, process=killed)
    finally:
        killed.kill()
    assert killed.wait() == -signal.SIGKILL
    machine.variables["STAND_IN_SEED"] = "1"
    machine.output(*runner.arguments(), "--resume")
    trial = machine.last_trial()
    assert trial["exact"] and 0 < trial["attempt_history"][-1]["from_step"] <= 5
    resumed = runner.last_result()
    machine.variables["STAND_IN_SEED"] = "2"
    assert resumed.bits() == runner.on_gpu().bits()


@pytest.mark.parametrize(("kind", "precision"), [("mlp", "f32"), ("cnn", "bf16"), ("qwen2", "bf16")])
def test_two_gpus_end_with_the_bits_of_one(tmp_path, kind, precision):
    batch = 8 if kind in DECODERS else 202
    settings = [f"train.precision={precision}", dropout(kind), "train.virtual_shards=2", f"data.batch={batch}"]
    runner = TrialRunner(tmp_path, "80,80", kind, *settings)
    alone = runner.on_gpu()
    assert runner.on_gpu("resources.workers=2").bits() == alone.bits()
    assert "2 of them exchange through shared memory" in runner.machine.output("trial", "logs", "last")


@pytest.mark.parametrize("kind", ["llama", "cnn"])
def test_muon_has_the_numbers_of_the_cpu_and_the_same_bits_on_two_gpus(tmp_path, kind):
    # With this eps, AdamW does not magnify the gradients that are only rounding.
    settings = ["optimizer={kind: muon, eps: 1e-2}", "train.virtual_shards=2", "train.log_every=1"]
    runner = TrialRunner(tmp_path, "75,75", kind, *settings, f"data.batch={16 if kind == 'llama' else 202}")
    runner.remove_dropout()
    alone = runner.on_gpu()
    assert runner.on_gpu("resources.workers=2").bits() == alone.bits()
    runner.check_against_cpu(alone, TRUE_F32)


def test_a_batch_of_several_passes_has_the_numbers_of_the_cpu(tmp_path):
    runner = TrialRunner(tmp_path, "75", "qwen2", *SGD, "data.batch=12", "train.log_every=1000")
    write_language_task(tmp_path, "qwen2", words=130)
    runner.check_against_cpu(runner.on_gpu(), TRUE_F32)


def test_local_updates_have_the_numbers_of_the_cpu_and_the_same_bits_on_two_gpus(tmp_path):
    settings = ["train.virtual_shards=2", "train.strategy={kind: local_updates, inner_steps: 3, codec: f32}"]
    runner = TrialRunner(tmp_path, "75,75", "mlp", *SGD, "data.batch=102", *settings)
    runner.remove_dropout()
    alone = runner.on_gpu()
    assert runner.on_gpu("resources.workers=2").bits() == alone.bits()
    runner.check_against_cpu(alone, TRUE_F32)


def test_a_trial_moves_to_the_cpu_and_back_with_the_state_of_its_optimiser(tmp_path):
    # With this eps, AdamW does not magnify the gradients that are only rounding.
    settings = ["optimizer.eps=1e-3", "schedule={kind: constant, warmup: 0}", "train.epochs=3", "train.log_every=1"]
    runner = TrialRunner(tmp_path, "75", "mlp", *settings)
    runner.remove_dropout()
    runner.on_gpu("train.epochs=1")
    runner.machine.output("trial", "resume", "last", "--epochs=2", "--set=resources.gpu=0")
    runner.machine.output("trial", "resume", "last", "--epochs=3", "--set=resources.gpu=1")
    trial = runner.machine.last_trial()
    assert not trial["exact"]
    devices = {attempt["from_step"]: "CUDA" in attempt["numerics"] for attempt in trial["attempt_history"]}
    assert [devices[step] for step in (0, 8, 16)] == [True, False, True]
    runner.check_against_cpu(runner.last_result(), TRUE_F32, ["train.loss", "valid.loss"])


def test_a_warm_start_from_the_cpu_has_the_numbers_of_the_cpu(tmp_path):
    runner = TrialRunner(tmp_path, "75", "mlp", *SGD)
    runner.remove_dropout()
    cold = runner.on_cpu("train.epochs=5")
    runner.machine.output("checkpoint", "export", "last", "start.safetensors")
    runner.settings.append("model.from=./start.safetensors")
    warm = runner.on_gpu()
    assert warm.metrics["train.loss"][0] < 0.8 * cold.metrics["train.loss"][0]
    runner.check_against_cpu(warm, TRUE_F32)


def test_an_exported_checkpoint_of_the_cpu_continues_on_a_gpu(tmp_path):
    settings = ["optimizer.eps=1e-3", "schedule={kind: constant, warmup: 0}", "train.epochs=2", "train.log_every=1"]
    runner = TrialRunner(tmp_path, "75", "mlp", *settings)
    runner.remove_dropout()
    runner.on_cpu("train.epochs=1")
    runner.machine.output("checkpoint", "export", "last", "model.safetensors", "--all")
    runner.machine.output(*runner.arguments(), "--from-checkpoint=model.checkpoint")
    attempt = runner.machine.last_trial()["attempt_history"][-1]
    assert attempt["from_step"] == 8 and "CUDA" in attempt["numerics"]
    runner.check_against_cpu(runner.last_result(), TRUE_F32, ["valid.loss"])


@pytest.mark.parametrize(("kind", "key"), [("mlp", "train.accuracy"), ("regression", "train.mae")])
def test_the_training_metrics_of_an_epoch_cover_the_steps_that_are_not_logged(tmp_path, kind, key):
    runner = TrialRunner(tmp_path, "75,75", kind, *SGD, "train.epochs=2", "train.virtual_shards=2", "data.batch=34")
    runner.remove_dropout()
    expected = runner.on_cpu("train.log_every=1000").metrics
    for workers in [1, 2]:
        found = runner.on_gpu("train.log_every=1000", f"resources.workers={workers}").metrics
        for name in ["train.loss", key]:
            assert len(found[name]) == 2
            assert found[name] == pytest.approx(expected[name], rel=TRUE_F32.loss_tolerance)


@pytest.mark.parametrize("precision", ["f32", "f16", "bf16"])
def test_dropout_has_its_rate_and_scale_and_new_masks_for_rows_shards_and_steps(tmp_path, precision):
    """Two steps have two shards of two rows each. A unit's output weights only stay the same if all eight drop it."""
    units = 8_191
    rate = 0.8
    # The classes lie apart, so that the gradients of the rows do not cancel each other.
    features = np.random.default_rng(1).normal(size=(16, 5)) + 4 * (np.arange(16) % 2)[:, None]
    lines = [f"{','.join(map(str, row))},class{number % 2}" for number, row in enumerate(features)]
    (tmp_path / "rows.csv").write_text("\n".join(["a,b,c,d,e,label", *lines]))
    data = ["data.dataset=./rows.csv", "data.split={train: 0.5, valid: 0.25, test: 0.25}", "data.batch=4"]
    model = [f"model.hidden=[{units}]", "model.norm=none", "model.activation=tanh", f"model.dropout={rate}"]
    training = ["train.virtual_shards=2", f"train.precision={precision}", "schedule={kind: constant, warmup: 0}"]
    runner = TrialRunner(tmp_path, "80", "mlp", *SGD, *data, *model, *training, "optimizer.lr=1e-4")
    untrained = runner.untrained()

    def change(result):
        return result.weights["output.weight"] - untrained.weights["output.weight"]

    found = change(runner.on_gpu())
    always_dropped = np.mean(~found.any(axis=found.shape.index(2)))
    expected = rate**8
    assert always_dropped == pytest.approx(expected, abs=4 * math.sqrt(expected * (1 - expected) / units))
    # On average, the gradient is that without dropout. Unscaled, it would be a fifth of that.
    without = change(runner.on_cpu("model.dropout=0"))
    assert 0.5 < np.vdot(found, without) / np.vdot(without, without) < 2
    # An evaluation drops nothing.
    evaluated = runner.on_gpu("optimizer.lr=1e-30").metrics["valid.loss"]
    assert evaluated == pytest.approx(untrained.metrics["valid.loss"], rel=ARITHMETICS["bf16"].loss_tolerance)
