"""Runs under `bonfire_observe`: a loaded optimiser must give the rates of a training with the fork's rate."""

import copy
import itertools

import torch
from torch.optim import lr_scheduler as schedules

SCHEDULES = {
    "none": lambda optimizer, lr: None,
    "step": lambda optimizer, lr: schedules.StepLR(optimizer, 2, 0.5),
    "cosine": lambda optimizer, lr: schedules.CosineAnnealingLR(optimizer, 10),
    "warm-up": lambda optimizer, lr: schedules.LambdaLR(optimizer, lambda step: (step + 1) / 10),
    "one cycle": lambda optimizer, lr: schedules.OneCycleLR(optimizer, [lr, lr / 10], total_steps=10),
    "sequence": lambda optimizer, lr: schedules.SequentialLR(
        optimizer, [schedules.LinearLR(optimizer, total_iters=5), schedules.CosineAnnealingLR(optimizer, 5)], [5]
    ),
}


def make(name, lr, decay=0.1):
    groups = [{"params": [torch.ones(1, requires_grad=True)], "lr": rate} for rate in (lr, lr / 10)]
    optimizer = torch.optim.SGD(groups, lr, momentum=0.9, weight_decay=decay)
    return optimizer, SCHEDULES[name](optimizer, lr)


def train(optimizer, scheduler, steps):
    used = []
    for _ in range(steps):
        optimizer.step()
        used += [group[name] for group in optimizer.param_groups for name in ("lr", "weight_decay", "momentum")]
        if scheduler:
            scheduler.step()
    return torch.tensor(used, dtype=torch.float64)


def load(parent, fork):
    for old, new in zip(parent, fork, strict=True):
        if old:
            new.load_state_dict(copy.deepcopy(old.state_dict()))


for name, sets_again in itertools.product(SCHEDULES, [False, True]):
    parent, fresh, fork = make(name, 0.1), make(name, 0.02, 0.3), make(name, 0.02, 0.3)
    train(*parent, 3)
    train(*fresh, 3)
    load(parent, fork)
    if sets_again:
        for group, right in zip(fork[0].param_groups, fresh[0].param_groups, strict=True):
            group["lr"] = right["lr"]
    torch.testing.assert_close(train(*fork, 5), train(*fresh, 5), msg=f"{name} {sets_again}")

# The script makes its scheduler after loading.
for name in "cosine", "warm-up", "one cycle":
    parent, fresh, (optimizer, _) = make(name, 0.1), make(name, 0.02), make("none", 0.02)
    train(*parent, 3)
    train(*fresh, 3)
    load(parent[:1], [optimizer])
    scheduler = SCHEDULES[name](optimizer, 0.02)
    load(parent[1:], [scheduler])
    # As without a fork, the new scheduler has set the rate of the first step.
    train(optimizer, scheduler, 1)
    train(*fresh, 1)
    assert [group["initial_lr"] for group in optimizer.param_groups] == fresh[1].base_lrs, name
    if name != "cosine":
        torch.testing.assert_close(train(optimizer, scheduler, 4), train(*fresh, 4), msg=name)

# Settings that the script has changed while it trained are not the fork's parameters.
parent, fork = make("none", 0.1, 0.7), make("none", 0.02, 0.7)
parent[0].param_groups[0]["weight_decay"] = 0.5
load(parent, fork)
assert train(*fork, 1)[:2].tolist() == [0.02, 0.5]
# The script later goes back to its own best checkpoint.
load(parent, fork)
assert train(*fork, 1)[0] == 0.1
