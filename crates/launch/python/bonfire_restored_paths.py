"""Adapts the absolute paths in a checkpoint, since a trial has another working directory on another worker.

A script would otherwise write to its old folder. Lightning's ModelCheckpoint would forget its best score, and
`ckpt_path="best"` would load a worse model or none.
"""

from __future__ import annotations

import os
import sys
from types import ModuleType
from typing import Any

from bonfire_imports import after_import, around

_MODULES = (
    "lightning.pytorch.callbacks.model_checkpoint",
    "pytorch_lightning.callbacks.model_checkpoint",
)
_PATHS = ("best_model_path", "kth_best_model_path", "last_model_path")


def _restored(path: str) -> str:
    """The place of a file from an earlier working directory in the present one."""
    work = os.path.join(os.path.dirname(os.environ["BONFIRE_METRICS"]), "work")
    parts = path.split(os.sep)
    for index, part in enumerate(parts):
        found = os.path.join(work, *parts[index + 1 :])
        if part == "work" and os.path.exists(found):
            return os.path.realpath(found)
    return path


def _adapt(module: ModuleType) -> None:
    load = module.ModelCheckpoint.load_state_dict

    def load_state_dict(self: Any, state_dict: dict[str, Any]) -> None:
        state = dict(state_dict)
        state.update({key: _restored(state[key]) for key in _PATHS if state.get(key)})
        scores = state.get("best_k_models", {})
        state["best_k_models"] = {_restored(path): scores[path] for path in scores}
        best = state.get("best_model_path")
        if not best or os.path.exists(best):
            state["dirpath"] = self.dirpath
        else:
            print(
                f"warning: the best checkpoint {os.path.basename(best)} was not restored; "
                "checkpoint.files in the spec must match it",
                file=sys.stderr,
            )
        load(self, state)

    module.ModelCheckpoint.load_state_dict = load_state_dict


def move_folders(earlier: list[str], work: str) -> None:
    """Replaces earlier working directories in the settings that a script loads."""

    def moved(value: Any, depth: int = 0) -> Any:
        if type(value) is str or type(value).__name__ == "PosixPath":
            old = next((folder for folder in earlier if f"{value}/".startswith(f"{folder}/")), None)
            return type(value)(work + str(value)[len(old) :]) if old else value
        inner = vars(value) if type(value).__name__.endswith("Namespace") and hasattr(value, "__dict__") else value
        # Larger and deeper collections are data.
        if type(inner) in (dict, list) and len(inner) <= 1000 and depth < 4:
            for key in list(inner) if type(inner) is dict else range(len(inner)):
                inner[key] = moved(inner[key], depth + 1)
        return value

    for module in ("torch.serialization", "json", "pickle", "yaml"):
        around(module, "load", lambda load, *arguments, **options: moved(load(*arguments, **options)))


for _name in _MODULES:
    after_import(_name, _adapt)
