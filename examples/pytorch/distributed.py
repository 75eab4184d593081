"""The two spirals again, trained by several processes that share the work (DistributedDataParallel).

Runs by hand, too: PYTHONPATH=../../python torchrun --nproc-per-node 2 distributed.py
"""

import hashlib
import os

import bonfire
import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

has_gpu = torch.cuda.is_available()
dist.init_process_group("nccl" if has_gpu else "gloo")
rank, size = dist.get_rank(), dist.get_world_size()
device = torch.device("cpu")
if has_gpu:
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    torch.cuda.set_device(device)

torch.manual_seed(0)
turn = torch.rand(2000) * 9 + 1
side = torch.arange(2000) % 2
angle = turn + side * torch.pi
points = torch.stack([turn * angle.cos(), turn * angle.sin()], 1) / 10
points, side = points.to(device), side.float().to(device)
train, valid = slice(0, 1600), slice(1600, 2000)

layers = torch.nn.Sequential(
    torch.nn.Linear(2, 64),
    torch.nn.ReLU(),
    torch.nn.Linear(64, 64),
    torch.nn.ReLU(),
    torch.nn.Linear(64, 1),
    torch.nn.Flatten(0),
).to(device)
model = DistributedDataParallel(layers)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
loss_of = torch.nn.BCEWithLogitsLoss()
first = 1
if bonfire.resume:
    saved = torch.load(bonfire.resume, map_location=device)
    layers.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    first = saved["epoch"] + 1

for epoch in range(first, bonfire.epochs(default=20) + 1):
    torch.manual_seed(epoch)  # all processes shuffle alike, and each takes its part
    for batch in torch.randperm(1600)[rank::size].split(64 // size):
        optimizer.zero_grad()
        loss_of(model(points[train][batch]), side[train][batch]).backward()
        optimizer.step()
    # Only the first process reports and saves.
    with torch.no_grad():
        loss = loss_of(layers(points[valid]), side[valid])
    bonfire.log(epoch=epoch, **{"valid.loss": loss})
    if rank == 0:
        state = {"model": layers.state_dict(), "optimizer": optimizer.state_dict()}
        torch.save({"epoch": epoch, **state}, "model.pt")
        bonfire.save("model.pt", epoch=epoch)

weights = b"".join(p.detach().cpu().numpy().tobytes() for p in layers.parameters())
print(f"weights {size} {hashlib.sha256(weights).hexdigest()}", flush=True)
dist.destroy_process_group()
