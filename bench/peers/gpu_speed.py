#!/usr/bin/env python3
"""Samples per second of ResNet-50 and BERT-base on one GPU: those of `bonfire worker check --speed`, and PyTorch's.

`scripts/bench.sh gpu-speed` runs this. BONFIRE_BIN names the binary, and CUDA_VISIBLE_DEVICES the GPU.

PyTorch trains the networks of transformers as bonfire trains its own: with AdamW, fixed statistics of the batch
normalisation, and a copy of the batch in each step. It has its usual options for speed, but no torch.compile.
"""

import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch
import transformers

CLASSES = 10
MEASURING_SECONDS = 4.0
FORMATS = {"f32": torch.float32, "bf16": torch.bfloat16, "f16": torch.float16}

# A module, its batch in main memory, and the function that turns its output into one vector for each row.
Network = tuple[Any, Any, Callable[[Any], Any]]


def resnet(rows: int) -> Network:
    body = transformers.ResNetModel(transformers.ResNetConfig()).eval()
    for weight in body.parameters():
        # With fixed statistics, the default weights would let the values grow beyond f16.
        if weight.dim() == 4:
            bound = math.sqrt(3 / weight[0].numel())
            torch.nn.init.uniform_(weight, -bound, bound)
    images = (2 * torch.rand(rows, 3, 224, 224) - 1).to(memory_format=torch.channels_last)
    return body.to(memory_format=torch.channels_last), images, lambda output: output.pooler_output.flatten(1)


def bert(rows: int) -> Network:
    body = transformers.BertModel(transformers.BertConfig(), add_pooling_layer=False).train()
    return body, torch.randint(1, 251, (rows, 128)), lambda output: output.last_hidden_state.mean(1)


# With the number of their features.
NETWORKS = {"ResNet-50": (resnet, 2048), "BERT-base": (bert, 768)}


def samples_per_second(case: dict[str, Any], device: str) -> float:
    """Measures a line of bonfire's report in the same way: rounds of twice as many steps, until one is long enough."""
    build, width = NETWORKS[case["model"]]
    body, inputs, features = build(case["batch"])
    head, labels = torch.nn.Linear(width, CLASSES), torch.randint(0, CLASSES, (case["batch"],))
    parameters = [*body.to(device).parameters(), *head.to(device).parameters()]
    count = sum(parameter.numel() for parameter in parameters)
    if count != case["parameters"]:
        sys.exit(f"{case['model']} has {case['parameters']} parameters in bonfire, but {count} in PyTorch")
    if device == "cuda":
        inputs, labels = inputs.pin_memory(), labels.pin_memory()
    optimizer = torch.optim.AdamW(parameters, lr=1e-5, fused=True)
    scaler = torch.amp.GradScaler(device, enabled=case["precision"] == "f16")

    def train(steps: int) -> float:
        began = time.perf_counter()
        for _ in range(steps):
            with torch.autocast(device, FORMATS[case["precision"]], enabled=case["precision"] != "f32"):
                outputs = head(features(body(inputs.to(device, non_blocking=True))))
                loss = torch.nn.functional.cross_entropy(outputs, labels.to(device, non_blocking=True))
            optimizer.zero_grad()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
        if not math.isfinite(loss.item()):  # waits for the GPU
            sys.exit(f"PyTorch's loss of {case['model']} in {case['precision']} is not finite")
        return time.perf_counter() - began

    steps = 2
    train(steps)
    while (seconds := train(steps)) < MEASURING_SECONDS:
        steps *= 2
    return float(steps * case["batch"] / seconds)


def compare(cases: list[dict[str, Any]], device: str | None) -> Iterator[dict[str, Any]]:
    """A line of the benchmark for each speed that bonfire has measured. Without a device, it has no peer."""
    for case in cases:
        name = f"U9 {case['model']} in {case['precision']}, batches of {case['batch']}"
        if case["skipped"]:
            print(f"{name}: {case['skipped']}", file=sys.stderr)
            continue
        ours, theirs = case["samples_per_second"], None
        try:
            theirs = samples_per_second(case, device) if device else None
        except torch.OutOfMemoryError:
            print(f"{name}: PyTorch is out of GPU memory", file=sys.stderr)
        row = {"name": name, "value": ours, "unit": "samples/s"}
        row |= {"peer": theirs and f"PyTorch {torch.__version__}", "peer_value": theirs}
        yield row | {"ratio": theirs and ours / theirs, "ratio_low": None, "runs": 1, "load": os.getloadavg()[0]}


def main() -> None:
    command = [os.environ["BONFIRE_BIN"], "worker", "check", "--speed", "-o", "json"]
    checked = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if checked.returncode != 0:
        sys.exit(f"{checked.stdout}bonfire worker check has failed, so its speed would mean nothing")
    gpu = json.loads(checked.stdout)["gpus"][0]
    print(f"{gpu['device']}: {gpu['numerics']}", file=sys.stderr)
    has_gpu = torch.cuda.is_available()
    if not has_gpu:
        print("this PyTorch needs a GPU of NVIDIA, and driver 580 or newer", file=sys.stderr)
    torch.set_float32_matmul_precision("high")  # TF32, as in bonfire
    torch.backends.cudnn.benchmark = True
    for row in compare(gpu["speed"], "cuda" if has_gpu else None):
        print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
