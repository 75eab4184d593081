"""Classifies photographs that need not fit on any one disk. By hand: torchrun --nproc-per-node=2 train.py"""

import io
import os
from typing import Any

import bonfire
import numpy as np
import torch
import torch.distributed as dist
from PIL import Image
from torch import nn

BATCH_SIZE = 48  # of all processes together
SAVE_STEPS = 10  # with a real dataset, every few minutes


def decode(row: dict[str, Any]) -> tuple[torch.Tensor, int]:
    image = Image.open(io.BytesIO(row["bytes"])).convert("RGB").resize((32, 32))
    return torch.tensor(np.array(image)).permute(2, 0, 1) / 255 - 0.5, row["label"]


def main() -> None:
    device = torch.device("cpu")
    if torch.cuda.is_available():
        device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
        torch.cuda.set_device(device)
    dist.init_process_group("nccl" if device.type == "cuda" else "gloo")

    size = BATCH_SIZE // dist.get_world_size()
    train = bonfire.Dataset("train/*.jpg", decode, local="photos")
    loader = bonfire.DataLoader(train, batch_size=size, shuffle=True, num_workers=2)
    valid = bonfire.Dataset("valid/*", decode, local="photos", classes=train.classes)

    torch.manual_seed(bonfire.seed)
    layers = nn.Sequential(
        nn.Conv2d(3, 16, 3, stride=2),
        nn.ReLU(),
        nn.AdaptiveMaxPool2d(1),
        nn.Flatten(),
        nn.Linear(16, len(train.classes)),
    ).to(device)
    model = nn.parallel.DistributedDataParallel(layers)
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
    parts = {"model": layers, "optimizer": optimizer, "loader": loader}
    step = 0
    if bonfire.resume:
        saved = torch.load(bonfire.resume, map_location=device)
        for name, part in parts.items():
            part.load_state_dict(saved[name])
        step = saved["step"]

    def save() -> None:
        if dist.get_rank() == 0:
            state = {name: part.state_dict() for name, part in parts.items()}
            torch.save({"step": step, **state}, "model.pt")
            bonfire.save("model.pt", epoch=step / len(loader), step=step)

    for epoch in range(loader.epoch, bonfire.epochs(default=3)):
        for images, labels in loader:
            optimizer.zero_grad()
            scores = model(images.to(device))
            nn.functional.cross_entropy(scores, labels.to(device)).backward()
            optimizer.step()
            step += 1
            if step % SAVE_STEPS == 0 and step % len(loader):
                save()

        # Each process validates its own share.
        right = torch.tensor(0, device=device)
        with torch.no_grad():
            for images, labels in bonfire.DataLoader(valid, batch_size=size):
                guesses = layers(images.to(device)).argmax(1)
                right += (guesses == labels.to(device)).sum()
        dist.all_reduce(right)
        bonfire.log(epoch=epoch + 1, step=step, accuracy=right / len(valid))
        save()

    dist.destroy_process_group()


if __name__ == "__main__":
    main()
