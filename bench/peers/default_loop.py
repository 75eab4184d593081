"""Trains a case of default_cases.py with PyTorch, with a validation and a checkpoint after each epoch.

usage: default_loop.py CASE RANKS. It reads rows.npz, and writes the time after each epoch to epochs.json.
"""

import json
import os
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import nn

from default_cases import CASES, CONTEXT, Case
from pytorch import Transformer


def build(model: dict[str, Any]) -> Any:
    if model["kind"] == "transformer":
        return Transformer(model["layers"], model["width"], model["heads"], CONTEXT, 0.0)
    network = nn.Sequential()
    for before, after in pairwise([1, *model.get("channels", [])]):
        network.extend([nn.Conv2d(before, after, 3, padding=1), nn.BatchNorm2d(after), nn.MaxPool2d(2), nn.ReLU()])
    network.append(nn.Flatten())
    widths = [784, *model["hidden"]] if model["kind"] == "mlp" else [49 * model["channels"][-1], 128]
    for before, after in pairwise(widths):
        network.extend([nn.Linear(before, after), nn.ReLU()])
    return network.append(nn.Linear(widths[-1], 10))


def train(rank: int, ranks: int, case: Case, store: str) -> None:
    if ranks > 1:
        torch.set_num_threads(1)  # as under torchrun
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"
        torch.distributed.init_process_group("gloo", store, world_size=ranks, rank=rank)
    torch.manual_seed(1)
    network = build(case.model)
    wrapped = nn.parallel.DistributedDataParallel(network) if ranks > 1 else network
    optimizer = torch.optim.AdamW(network.parameters(), fused=True, **case.optimizer)

    inputs, labels = (torch.from_numpy(array).long() for array in numpy.load("rows.npz").values())
    if case.model["kind"] != "transformer":
        inputs = inputs / 255

    def losses(module: Any, order: Any) -> Any:
        for batch in order.chunk(ranks)[rank].split(case.batch // ranks):
            yield nn.functional.cross_entropy(module(inputs[batch]), labels[batch].flatten())

    first_valid = case.rows - case.rows // 5
    times = []
    for _ in range(case.epochs):
        for loss in losses(wrapped.train(), torch.randperm(first_valid)):
            loss.backward()
            nn.utils.clip_grad_norm_(network.parameters(), 1.0)
            optimizer.step()
            optimizer.zero_grad()
        with torch.inference_mode():
            print(sum(losses(network.eval(), torch.arange(first_valid, case.rows))))
        if rank == 0:
            torch.save({"network": network.state_dict(), "optimizer": optimizer.state_dict()}, "last.pt")
            times.append(time.monotonic())
            Path("epochs.json").write_text(json.dumps(times))
    if ranks > 1:
        torch.distributed.destroy_process_group()


def main(name: str, ranks: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        arguments = (ranks, CASES[name], f"file://{folder}/store")
        if ranks == 1:
            train(0, *arguments)
        else:
            torch.multiprocessing.start_processes(train, arguments, ranks, start_method="fork")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
