"""A network that tells two spirals apart. Runs by hand, too: PYTHONPATH=../../python python3 train.py --lr 0.01 --width 32"""

import argparse

import bonfire
import torch

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.01)
parser.add_argument("--width", type=int, default=32)
args = parser.parse_args()

torch.manual_seed(0)
device = "cuda" if torch.cuda.is_available() else "cpu"
turn = torch.rand(2000) * 9 + 1
side = torch.arange(2000) % 2
angle = turn + side * torch.pi
points = (
    torch.stack([turn * angle.cos(), turn * angle.sin()], 1) / 10
    + torch.randn(2000, 2) * 0.02
)
points, side = points.to(device), side.float().to(device)
train, valid = slice(0, 1600), slice(1600, 2000)

model = torch.nn.Sequential(
    torch.nn.Linear(2, args.width),
    torch.nn.ReLU(),
    torch.nn.Linear(args.width, args.width),
    torch.nn.ReLU(),
    torch.nn.Linear(args.width, 1),
    torch.nn.Flatten(0),
).to(device)
optimizer = torch.optim.AdamW(model.parameters(), lr=args.lr)
loss_of = torch.nn.BCEWithLogitsLoss()
first = 1
if bonfire.resume:
    saved = torch.load(bonfire.resume, map_location=device)
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    # That has also loaded the learning rate, but a fork or a copy of pbt has a new one.
    for group in optimizer.param_groups:
        group["lr"] = args.lr
    first = saved["epoch"] + 1

for epoch in range(first, bonfire.epochs(default=27) + 1):
    for batch in torch.randperm(1600).split(64):
        optimizer.zero_grad()
        loss = loss_of(model(points[train][batch]), side[train][batch])
        loss.backward()
        optimizer.step()
    torch.save(
        {
            "epoch": epoch,
            "model": model.state_dict(),
            "optimizer": optimizer.state_dict(),
        },
        "model.pt",
    )
    bonfire.save("model.pt", epoch=epoch)
    with torch.no_grad():
        guess = model(points[valid])
        accuracy = ((guess > 0) == (side[valid] > 0)).float().mean()
        bonfire.log(
            epoch=epoch,
            **{"valid.loss": loss_of(guess, side[valid]), "valid.accuracy": accuracy},
        )
    if bonfire.should_stop():
        break
