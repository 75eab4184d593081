#!/usr/bin/env python3
"""How fast PyTorch trains models of bonfire's figures, on batches of random values.

pytorch.py MODEL
    the share of twice one process's samples a second that two reach with DistributedDataParallel and Gloo, one thread each
pytorch.py MODEL THREADS DROPOUT PRECISION
    milliseconds a step of one process

MODEL is mlp, cnn, wide-cnn, transformer, wide-transformer or wide-transformer-256. PRECISION is f32, or bf16 for autocast.
"""

import os
import socket
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial

import torch
import torch.distributed as dist
import torch.multiprocessing as mp
from torch import nn

WINDOWS, STEPS, WIDE_STEPS = 5, 20, 5
VOCABULARY = 257

# A model, its inputs and its labels.
Case = tuple[nn.Module, torch.Tensor, torch.Tensor]


def mlp(dropout: float) -> Case:
    layers = [nn.Linear(784, 512), nn.ReLU(), nn.Dropout(dropout)]
    layers += [nn.Linear(512, 512), nn.ReLU(), nn.Dropout(dropout), nn.Linear(512, 10)]
    return nn.Sequential(*layers), torch.rand(128, 784), torch.randint(0, 10, (128,))


def cnn(first: int, second: int, dropout: float) -> Case:
    """Two convolutions on 28x28. As in bonfire, pooling comes before the activation, and the channels are stored last."""
    layers = [nn.Conv2d(1, first, 3, padding=1), nn.MaxPool2d(2), nn.ReLU()]
    layers += [nn.Conv2d(first, second, 3, padding=1), nn.MaxPool2d(2), nn.ReLU()]
    layers += [nn.Flatten(), nn.Linear(second * 7 * 7, 128), nn.ReLU()]
    layers += [nn.Dropout(dropout), nn.Linear(128, 10)]
    return (
        nn.Sequential(*layers).to(memory_format=torch.channels_last),
        torch.rand(64, 1, 28, 28).to(memory_format=torch.channels_last),
        torch.randint(0, 10, (64,)),
    )


class Layer(nn.Module):
    """Causal attention and a feed-forward network, each after a normalisation."""

    def __init__(self, width: int, heads: int, dropout: float) -> None:
        super().__init__()
        self.heads = heads
        self.dropout = nn.Dropout(dropout)
        self.inputs = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.output = nn.Linear(width, width)
        self.dense = nn.Sequential(
            nn.LayerNorm(width),
            nn.Linear(width, 4 * width),
            nn.GELU(),
            nn.Dropout(dropout),
            nn.Linear(4 * width, width),
        )

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        inputs = self.inputs(x).unflatten(2, (3, self.heads, -1))
        query, key, value = inputs.permute(2, 0, 3, 1, 4)
        attended = nn.functional.scaled_dot_product_attention(
            query, key, value, dropout_p=self.dropout.p, is_causal=True
        )
        x = x + self.dropout(self.output(attended.transpose(1, 2).flatten(2)))
        return x + self.dropout(self.dense(x))


class Transformer(nn.Module):
    def __init__(
        self, layers: int, width: int, heads: int, context: int, dropout: float
    ) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, width)
        self.positions = nn.Embedding(context, width)
        self.layers = nn.Sequential(
            nn.Dropout(dropout),
            *(Layer(width, heads, dropout) for _ in range(layers)),
            nn.LayerNorm(width),
            nn.Linear(width, VOCABULARY),
        )

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        return self.layers(self.tokens(tokens) + self.positions.weight).flatten(0, 1)


def transformer(
    layers: int, width: int, heads: int, rows: int, context: int, dropout: float
) -> Case:
    tokens = torch.randint(0, VOCABULARY, (rows, context))
    labels = torch.randint(0, VOCABULARY, (rows * context,))
    return Transformer(layers, width, heads, context, dropout), tokens, labels


MODELS: dict[str, Callable[[float], Case]] = {
    "mlp": mlp,
    "cnn": partial(cnn, 16, 32),
    "wide-cnn": partial(cnn, 64, 128),
    "transformer": partial(transformer, 2, 64, 4, 32, 64),
    "wide-transformer": partial(transformer, 4, 384, 6, 16, 64),
    "wide-transformer-256": partial(transformer, 4, 384, 6, 4, 256),
}


def train(
    rank: int,
    size: int,
    port: int,
    model: str,
    threads: int,
    dropout: float,
    precision: str,
    times: mp.Queue,
) -> None:
    torch.set_num_threads(threads)
    torch.manual_seed(rank)
    module, inputs, labels = MODELS[model](dropout)
    if size > 1:
        os.environ.update(
            MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), GLOO_SOCKET_IFNAME="lo"
        )
        dist.init_process_group("gloo", rank=rank, world_size=size)
        module = nn.parallel.DistributedDataParallel(module)
    optimizer = torch.optim.AdamW(module.parameters(), lr=1e-3, fused=True)
    windows, steps = [], WIDE_STEPS if model.startswith("wide") else STEPS
    for _ in range(WINDOWS + 1):
        began = time.perf_counter()
        for _ in range(steps):
            optimizer.zero_grad()
            with torch.autocast("cpu", torch.bfloat16, enabled=precision == "bf16"):
                loss = nn.functional.cross_entropy(module(inputs), labels)
            loss.backward()
            optimizer.step()
        windows.append((time.perf_counter() - began) / steps)
    if rank == 0:
        times.put(statistics.median(windows[1:]))
    if size > 1:
        dist.destroy_process_group()


def measure(
    size: int,
    model: str,
    threads: int = 1,
    dropout: float = 0.0,
    precision: str = "f32",
) -> float:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    context = mp.get_context("fork")
    times = context.Queue()
    started = [
        context.Process(
            target=train,
            args=(rank, size, port, model, threads, dropout, precision, times),
        )
        for rank in range(size)
    ]
    for process in started:
        process.start()
    took = times.get(timeout=600)
    for process in started:
        process.join()
    return took


if __name__ == "__main__":
    name, *rest = sys.argv[1:]
    if rest:
        print(measure(1, name, int(rest[0]), float(rest[1]), rest[2]) * 1e3)
    else:
        print(measure(1, name) / measure(2, name))
