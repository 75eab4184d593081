"""DistributedDataParallel, where the last rank never gets its second batch. The others wait for its gradients."""

import queue

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))


def next_batch(step):
    if step == 1 and dist.get_rank() == dist.get_world_size() - 1:
        queue.Queue().get()
    return torch.rand(8, 4)


def train_step(batch):
    model(batch).sum().backward()


for step in range(2):
    print(f"step {step} of rank {dist.get_rank()}")
    train_step(next_batch(step))
