"""For `bonfire validate --rehearse`: notes some weights and the optimiser's settings, and slows a quick script down.

`cli/src/sweep/rehearse/verdict.rs` reads the notes.
"""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import suppress
from typing import Any

from bonfire_imports import after_import, around

_FOLDER = os.environ["BONFIRE_REHEARSAL"]
# Time for the worker to store a checkpoint, so that the script can be killed before its end.
_PAUSE_SECONDS = 2.0
_PAUSES_MAX = 8
_hook: Any = sys.modules.get("bonfire_hook")
_saves = _pauses = 0
_saves_at_step: int | None = None


def _pause(seconds: float) -> None:
    global _pauses
    _pauses += 1
    if _pauses <= _PAUSES_MAX:
        # After the kill, early epochs that came all at once would pass for a history that the script has loaded.
        time.sleep(seconds / 4 if os.path.exists(f"{_FOLDER}/killed") else seconds)


def _note(optimizer: Any, is_first: bool) -> None:
    groups, torch = optimizer.param_groups, sys.modules["torch"]
    # A look at a sharded tensor would need all ranks.
    tensors = [one.data for group in groups for one in group["params"] if type(one.data) is torch.Tensor]
    weights = [number for one in tensors[:: len(tensors) // 32 + 1] for number in one.flatten()[:32].tolist()]
    rates = [float(group.get("initial_lr", group["lr"])) for group in groups]
    with open(f"{_FOLDER}/notes", "a", encoding="utf-8") as file:
        file.write(json.dumps({"is_first": is_first, "weights": weights, "rates": rates}) + "\n")


def _before_step(optimizer: Any = None, *_: object) -> None:
    global _saves_at_step
    earlier, _saves_at_step = _saves_at_step, _saves + (_hook._writes if _hook else 0)
    if earlier != _saves_at_step:
        if os.environ.get("RANK", "0") == "0":
            with suppress(Exception):  # the notes are only further evidence
                _note(optimizer, earlier is None)
        if earlier is not None:
            _pause(_PAUSE_SECONDS)


def _before_batch(begin: Any, *arguments: Any, **options: Any) -> Any:
    result = begin(*arguments, **options)
    _before_step()
    return result


def _save(save: Any, *arguments: Any, **options: Any) -> Any:
    global _saves
    _saves += 1
    result = save(*arguments, **options)
    _pause(_PAUSE_SECONDS)
    return result


def _announce(announce: Any, *arguments: Any) -> None:
    writes = _hook._writes
    announce(*arguments)
    # Without steps, a checkpoint counts when the next one begins.
    if _hook._writes > writes and not _hook._steps:
        _pause(_PAUSE_SECONDS / 2)


def _adapt_optimizers(module: Any) -> None:
    hide = getattr(sys.modules["torch"], "_disable_dynamo", lambda function: function)
    module.register_optimizer_step_pre_hook(hide(_before_step))


after_import("torch.optim.optimizer", _adapt_optimizers)
around("keras.src.callbacks.callback_list", "CallbackList.on_train_batch_begin", _before_batch)
around("bonfire", "save", _save)
around("bonfire_hook", "_announce", _announce)
