"""T2b: PyTorch's milliseconds for an early and for a late step of one training on real data, on one thread.

usage: late_steps.py mlp|cnn IMAGES.jsonl, or late_steps.py transformer TEXT
"""

import json
import statistics
import sys
import time
from pathlib import Path

import torch

from pytorch import MODELS

EARLY, LATE = slice(100, 500), slice(1_500, 1_900)


def read_rows(path: Path, shape: torch.Size) -> tuple[torch.Tensor, torch.Tensor]:
    """The inputs, each of this shape, and their labels."""
    if path.suffix == ".jsonl":
        rows = [json.loads(line) for line in path.read_text().splitlines()]
        images = torch.tensor([row["image"] for row in rows]) / 255
        return images.reshape(-1, *shape), torch.tensor([row["label"] for row in rows])
    windows = torch.tensor(list(path.read_bytes())).unfold(0, shape[0] + 1, shape[0])
    return windows[:, :-1], windows[:, 1:]


def main(name: str, path: str) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(1)
    model, batch, _ = MODELS[name](0.0)
    inputs, labels = read_rows(Path(path), batch.shape[1:])
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3, weight_decay=1e-4, fused=True)
    milliseconds = []
    for _ in range(LATE.stop):
        began = time.perf_counter()
        rows = torch.randint(len(labels), batch.shape[:1])
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs[rows]), labels[rows].flatten()).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        milliseconds.append(1e3 * (time.perf_counter() - began))
    print(json.dumps([statistics.median(milliseconds[steps]) for steps in (EARLY, LATE)]))


if __name__ == "__main__":
    main(*sys.argv[1:])
