"""A trial of whole_search.py in plain PyTorch. Ray Tune calls `train`, and bonfire can run the file as a script."""

import argparse
import math
from collections.abc import Callable
from itertools import pairwise
from typing import Any

import numpy
import torch
from torch import nn

EPOCHS = 9
WARMUP = 0.05


def build(kind: str, first: int, second: int, dropout: float) -> Any:
    network = nn.Sequential()
    if kind == "transformer":
        from pytorch import Transformer

        network.append(Transformer(second, first, 4, 64, dropout))
        for embedding in [network[0].tokens, network[0].positions]:
            nn.init.normal_(embedding.weight, std=0.02)
        return network

    widths = [784, first, second]
    if kind == "cnn":
        for before, after in pairwise([1, first, second]):
            network.extend([nn.Conv2d(before, after, 3, padding=1), nn.BatchNorm2d(after), nn.ReLU(), nn.MaxPool2d(2)])
        widths = [49 * second, 128]
    network.append(nn.Flatten())
    for before, after in pairwise(widths):
        network.extend([nn.Linear(before, after), nn.ReLU(), nn.Dropout(dropout)])
    return network.append(nn.Linear(widths[-1], 10)).to(memory_format=torch.channels_last)


def train(kind: str, rows: str, config: dict[str, Any], report: Callable[[int, float], None]) -> None:
    torch.set_num_threads(1)
    x, y, valid_x, valid_y = (torch.from_numpy(array).long() for array in numpy.load(rows).values())
    if kind != "transformer":
        pixels = x.float()
        x, valid_x = ((part - pixels.mean()) / pixels.std() for part in (x, valid_x))

    network = build(kind, config["first"], config["second"], config["dropout"])
    optimizer = torch.optim.AdamW(network.parameters(), config["lr"], weight_decay=config["decay"], fused=True)
    steps = EPOCHS * math.ceil(len(x) / config["batch"])

    def factor(step: int) -> float:
        cooled = max(0, step / steps - WARMUP) / (1 - WARMUP)
        return float(min((step + 1) / (WARMUP * steps), (1 + math.cos(math.pi * cooled)) / 2))

    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, factor)
    for epoch in range(1, EPOCHS + 1):
        network.train()
        for batch in torch.randperm(len(x)).split(config["batch"]):
            optimizer.zero_grad()
            nn.functional.cross_entropy(network(x[batch]), y[batch].flatten()).backward()
            nn.utils.clip_grad_norm_(network.parameters(), 1.0)
            optimizer.step()
            schedule.step()

        network.eval()
        with torch.inference_mode():
            outputs = torch.cat([network(part) for part in valid_x.split(256)])
        report(epoch, nn.functional.cross_entropy(outputs, valid_y.flatten()).item())


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    for name in ["lr", "decay", "dropout", "batch", "first", "second"]:
        parser.add_argument(f"--{name}", type=int if name in ("batch", "first", "second") else float)
    train("mlp", "rows.npz", vars(parser.parse_args()), lambda epoch, loss: print(f"epoch {epoch} loss {loss}"))
