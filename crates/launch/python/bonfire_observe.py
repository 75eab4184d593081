"""Observes the libraries of a program, as far as the worker asks for it in BONFIRE_OBSERVE.

`events`: writers of event files flush each event. Otherwise a value could arrive two minutes after
its checkpoint, or be lost at a pause.
`rate`: an optimiser of a fork goes on with the learning rate that it has loaded.
`saves`: see bonfire_hook.py.
"""

# ruff: noqa: B905, programs may have a Python without zip(strict=)
from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from functools import wraps
from types import ModuleType
from typing import Any

from bonfire_imports import after_import


def _note(**note: object) -> None:
    """See `Note` in metrics.rs."""
    with suppress(KeyError, OSError), open(os.environ["BONFIRE_METRICS"], "a") as file:
        file.write(json.dumps({"bonfire": note}) + "\n")


def _adapt_writer(module: ModuleType) -> None:
    write = module.RecordWriter.write
    known = set()

    @wraps(write)
    def write_at_once(self: Any, data: bytes) -> None:
        write(self, data)
        with suppress(Exception):
            file = self._writer
            path = os.fsdecode(getattr(file, "name", None) or file.filename)
            # In a bucket, each flush would upload the whole file.
            if "://" not in path:
                self.flush()
                if path not in known:
                    known.add(path)
                    _note(event_file=os.path.abspath(path))

    module.RecordWriter.write = write_at_once


def _rates(optimizer: Any) -> list[tuple[float, float]]:
    """For each group, the rate with which its schedule began, and the present one."""
    with suppress(Exception):
        groups = optimizer.param_groups
        return [(float(g.get("initial_lr", g["lr"])), float(g["lr"])) for g in groups]
    return []


def _adapt_optimizer(module: ModuleType) -> None:
    load = module.Optimizer.load_state_dict
    # For each optimiser that has loaded other rates and made no step since: those before and after.
    loaded: dict[int, list[Any]] = {}
    has_stepped = False

    @wraps(load)
    def load_state_dict(self: Any, *arguments: Any, **options: Any) -> Any:
        before = _rates(self)
        result = load(self, *arguments, **options)
        if before != _rates(self):
            loaded.setdefault(id(self), list(zip(before, _rates(self))))
        return result

    def before_step(optimizer: Any, *_: Any) -> None:
        nonlocal has_stepped
        if not has_stepped:
            has_stepped = True
            _note(optimizer=True)
        if id(optimizer) not in loaded:
            return
        for ((new, _rate), old), now in zip(loaded.pop(id(optimizer)), _rates(optimizer)):
            # A scheduler that is made after loading begins with the old rate again.
            if new != old[0] and now[0] == old[0] and now[1] in old:
                text = (
                    f"this fork should train with the learning rate {new:g}, but its optimiser "
                    f"has loaded {old[0]:g} from the checkpoint: set lr in optimizer.param_groups "
                    "again after load_state_dict, and base_lrs of a scheduler"
                )
                _note(warning=["learning-rate", text])

    module.register_optimizer_step_pre_hook(before_step)
    module.Optimizer.load_state_dict = load_state_dict


_wanted = os.environ.get("BONFIRE_OBSERVE", "")
if "saves" in _wanted and sys.hexversion >= 0x03080000:
    # Without the hook, the worker polls the files.
    with suppress(OSError, KeyError, ValueError, AttributeError):
        __import__("bonfire_hook")
if "events" in _wanted:
    after_import("tensorboard.summary.writer.record_writer", _adapt_writer)
    after_import("tensorboardX.record_writer", _adapt_writer)
if "rate" in _wanted:
    after_import("torch.optim.optimizer", _adapt_optimizer)
