"""For `bonfire_survey.py`: what a training really works with, whatever the script's options are called."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from bonfire_imports import after_import, around

_SAMPLE_NUMBERS, _SAMPLES_MAX = 8, 3
_used: dict[str, set[float]] = {
    "lr": set(),
    "weight_decay": set(),
    "momentum": set(),
    "dropout": set(),
    "batch": set(),
}
_forward_hooks: list[Any] = []
_GROUPS_MAX, _DENSE_STEPS = 16, 256
_first_optimizer: Any = None
_first_optimizer_steps = 0


def _add(kind: str, value: Any) -> None:
    with suppress(TypeError, ValueError):
        _used[kind].add(float(f"{float(value):.6g}"))


def used(optimizer: Any) -> dict[str, list[float]]:
    """The hyperparameters up to the first step. `batch` has the first two sizes of each input of a layer."""
    while _forward_hooks:
        _forward_hooks.pop().remove()
    with suppress(Exception):
        groups = optimizer.param_groups if hasattr(optimizer, "param_groups") else [optimizer.get_config()]
        for group in [getattr(optimizer, "defaults", {}), *groups]:
            _add(
                "lr",
                group.get("initial_lr", group.get("lr", group.get("learning_rate"))),
            )
            _add("weight_decay", group.get("weight_decay"))
            _add("momentum", group.get("momentum", group.get("betas", [None])[0]))
    return {kind: sorted(values) for kind, values in _used.items() if values}


def rates(optimizer: Any) -> tuple[int, list[float]] | None:
    """A step of the first optimiser, and each group's present and initial learning rate.

    A long training skips more and more steps, but every start skips the same ones.
    """
    global _first_optimizer, _first_optimizer_steps
    if _first_optimizer is None:
        _first_optimizer = optimizer
    if optimizer is not _first_optimizer:
        return None
    _first_optimizer_steps += 1
    if _first_optimizer_steps % (1 << (_first_optimizer_steps // _DENSE_STEPS).bit_length()):
        return None
    with suppress(Exception):
        groups = optimizer.param_groups if hasattr(optimizer, "param_groups") else [{"lr": optimizer.learning_rate}]
        found = [group.get(key, group["lr"]) for group in groups[:_GROUPS_MAX] for key in ("lr", "initial_lr")]
        return _first_optimizer_steps, [float(f"{float(rate):.6g}") for rate in found]
    return None


def samples(optimizer: Any) -> list[list[int]]:
    """Some bytes of the weights, by which a file of any name and format shows that it has the weights."""
    found = []
    with suppress(Exception):
        torch = sys.modules["torch"]
        # A look at a sharded tensor would need all ranks.
        tensors = [one.data for group in optimizer.param_groups for one in group["params"]]
        for tensor in [one for one in tensors if type(one) is torch.Tensor and one.dim() > 1][:_SAMPLES_MAX]:
            numbers = tensor.as_strided([min(_SAMPLE_NUMBERS, tensor.numel())], [1]).cpu()
            # Any file may have a row of zeros.
            if len(set(numbers.tolist())) > _SAMPLE_NUMBERS // 2:
                found += [one.view(torch.uint8).tolist() for one in (numbers, numbers.half(), numbers.bfloat16())]
    return found


def _before_forward(module: Any, inputs: tuple[Any, ...]) -> None:
    torch = sys.modules["torch"]
    if module.training and torch.is_grad_enabled():
        _add(
            "dropout",
            vars(module).get("p" if "Dropout" in type(module).__name__ else "dropout"),
        )
        for given in inputs:
            for tensor in given.values() if isinstance(given, Mapping) else [given]:
                if type(tensor) is torch.Tensor and not tensor.is_nested:
                    _used["batch"].update(tensor.shape[:2])


def _watch_layers(torch: Any) -> None:
    hide = getattr(torch, "_disable_dynamo", lambda function: function)
    _forward_hooks.append(torch.nn.modules.module.register_module_forward_pre_hook(hide(_before_forward)))


def _compile(compile_model: Any, *arguments: Any, **options: Any) -> Any:
    """A hook in each layer would break the compiled graph."""
    while _forward_hooks:
        _forward_hooks.pop().remove()
    return compile_model(*arguments, **options)


after_import("torch", _watch_layers)
around("torch", "compile", _compile)
