"""Runs trials on emulated GPUs and on the CPU, and measures how much they differ."""

import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from support.cuda_machine import DATA, FAMILIES, Machine, write_spec
from support.tiny_networks import DECODERS, read_weights, write_pictures, write_resnet

# With SGD, the change of a weight is a sum of its gradients. Adam would magnify the gradients that are only rounding.
SGD = ["optimizer.kind=sgd", "optimizer.lr=0.02", "optimizer.weight_decay=0", "train.log_every=1"]
# Each has odd sizes, and a short last batch. A `regression` is an mlp with one output.
MODELS = {
    "linear": ["data.batch=101"],
    "mlp": ["model.hidden=[130,33]", "model.norm=layer", "model.activation=gelu", "data.batch=101"],
    "regression": ["model.hidden=[100,7]", "model.activation=tanh", "data.batch=33"],
    "cnn": ["model.channels=[7,10]", "model.hidden=33", "model.norm=batch", "model.activation=tanh", "data.batch=131"],
    "transformer": ["model.layers=1", "model.width=33", "model.heads=3", "data.batch=33"],
    "llama": ["model.layers=1", "model.width=30", "model.heads=3", "data.batch=5"],
    "resnet": ["data.batch=7", "data.split={train: 0.6, valid: 0.2, test: 0.2}", "optimizer.body_lr=0.02"],
    "bert": ["data.batch=35", "optimizer.body_lr=0.02"],
    "mistral": ["model.lora.rank=3", "optimizer.lr=0.2"],
    "qwen2": ["model.lora.rank=8", "optimizer.lr=0.2"],
    "qwen3": ["model.train=all"],
    "custom": ["model.name=residual", "model.options={blocks: 1, width: 33}", "data.batch=101"],
}


@dataclass(frozen=True)
class Arithmetic:
    """How a GPU multiplies. README.md has the reasons for the tolerances."""

    capability: str
    precision: str
    # The precision in which the CPU rounds its factors to as many bits.
    on_cpu: str
    loss_tolerance: float


ARITHMETICS = {
    "f32": Arithmetic("75", "f32", "f32", 32 * 2**-24),
    "tf32": Arithmetic("80", "f32", "f16", 2**-11),
    "f16": Arithmetic("80", "f16", "f16", 2**-11),
    "bf16": Arithmetic("80", "bf16", "bf16", 2**-8),
}
CHANGE_TOLERANCE_IN_F32 = 1e-4
TIMES_ERROR_OF_CPU = 3


@dataclass
class TrialResult:
    metrics: dict[str, np.ndarray]
    weights: dict[str, np.ndarray]

    def bits(self):
        return {name: values.tobytes() for name, values in self.weights.items()}


class TrialRunner:
    """Trains one kind of model on one machine."""

    def __init__(self, folder, gpus, kind, *settings):
        self.machine = Machine(folder, gpus)
        self.machine.share_kernels()
        self.kind = kind
        if kind == "resnet":
            # Few images, because the emulator is slow with the wide first layer.
            write_resnet(folder / "resnet")
            write_pictures(folder / "pictures", 30)
        self.spec = write_spec(folder, "mlp" if kind == "regression" else kind)
        # The first step compiles for long.
        self.settings = ["limits.no_progress=1h", *MODELS[kind]]
        if kind == "regression":
            self.settings += ["task=regression", f"data.dataset={DATA}/diabetes.parquet", "data.label=target"]
        if kind == "custom":
            self.machine.binary = str(Path(self.machine.binary).with_name("custom-model"))
        self.settings += settings

    def remove_dropout(self):
        """A GPU draws other numbers than the CPU."""
        if self.kind not in ("linear", "custom", *DECODERS):
            self.settings.append("model.dropout=0")
        if self.kind == "bert":
            config = self.machine.folder / "bert/config.json"
            without = {"hidden_dropout_prob": 0, "attention_probs_dropout_prob": 0}
            config.write_text(json.dumps(json.loads(config.read_text()) | without))

    def arguments(self, *settings):
        return ["run", self.spec, "--quiet", *(f"--set={setting}" for setting in [*self.settings, *settings])]

    def on_gpu(self, *settings):
        self.machine.output(*self.arguments(*settings))
        assert "CUDA" in self.machine.last_trial()["attempt_history"][-1]["numerics"]
        return self.last_result()

    def on_cpu(self, *settings):
        self.machine.output(*self.arguments("resources.gpu=0", *settings))
        return self.last_result()

    def untrained(self):
        rates = ["lr", "body_lr"] if self.kind in FAMILIES else ["lr"]
        return self.on_cpu(*(f"optimizer.{rate}=1e-30" for rate in rates))

    def last_result(self):
        metrics = {}
        for point in json.loads(self.machine.output("trial", "metrics", "last", "-o", "json")):
            metrics.setdefault(point["key"], []).append(point["value"])
        file = self.machine.folder / "weights.safetensors"
        self.machine.output("checkpoint", "export", "last", file)
        weights = {name: np.reshape(values, shape) for name, (shape, values) in read_weights(file).items()}
        file.unlink()
        file.with_suffix(".json").unlink(missing_ok=True)
        return TrialResult({key: np.array(values) for key, values in metrics.items()}, weights)

    def check_against_cpu(self, found, arithmetic, keys=("train.loss", "valid.loss", "test.loss")):
        exact = self.on_cpu()
        untrained = self.untrained()
        allowed = CHANGE_TOLERANCE_IN_F32
        if arithmetic.on_cpu != "f32":
            rounded = self.on_cpu(f"train.precision={arithmetic.on_cpu}")
            allowed = TIMES_ERROR_OF_CPU * max(change_errors(rounded, exact, untrained).values())
        loss = np.max([abs(found.metrics[key] / exact.metrics[key] - 1).max() for key in keys if key in exact.metrics])
        errors = change_errors(found, exact, untrained)
        print(f"losses differ by {loss:.1e}, changes of weights by {max(errors.values()):.1e} of {allowed:.1e} allowed")
        assert loss < arithmetic.loss_tolerance
        assert all(error < allowed for error in errors.values()), errors


def change_errors(found, exact, untrained):
    """The error of each tensor, relative to how much the training has changed the tensor."""
    changes = {name: np.linalg.norm(values - untrained.weights[name]) for name, values in exact.weights.items()}
    # Some gradients are only rounding, such as that of a bias before a batch normalisation.
    least = 0.01 * np.linalg.norm([change for name, change in changes.items() if "running" not in name])
    assert least > 0
    errors = {}
    for name, values in exact.weights.items():
        # Running statistics also change without a learning rate.
        size = np.linalg.norm(values) if "running" in name else changes[name]
        errors[name] = np.linalg.norm(found.weights[name] - values) / max(size, least)
    return errors
