"""G1, G2: for each size, the median milliseconds of Gloo's all-reduce of f32 on loopback, in the slowest process.

usage: gloo_all_reduce.py PROCESSES SECONDS_PER_SIZE BYTES...
"""

import json
import os
import statistics
import sys
import tempfile
import time

import torch
from torch import distributed


def all_reduce_seconds(values: torch.Tensor) -> float:
    values.fill_(0.5)
    distributed.barrier()
    began = time.perf_counter()
    distributed.all_reduce(values)
    seconds = time.perf_counter() - began
    assert values[-1] == 0.5 * distributed.get_world_size(), "the sum is wrong"
    return seconds


def slowest(seconds: list[float]) -> list[float]:
    """The maximum over all processes, at each position."""
    values = torch.tensor(seconds, dtype=torch.float64)
    distributed.all_reduce(values, distributed.ReduceOp.MAX)
    return [float(value) for value in values]


def median_ms(size: int, seconds: float) -> float:
    values = torch.empty(size // 4)
    warm_up = slowest([all_reduce_seconds(values) for _ in range(4)])
    rounds = min(max(int(seconds / warm_up[-1]), 5), 2_000)
    return statistics.median(slowest([all_reduce_seconds(values) for _ in range(rounds)])) * 1e3


def member(rank: int, processes: int, folder: str, seconds: float, sizes: list[int]) -> None:
    torch.set_num_threads(1)
    distributed.init_process_group("gloo", f"file://{folder}/group", rank=rank, world_size=processes)
    times = [median_ms(size, seconds) for size in sizes]
    distributed.destroy_process_group()
    if rank == 0:
        print(json.dumps(times))


if __name__ == "__main__":
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    processes, seconds, sizes = int(sys.argv[1]), float(sys.argv[2]), [int(size) for size in sys.argv[3:]]
    with tempfile.TemporaryDirectory() as folder:
        torch.multiprocessing.spawn(member, (processes, folder, seconds, sizes), processes)
