"""Fits a wave with DistributedDataParallel: torchrun --nproc-per-node=2 train.py --lr 0.01"""

import argparse
import os
from pathlib import Path

import torch
import torch.distributed as dist
from torch.nn.functional import mse_loss
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.01)
parser.add_argument("--epochs", type=int, default=10)
args = parser.parse_args()

device = torch.device("cpu")
if torch.cuda.is_available():
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    torch.cuda.set_device(device)
dist.init_process_group("nccl" if device.type == "cuda" else "gloo")

torch.manual_seed(0)
x = torch.rand(1200, 1, device=device) * 6 - 3
y = x.sin()
train = TensorDataset(x[:1000], y[:1000])
sampler = DistributedSampler(train)
loader = DataLoader(train, batch_size=50, sampler=sampler)

layers = torch.nn.Sequential(
    torch.nn.Linear(1, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1)
).to(device)
model = DistributedDataParallel(layers)
optimizer = torch.optim.Adam(model.parameters(), lr=args.lr)

for epoch in range(1, args.epochs + 1):
    sampler.set_epoch(epoch)
    for rows, targets in loader:
        optimizer.zero_grad()
        mse_loss(model(rows), targets).backward()
        optimizer.step()
    if dist.get_rank() == 0:
        with torch.no_grad():
            loss = mse_loss(layers(x[1000:]), y[1000:])
        print(f"epoch {epoch} val_loss {loss:.6f}")
        Path("runs").mkdir(exist_ok=True)
        torch.save(layers.state_dict(), "runs/last.pt")

dist.destroy_process_group()
