"""Trains on an array that need not fit into memory: DATA_DIR=... torchrun --nproc-per-node=2 train.py"""

import os
from pathlib import Path

import bonfire
import numpy as np
import torch
import torch.distributed as dist
from torch.nn.functional import mse_loss
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

device = torch.device("cpu")
if torch.cuda.is_available():
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    torch.cuda.set_device(device)
dist.init_process_group("nccl" if device.type == "cuda" else "gloo")

# Each row has its features, and then the number to predict.
rows = np.load(Path(os.environ["DATA_DIR"], "rows.npy"), mmap_mode="c")
train, valid = rows[1000:], torch.tensor(rows[:1000], device=device)
sampler: DistributedSampler[int] = DistributedSampler(train)
loader = DataLoader(train, batch_size=256 // dist.get_world_size(), sampler=sampler)

torch.manual_seed(bonfire.seed)
layers = torch.nn.Sequential(
    torch.nn.Linear(rows.shape[1] - 1, 64), torch.nn.ReLU(), torch.nn.Linear(64, 1)
).to(device)
model = DistributedDataParallel(layers)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
done = 0
if bonfire.resume:
    saved = torch.load(bonfire.resume, map_location=device)
    layers.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    done = saved["epoch"]

for epoch in range(done + 1, bonfire.epochs(default=3) + 1):
    sampler.set_epoch(epoch)
    for batch in loader:
        batch = batch.to(device)
        optimizer.zero_grad()
        mse_loss(model(batch[:, :-1]), batch[:, -1:]).backward()
        optimizer.step()
    if dist.get_rank() == 0:
        state = {"model": layers.state_dict(), "optimizer": optimizer.state_dict()}
        torch.save({"epoch": epoch, **state}, "model.pt")
        bonfire.save("model.pt", epoch=epoch)
        with torch.no_grad():
            loss = mse_loss(layers(valid[:, :-1]), valid[:, -1:])
        bonfire.log(epoch=epoch, val_loss=loss)

dist.destroy_process_group()
