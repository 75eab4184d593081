#!/usr/bin/env python3
"""How fast PyTorch trains models of bonfire's figures, on batches of random values.

pytorch.py MODEL                  the share of twice one process's samples a second that two reach with DistributedDataParallel
                                  and Gloo, one thread each
pytorch.py MODEL THREADS DROPOUT  milliseconds a step of one process

MODEL is mlp, cnn or transformer.
"""

import os
import socket
import statistics
import sys
import time

import torch
import torch.distributed as dist
import torch.multiprocessing as mp
from torch import nn

WINDOWS, STEPS = 5, 20
VOCABULARY = 257


def mlp(dropout: float) -> tuple[nn.Module, torch.Tensor, torch.Tensor]:
    layers = [nn.Linear(784, 512), nn.ReLU(), nn.Dropout(dropout)]
    layers += [nn.Linear(512, 512), nn.ReLU(), nn.Dropout(dropout), nn.Linear(512, 10)]
    return nn.Sequential(*layers), torch.rand(128, 784), torch.randint(0, 10, (128,))


def cnn(dropout: float) -> tuple[nn.Module, torch.Tensor, torch.Tensor]:
    """16 and 32 channels on 28x28. As in bonfire, pooling comes before the activation, and the channels are stored last."""
    layers = [nn.Conv2d(1, 16, 3, padding=1), nn.MaxPool2d(2), nn.ReLU()]
    layers += [nn.Conv2d(16, 32, 3, padding=1), nn.MaxPool2d(2), nn.ReLU()]
    layers += [nn.Flatten(), nn.Linear(32 * 7 * 7, 128), nn.ReLU()]
    layers += [nn.Dropout(dropout), nn.Linear(128, 10)]
    return (
        nn.Sequential(*layers).to(memory_format=torch.channels_last),
        torch.rand(64, 1, 28, 28).to(memory_format=torch.channels_last),
        torch.randint(0, 10, (64,)),
    )


class Transformer(nn.Module):
    """Two layers of width 64 on 64 bytes."""

    def __init__(self, dropout: float) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, 64)
        self.positions = nn.Embedding(64, 64)
        self.dropout = nn.Dropout(dropout)
        layer = nn.TransformerEncoderLayer(
            64, 4, 256, dropout, "gelu", batch_first=True, norm_first=True
        )
        self.layers = nn.TransformerEncoder(
            layer, 2, nn.LayerNorm(64), enable_nested_tensor=False
        )
        self.head = nn.Linear(64, VOCABULARY)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        mask = nn.Transformer.generate_square_subsequent_mask(64)
        x = self.dropout(self.tokens(tokens) + self.positions.weight)
        return self.head(self.layers(x, mask, is_causal=True)).flatten(0, 1)


def transformer(dropout: float) -> tuple[nn.Module, torch.Tensor, torch.Tensor]:
    tokens = torch.randint(0, VOCABULARY, (32, 64))
    return Transformer(dropout), tokens, torch.randint(0, VOCABULARY, (32 * 64,))


def train(
    rank: int,
    size: int,
    port: int,
    model: str,
    threads: int,
    dropout: float,
    times: mp.Queue,
) -> None:
    torch.set_num_threads(threads)
    torch.manual_seed(rank)
    models = {"mlp": mlp, "cnn": cnn, "transformer": transformer}
    module, inputs, labels = models[model](dropout)
    if size > 1:
        os.environ.update(
            MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), GLOO_SOCKET_IFNAME="lo"
        )
        dist.init_process_group("gloo", rank=rank, world_size=size)
        module = nn.parallel.DistributedDataParallel(module)
    optimizer = torch.optim.AdamW(module.parameters(), lr=1e-3)
    windows = []
    for _ in range(WINDOWS + 1):
        began = time.perf_counter()
        for _ in range(STEPS):
            optimizer.zero_grad()
            nn.functional.cross_entropy(module(inputs), labels).backward()
            optimizer.step()
        windows.append(time.perf_counter() - began)
    if rank == 0:
        times.put(statistics.median(windows[1:]))
    if size > 1:
        dist.destroy_process_group()


def measure(size: int, model: str, threads: int = 1, dropout: float = 0.0) -> float:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    context = mp.get_context("fork")
    times = context.Queue()
    started = [
        context.Process(
            target=train, args=(rank, size, port, model, threads, dropout, times)
        )
        for rank in range(size)
    ]
    for process in started:
        process.start()
    took = times.get(timeout=120)
    for process in started:
        process.join()
    return took


if __name__ == "__main__":
    name, *rest = sys.argv[1:]
    if rest:
        print(measure(1, name, int(rest[0]), float(rest[1])) / STEPS * 1e3)
    else:
        print(measure(1, name) / measure(2, name))
