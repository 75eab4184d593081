"""Trains an mlp with one hidden layer on all rows at once, with given learning rates. Answers each line of JSON."""

import json
import sys

import torch
from safetensors.torch import load_file
from torch.nn import functional


def trained(first_weights, inputs, labels, rates):
    weights = {name: tensor.requires_grad_() for name, tensor in load_file(first_weights).items()}
    optimizer = torch.optim.AdamW(weights.values(), weight_decay=1e-4)
    x, y = torch.tensor(inputs), torch.tensor(labels)
    for rate in rates:
        optimizer.param_groups[0]["lr"] = rate
        optimizer.zero_grad()
        hidden = functional.linear(x, weights["layers.0.dense.weight"], weights["layers.0.dense.bias"]).tanh()
        functional.cross_entropy(
            functional.linear(hidden, weights["output.weight"], weights["output.bias"]), y
        ).backward()
        torch.nn.utils.clip_grad_norm_(weights.values(), 1.0)
        optimizer.step()
    return {name: tensor.flatten().tolist() for name, tensor in weights.items()}


if __name__ == "__main__":
    torch.set_num_threads(1)
    for request in map(json.loads, sys.stdin):
        print(json.dumps(trained(**request)), flush=True)
