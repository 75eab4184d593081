"""C1: milliseconds for torch.save and fsync of 1.2 GB: 100 million weights and their two moments.

usage: torch_save.py
"""

import os
import tempfile
import time

import torch

LAYERS, WIDTH = 25, 2_000


def save_ms() -> float:
    parts = ["weights", "first moment", "second moment"]
    state = {part: [torch.rand(WIDTH, WIDTH) for _ in range(LAYERS)] for part in parts}
    with tempfile.NamedTemporaryFile() as file:
        os.sync()  # earlier writes must not count
        began = time.perf_counter()
        torch.save(state, file.name)
        os.fsync(file.fileno())
        seconds = time.perf_counter() - began
        assert os.path.getsize(file.name) >= 4 * len(parts) * LAYERS * WIDTH**2, "the file is too small"
    return seconds * 1e3


if __name__ == "__main__":
    print(save_ms())
