"""Keeps the parameters of a fork, or of a copy of pbt, when it loads a checkpoint.

PyTorch stores the settings of optimisers and schedulers with their states, so loading brings back
those of the trial that was copied. The callbacks save the settings with which a training began,
and set those again that the script has now chosen differently.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import bonfire

Settings = dict[str, Any]


def read(optimizers: Iterable[Any], schedulers: Iterable[Any]) -> Settings:
    """The settings of new optimisers and schedulers, in a form that JSON does not change."""
    settings = {
        "parameters": bonfire._params,
        "groups": [_numbers(group) for group in _groups(optimizers)],
        "schedulers": [_numbers(vars(one)) for one in _nested(schedulers)],
    }
    return dict(json.loads(json.dumps(settings)))


def apply(
    saved: Settings | None,
    wanted: Settings | None,
    optimizers: Iterable[Any],
    schedulers: Iterable[Any],
) -> None:
    """Change loaded optimisers and schedulers where `wanted` differs from `saved`."""
    if saved and saved["parameters"] == bonfire._params:
        return
    groups = _groups(optimizers)
    nested = list(_nested(schedulers))
    if not wanted or len(wanted["groups"]) != len(groups):
        _tell(
            "the optimiser may have the settings of the checkpoint, such as its learning rate"
        )
        return
    if not saved:
        # Earlier versions saved no settings, but schedulers note the first learning rate.
        rates = [
            {"lr": group["initial_lr"]} if "initial_lr" in group else {}
            for group in groups
        ]
        saved = {"groups": rates, "schedulers": []}
    changes = set()
    for group, old, new in zip(groups, saved["groups"], wanted["groups"]):
        # A schedule may begin with zero.
        key = "initial_lr" if "initial_lr" in old else "lr"
        first, next_first = old.get(key), new.get("initial_lr", new.get("lr"))
        if first is not None and first != next_first:
            # The schedule goes on from where it is.
            group["lr"] = next_first * (group["lr"] / first if first else 1)
            changes.add(f"learning rate {next_first:g}")
            if "initial_lr" in group:
                group["initial_lr"] = next_first
        for name in _changed(old, new) - {"lr", "initial_lr"}:
            is_tuple = isinstance(group[name], tuple)
            group[name] = tuple(new[name]) if is_tuple else new[name]
            changes.add(f"{name} {new[name]}")
    for index, (scheduler, new) in enumerate(zip(nested, wanted["schedulers"])):
        old = saved["schedulers"][index] if index < len(saved["schedulers"]) else {}
        for name in _changed(old, new) | ({"base_lrs"} & new.keys()):
            setattr(scheduler, name, new[name])
        if "_last_lr" in vars(scheduler):
            scheduler._last_lr = [
                group["lr"] for group in _groups([scheduler.optimizer])
            ]
    if changes:
        _tell(f"the training continues with new settings: {', '.join(sorted(changes))}")


def _groups(optimizers: Iterable[Any]) -> list[dict[str, Any]]:
    return [group for one in optimizers for group in getattr(one, "param_groups", [])]


def _nested(schedulers: Iterable[Any]) -> Iterator[Any]:
    for scheduler in filter(None, schedulers):
        scheduler = getattr(scheduler, "scheduler", scheduler)  # accelerate wraps them
        yield scheduler
        yield from _nested(getattr(scheduler, "_schedulers", []))


def _numbers(values: Mapping[str, Any]) -> dict[str, Any]:
    """The values that are numbers or lists of numbers."""
    found = {}
    for name, value in values.items():
        if name in ("lr", "initial_lr") and value is not None:
            value = float(value)  # it may be a tensor
        items = value if isinstance(value, (list, tuple)) else [value]
        if items and all(isinstance(item, (int, float)) for item in items):
            found[name] = value
    return found


def _changed(old: Mapping[str, Any], new: Mapping[str, Any]) -> set[str]:
    return {name for name in old.keys() & new.keys() if old[name] != new[name]}


def _tell(text: str) -> None:
    if bonfire._is_first():
        print(f"bonfire: {text}", file=sys.stderr)
