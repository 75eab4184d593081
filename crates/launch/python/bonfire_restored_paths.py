"""Lets Lightning find its earlier checkpoints when a trial continues.

ModelCheckpoint stores absolute paths, and a trial has another working directory on another worker. It
would forget its best score, and `ckpt_path="best"` would load a worse model or none.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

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


class _Finder:
    """Adapts the module when the program imports it."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _MODULES else None
        if spec is None:
            return None
        loader: Any = spec.loader
        run = loader.exec_module

        def exec_module(module: ModuleType) -> None:
            run(module)
            _adapt(module)

        loader.exec_module = exec_module
        return spec


sys.meta_path.insert(0, _Finder())
