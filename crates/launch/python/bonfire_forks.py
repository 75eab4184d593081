"""Lets a fork, or a copy of pbt, train with its own parameters although it loads its parent's optimiser.

PyTorch stores the settings of optimisers and schedulers with their states. So before an optimiser's first step after
loading, the settings that still have the parent's values get those with which the script has made the optimiser.
"""

# ruff: noqa: B905, programs may have a Python without zip(strict=)
from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

# Schedulers add these to a group of an optimiser.
_RATES_OF_SCHEDULES = ("initial_lr", "max_lr", "min_lr")


def adapt(module: Any, values: list[float], has_new_rate: bool, at_first_step: Callable[[], None]) -> None:
    """`values`: those of the parameters that the fork has changed. `has_new_rate`: whether one is named like a rate."""
    load = module.Optimizer.load_state_dict
    # For each optimiser that has made no step since it has loaded: the settings of its groups before and after.
    loads: WeakKeyDictionary[Any, tuple[list[Any], list[Any]]] = WeakKeyDictionary()
    stepped: WeakSet[Any] = WeakSet()

    @wraps(load)
    def load_state_dict(self: Any, *arguments: Any, **options: Any) -> Any:
        wanted = loads[self][0] if self in loads else _settings(self)
        result = load(self, *arguments, **options)
        # A later load goes back to the fork's own training.
        if self not in stepped:
            loads[self] = wanted, _settings(self)
        return result

    def before_step(optimizer: Any, *_: Any) -> None:
        if not stepped:
            at_first_step()
        stepped.add(optimizer)
        if optimizer in loads:
            _set_again(optimizer, *loads.pop(optimizer), values, has_new_rate)

    module.register_optimizer_step_pre_hook(before_step)
    module.Optimizer.load_state_dict = load_state_dict


def _settings(optimizer: Any) -> list[dict[str, Any]]:
    """The settings of each group that are numbers, or tuples such as Adam's betas."""
    groups = []
    for group in optimizer.param_groups:
        numbers = {name: value for name, value in group.items() if type(value) in (int, float, tuple)}
        for name in ("lr", "initial_lr"):
            with suppress(KeyError, TypeError):
                numbers[name] = float(group[name])  # it may be a tensor
        groups.append(numbers)
    return groups


def _set_again(optimizer: Any, wanted: list[Any], loaded: list[Any], values: list[float], has_new_rate: bool) -> None:
    schedulers = _schedulers(optimizer)
    changes = set()
    for index, (group, new, old, now) in enumerate(zip(optimizer.param_groups, wanted, loaded, _settings(optimizer))):
        # Without a schedule's first rate, another rate in the checkpoint may only have been lowered by the script.
        is_rate_known = has_new_rate or "initial_lr" in new or new.get("lr") in values
        # OneCycleLR ignores the optimiser's rate, and sets its own if it is made after loading.
        is_set_later = "max_lr" in old and "max_lr" not in new
        if is_rate_known and not is_set_later and _set_rate(group, index, new, old, now, schedulers):
            changes.add(f"learning rate {new.get('initial_lr', new['lr']):g}")
        for name in new.keys() & old.keys() - {"lr", *_RATES_OF_SCHEDULES}:
            numbers = new[name] if isinstance(new[name], tuple) else [new[name]]
            if now.get(name) == old[name] != new[name] and any(number in values for number in numbers):
                group[name] = new[name]
                changes.add(f"{name} {new[name]}")
    if changes:
        print(f"bonfire: the training continues with new settings: {', '.join(sorted(changes))}", file=sys.stderr)


def _set_rate(group: Any, index: int, new: Any, old: Any, now: Any, schedulers: list[Any]) -> bool:
    """Scales the group's schedule, which goes on from where it is. Returns whether that was needed."""
    new_first, old_first = (settings.get("initial_lr", settings.get("lr")) for settings in (new, old))
    if not new_first or not old_first or new_first == old_first:
        return False
    factor = new_first / old_first
    stale = [scheduler for scheduler in schedulers if scheduler.base_lrs[index] == old_first]
    # A scheduler that is made after loading begins with the old rate again, and a loaded one may have stepped.
    old_rates = [old_first, old["lr"], *(scheduler.get_last_lr()[index] for scheduler in stale)]
    has_old_rate = now.get("initial_lr", old_first) == old_first and now["lr"] in old_rates and now["lr"] != new_first
    if has_old_rate:
        group["lr"] = group["lr"] * factor
    for name in _RATES_OF_SCHEDULES:
        if name in old and now.get(name) == old[name]:
            group[name] = new.get(name, old[name] * factor)
    for scheduler in stale:
        scheduler.base_lrs[index] = new_first
        scheduler.get_last_lr()[index] = group["lr"]
    return has_old_rate or bool(stale)


def _schedulers(optimizer: Any) -> list[Any]:
    """An optimiser does not know its schedulers."""
    kind = getattr(sys.modules.get("torch.optim.lr_scheduler"), "LRScheduler", ())
    return [one for one in gc.get_objects() if issubclass(type(one), kind) and _is_schedule_of(one, optimizer)]


def _is_schedule_of(scheduler: Any, optimizer: Any) -> bool:
    settings = vars(scheduler)
    groups = optimizer.param_groups
    has_all_groups = all(len(settings.get(name, ())) == len(groups) for name in ("base_lrs", "_last_lr"))
    # The scheduler may have a wrapper of the optimiser, as from accelerate.
    return has_all_groups and getattr(settings.get("optimizer"), "param_groups", None) is groups
