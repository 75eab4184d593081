#!/usr/bin/env python3
"""One of two processes that train an MLP with DistributedDataParallel and Gloo, one thread each.

ddp.py RANK ADDRESS ROWS.csv WIDTH LAYERS BATCH EPOCHS SEED

Prints JSON: the time of each step, and the time and validation loss of each epoch, in seconds since the first step.
"""

import json
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn


def main() -> None:
    rank, address, path = int(sys.argv[1]), sys.argv[2], Path(sys.argv[3])
    width, layers, batch, epochs, seed = map(int, sys.argv[4:])
    torch.set_num_threads(1)
    torch.manual_seed(seed)
    lines = path.read_text().splitlines()[1:]
    rows = torch.tensor([[float(cell) for cell in line.split(",")] for line in lines])
    # As in bonfire, all columns are standardised, and a fifth of the rows is for validation.
    rows = (rows - rows.mean(0)) / rows.std(0)
    valid, train = rows[: len(rows) // 5], rows[len(rows) // 5 :]
    modules = []
    for inputs in [rows.shape[1] - 1] + [width] * (layers - 1):
        modules += [nn.Linear(inputs, width), nn.ReLU()]
    dist.init_process_group("gloo", f"tcp://{address}", rank=rank, world_size=2)
    net = nn.Sequential(*modules, nn.Linear(width, 1))
    model = nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4)
    ends: list[float] = []
    losses = []
    for _ in range(epochs):
        for part in train[torch.randperm(len(train))].split(batch):
            own = part[rank::2]
            optimizer.zero_grad()
            nn.functional.mse_loss(model(own[:, :-1]), own[:, -1:]).backward()
            optimizer.step()
            ends.append(time.perf_counter())
        with torch.no_grad():
            own = valid[rank::2]
            loss = nn.functional.mse_loss(net(own[:, :-1]), own[:, -1:])
        dist.all_reduce(loss)
        losses.append((time.perf_counter() - ends[0], loss.item() / 2))
    dist.destroy_process_group()
    print(json.dumps({"steps": [end - ends[0] for end in ends], "losses": losses}), flush=True)
    os._exit(0)  # a normal exit now and then aborts in PyTorch's threads


if __name__ == "__main__":
    main()
