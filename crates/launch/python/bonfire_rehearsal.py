"""For `bonfire validate --rehearse`: slows a quick script down, so that it can be killed before its end."""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from typing import Any

from bonfire_imports import around, before_optimizer_step

_FOLDER = os.environ["BONFIRE_REHEARSAL"]
_PAUSES_MAX = 8
_hook: Any = sys.modules.get("bonfire_hook")
_saves = _pauses = 0
_saves_at_step: int | None = None


def _pause(share: float = 1.0) -> None:
    """Gives the worker time to store a checkpoint. `cli/src/sweep/rehearse/stage.rs` writes the seconds."""
    global _pauses
    _pauses += 1
    if _pauses <= _PAUSES_MAX:
        with suppress(OSError, ValueError), open(f"{_FOLDER}/pause", encoding="utf-8") as file:
            time.sleep(share * float(file.read()))


def _before_step(*_: object) -> None:
    global _saves_at_step
    earlier, _saves_at_step = _saves_at_step, _saves + (_hook._writes if _hook else 0)
    if earlier not in (None, _saves_at_step):
        _pause()


def _before_batch(begin: Any, *arguments: Any, **options: Any) -> Any:
    result = begin(*arguments, **options)
    _before_step()
    return result


def _save(save: Any, *arguments: Any, **options: Any) -> Any:
    global _saves
    _saves += 1
    result = save(*arguments, **options)
    _pause()
    return result


def _announce(announce: Any, *arguments: Any) -> None:
    writes = _hook._writes
    announce(*arguments)
    # Without steps, a checkpoint counts when the next one begins.
    if _hook._writes > writes and not _hook._steps:
        _pause(0.5)


before_optimizer_step(_before_step)
around(
    "keras.src.callbacks.callback_list",
    "CallbackList.on_train_batch_begin",
    _before_batch,
)
around("bonfire", "save", _save)
around("bonfire_hook", "_announce", _announce)
