"""The networks of cases.rs in PyTorch. Measures how much autocast changes the gradient of each parameter.

Arguments: the folder with the weights and the batch of each case, and the file for the results.
"""

import json
import math
import sys
from collections.abc import Callable
from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import Tensor
from torch.nn import functional

HEADS = 2
PAD = 256
Activation = Callable[[Tensor], Tensor]


class Networks:
    def __init__(self, weights: dict[str, Tensor]) -> None:
        self.weights = weights

    def get(self, layer: str, *names: str) -> list[Tensor]:
        return [self.weights[f"{layer}.{name}"] for name in names]

    def dense(self, layer: str, x: Tensor) -> Tensor:
        weight, bias = self.get(layer, "weight", "bias")
        return functional.linear(x, weight.T, bias)

    def layer_norm(self, layer: str, x: Tensor) -> Tensor:
        # In f32, as autocast does on a GPU. On a CPU, it would add the parameters' gradients in 16 bits.
        return functional.layer_norm(x.float(), x.shape[-1:], *self.get(layer, "gamma", "beta"))

    def norm(self, block: str, x: Tensor) -> Tensor:
        if f"{block}.norm.batch_norm.gamma" in self.weights:
            parameters = self.get(f"{block}.norm.batch_norm", "gamma", "beta")
            return functional.batch_norm(x, None, None, *parameters, training=True)
        if x.dim() == 4:
            return functional.group_norm(x, 1, *self.get(f"{block}.norm.group_norm", "gamma", "beta"))
        return self.layer_norm(f"{block}.norm.layer_norm", x)

    def mlp(self, x: Tensor, activation: Activation) -> Tensor:
        for layer in ["layers.0", "layers.1"]:
            x = activation(self.norm(layer, self.dense(f"{layer}.dense", x)))
        return self.dense("output", x)

    def cnn(self, x: Tensor, activation: Activation) -> Tensor:
        x = x.view(-1, 3, 32, 32)
        for block in ["blocks.0", "blocks.1"]:
            x = functional.conv2d(x, *self.get(f"{block}.conv", "weight", "bias"), padding=1)
            x = activation(functional.max_pool2d(self.norm(block, x), 2))
        return self.dense("output", activation(self.dense("dense", x.flatten(1))))

    def attention(self, layer: str, x: Tensor, visible: Tensor) -> Tensor:
        parts = [self.dense(f"{layer}.{name}", x) for name in ["query", "key", "value"]]
        query, key, value = (part.unflatten(2, (HEADS, -1)).transpose(1, 2) for part in parts)
        context = functional.scaled_dot_product_attention(query, key, value, visible)
        return self.dense(f"{layer}.output", context.transpose(1, 2).flatten(2))

    def transformer(self, tokens: Tensor, visible: Tensor) -> Tensor:
        layer = "encoder.layers.0"
        x = functional.embedding(tokens, self.weights["tokens.weight"]) + self.weights["positions.weight"]
        x = x + self.attention(f"{layer}.mha", self.layer_norm(f"{layer}.norm_2", x), visible)
        wide = self.dense(f"{layer}.pwff.linear_inner", self.layer_norm(f"{layer}.norm_1", x))
        return self.layer_norm("norm", x + self.dense(f"{layer}.pwff.linear_outer", functional.gelu(wide)))

    def decoder(self, tokens: Tensor) -> Tensor:
        visible = torch.ones(tokens.shape[1], tokens.shape[1], dtype=torch.bool).tril()
        return self.dense("output", self.transformer(tokens, visible).flatten(0, 1))

    def encoder(self, tokens: Tensor) -> Tensor:
        is_token = tokens != PAD
        return self.dense("output", mean(self.transformer(tokens, is_token[:, None, None]), is_token))

    def bert(self, tokens: Tensor) -> Tensor:
        def norm(layer: str, x: Tensor) -> Tensor:
            return functional.layer_norm(x, x.shape[-1:], *self.get(layer, "weight", "bias"), eps=1e-12)

        layer, is_token = "body.layers.0", tokens >= 0
        words, positions, types = self.get("body", "words.weight", "positions.weight", "types.weight")
        x = norm("body.embeddings_norm", functional.embedding(tokens.clamp_min(0), words) + positions + types[0])
        x = norm(f"{layer}.attention_norm", x + self.attention(f"{layer}.attention", x, is_token[:, None, None]))
        dense = self.dense(f"{layer}.outer", functional.gelu(self.dense(f"{layer}.inner", x)))
        return self.dense("head", mean(norm(f"{layer}.outer_norm", x + dense), is_token))

    def dinov2(self, x: Tensor) -> Tensor:
        def norm(layer: str, x: Tensor) -> Tensor:
            return functional.layer_norm(x, x.shape[-1:], *self.get(layer, "weight", "bias"), eps=1e-6)

        patches = x.view(-1, 3, 8, 8, 8, 8).permute(0, 2, 4, 3, 5, 1).reshape(len(x), 64, -1)
        class_token, positions = self.get("body", "class_token", "positions")
        x = torch.cat([class_token.expand(len(x), 1, -1), self.dense("body.patches", patches).float()], 1) + positions
        layer, visible = "body.layers.0", torch.ones(65, 65, dtype=torch.bool)
        attention_scale, outer_scale = self.get(layer, "attention_scale", "outer_scale")
        x = x + attention_scale * self.attention(f"{layer}.attention", norm(f"{layer}.attention_norm", x), visible)
        inner = functional.gelu(self.dense(f"{layer}.inner", norm(f"{layer}.outer_norm", x)))
        x = x + outer_scale * self.dense(f"{layer}.outer", inner)
        return self.dense("head", norm("body.norm", x[:, 0]))

    def resnet(self, x: Tensor) -> Tensor:
        def conv(layer: str, x: Tensor, stride: int = 1) -> Tensor:
            kernel, *norm = self.get(layer, "kernel", "running_mean", "running_var", "weight", "bias")
            x = functional.conv2d(x, kernel.permute(3, 2, 0, 1).contiguous(), None, stride, len(kernel) // 2)
            return functional.batch_norm(x, *norm)

        x = functional.max_pool2d(conv("body.stem", x.view(-1, 3, 128, 128), 2).relu(), 3, 2, 1)
        for stage in range(4):
            block = f"body.stages.{stage}.0"
            inner = conv(f"{block}.convs.1", conv(f"{block}.convs.0", x).relu(), 2 if stage else 1).relu()
            x = (conv(f"{block}.convs.2", inner) + (conv(f"{block}.downsample", x, 2) if stage else x)).relu()
        return self.dense("head", x.mean((2, 3)))


def mean(x: Tensor, is_token: Tensor) -> Tensor:
    return (x * is_token[..., None]).sum(1) / is_token.sum(1, keepdim=True)


CASES: dict[str, Callable[[Networks, Tensor], Tensor]] = {
    "linear": lambda networks, x: networks.dense("output", x),
    "mlp-batch": lambda networks, x: networks.mlp(x, functional.gelu),
    "mlp-layer": lambda networks, x: networks.mlp(x, functional.silu),
    "cnn-batch": lambda networks, x: networks.cnn(x, torch.relu),
    "cnn-layer": lambda networks, x: networks.cnn(x, torch.tanh),
    "decoder": Networks.decoder,
    "encoder": Networks.encoder,
    "resnet": Networks.resnet,
    "bert": Networks.bert,
    "dinov2": Networks.dinov2,
}


def gradients(folder: Path, case: str, dtype: torch.dtype) -> dict[str, Tensor]:
    weights = load_file(folder / f"{case}.safetensors")
    parameters = {name: weights[name].requires_grad_() for name in sorted(weights) if ".running_" not in name}
    batch = json.loads((folder / f"{case}.json").read_text())
    x, target = torch.tensor(batch["input"]).view(batch["rows"], -1), torch.tensor(batch["target"])
    with torch.autocast("cpu", dtype, enabled=dtype != torch.float32):
        loss = functional.cross_entropy(CASES[case](Networks(weights), x), target, reduction="sum")
    factor = 1024.0 if dtype == torch.float16 else 1.0
    while True:  # like GradScaler, until nothing overflows
        found = torch.autograd.grad(loss * factor, list(parameters.values()), retain_graph=True)
        if all(gradient.isfinite().all() for gradient in found):
            return {name: gradient / factor / len(target) for name, gradient in zip(parameters, found, strict=True)}
        factor /= 4


def main(folder: Path, results: Path) -> None:
    blocks = []
    for case in CASES:
        exact, *halves = (gradients(folder, case, dtype) for dtype in [torch.float32, torch.bfloat16, torch.float16])
        lines = []
        for name, gradient in exact.items():
            norms = [float(values.norm()) for values in [gradient, *(half[name] - gradient for half in halves)]]
            assert all(map(math.isfinite, norms))
            lines.append(f'    "{name}": [{", ".join(f"{norm:.5g}" for norm in norms)}]')
        blocks.append(f'  "{case}": {{\n' + ",\n".join(lines) + "\n  }")
    results.write_text("{\n" + ",\n".join(blocks) + "\n}\n")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
