"""Fine-tunes GPT-2 on the tokens of make_tokens.py, with the model split over all processes (FSDP2).

No process ever holds the whole model. The result does not depend on the number of processes, apart
from rounding, so the training can continue on more or fewer. export.py converts its checkpoints.
"""

import argparse
import os
import shutil
from typing import Any

import bonfire
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from safetensors import safe_open
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from transformers import AutoTokenizer, GPT2Config, GPT2LMHeadModel
from transformers.utils import cached_file

parser = argparse.ArgumentParser()
parser.add_argument("--model", default="distilbert/distilgpt2")
parser.add_argument("--lr", type=float, default=1e-4)
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--batch", type=int, default=6, help="windows of all processes")
parser.add_argument("--length", type=int, default=64, help="tokens of each window")
args = parser.parse_args()

device = torch.device("cpu")
if torch.cuda.is_available():
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    torch.cuda.set_device(device)
dist.init_process_group("nccl" if device.type == "cuda" else "gloo")
rank, size = dist.get_rank(), dist.get_world_size()
if args.batch % size:
    parser.error(f"--batch must be a multiple of the number of processes, {size}")

tokenizer = AutoTokenizer.from_pretrained(args.model)


def loader_of(pattern: str, shuffle: bool) -> bonfire.DataLoader:
    windows = bonfire.Dataset(pattern, window=args.length, local="tokens")
    return bonfire.DataLoader(windows, args.batch // size, shuffle, drop_last=True)


train, valid = loader_of("train*", shuffle=True), loader_of("valid*", shuffle=False)

# Dropout would differ with the number of processes.
config = GPT2Config.from_pretrained(
    args.model, attn_pdrop=0.0, embd_pdrop=0.0, resid_pdrop=0.0, use_cache=False
)
with torch.device("meta"):  # takes no memory
    model = GPT2LMHeadModel(config)
mesh = init_device_mesh(device.type, (size,))
for part in [*model.transformer.h, model]:
    fully_shard(part, mesh=mesh)
model.to_empty(device=device)
optimizer = torch.optim.AdamW(model.parameters(), lr=args.lr)


def load_published() -> None:
    """Read only this process's rows of each tensor."""
    with safe_open(cached_file(args.model, "model.safetensors"), "pt") as file:
        stored = set(file.keys())
        for name, weights in model.named_parameters():
            key = name if name in stored else name.removeprefix("transformer.")
            own = weights.detach().to_local()
            first = rank * -(-len(weights) // size)
            own.copy_(file.get_slice(key)[first : first + len(own)])


def state_of_training() -> dict[str, Any]:
    weights, moments = get_state_dict(model, optimizer)
    return {"model": weights, "optimizer": moments, "loader": train.state_dict()}


def loss_of(batch: dict[str, torch.Tensor]) -> torch.Tensor:
    tokens = batch["tokens"].to(device)
    return model(tokens, labels=tokens).loss


if bonfire.resume:
    state = state_of_training()
    dcp.load(state, checkpoint_id=bonfire.resume)
    set_state_dict(
        model,
        optimizer,
        model_state_dict=state["model"],
        optim_state_dict=state["optimizer"],
    )
    # That has also loaded the learning rate, but a fork or a copy of pbt has a new one.
    for group in optimizer.param_groups:
        group["lr"] = args.lr
    train.load_state_dict(state["loader"])
    del state
else:
    load_published()

for epoch in range(train.epoch + 1, args.epochs + 1):
    for batch in train:
        loss_of(batch).backward()
        optimizer.step()
        optimizer.zero_grad()
    with torch.no_grad():
        loss = torch.stack([loss_of(batch) for batch in valid]).mean()
    dist.all_reduce(loss)
    bonfire.log(epoch=epoch, **{"valid.loss": loss / size})

    # Each process writes its own files, and each machine uploads those that it has.
    folder = f"checkpoint-{epoch}"
    dcp.save(state_of_training(), checkpoint_id=folder)
    if rank == 0:
        config.save_pretrained(folder)
        tokenizer.save_pretrained(folder)
    bonfire.save(folder, epoch=epoch, shard=True)
    if rank == 0:
        print(f"saved epoch {epoch} with {size} processes")
    if "BONFIRE_SAVES" in os.environ:  # started by hand, the script keeps its files
        shutil.rmtree(folder, ignore_errors=True)  # all on this machine delete it

dist.destroy_process_group()
