"""For scripts that bonfire runs as trials.

    import bonfire

    lr = bonfire.params.get("lr", 0.01)
    for epoch in range(1, bonfire.epochs(default=10) + 1):
        ...
        bonfire.log(epoch=epoch, **{"valid.loss": loss})

You can also start the script by hand: then it prints its metrics and saves nothing.

From a script or notebook, `bonfire.tune` tunes a function, and `bonfire.run` runs a spec.
"""

from __future__ import annotations

import importlib
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ._runtime import _environment, _reporting, _saving
from ._runtime._environment import epochs
from ._runtime._reporting import log
from ._runtime._saving import save
from ._runtime._serving import serve
from ._runtime._stopping import should_stop

# Most trials do not need these, so they are imported at their first use.
_LAZY = {
    "DataLoader": "_reader._loader",
    "Dataset": "_reader._dataset",
    "Pipeline": "_client._pipeline",
    "Range": "_client._space",
    "Result": "_client._results",
    "Sweep": "_client._results",
    "TrialError": "_client._results",
    "compare": "_client._comparison",
    "load": "_client._results",
    "run": "_client._sweep",
    "tune": "_tuning._tune",
}
if TYPE_CHECKING:
    from ._client._comparison import compare
    from ._client._pipeline import Pipeline
    from ._client._results import Result, Sweep, TrialError, load
    from ._client._space import Range
    from ._client._sweep import run
    from ._reader._dataset import Dataset
    from ._reader._loader import DataLoader
    from ._tuning._tune import tune
else:

    def __getattr__(name: str) -> Any:
        if name == "params" and globals()["_copy_of_plan"]:
            return _environment.use_params()
        if name not in _LAZY:
            raise AttributeError(f"module 'bonfire' has no attribute {name!r}")
        return getattr(importlib.import_module(f".{_LAZY[name]}", __name__), name)

    def __dir__() -> list[str]:
        return [*globals(), *_LAZY]


__all__ = [
    "DataLoader",
    "Dataset",
    "Pipeline",
    "Range",
    "Result",
    "Sweep",
    "TrialError",
    "compare",
    "data",
    "epochs",
    "load",
    "log",
    "params",
    "resume",
    "run",
    "save",
    "seed",
    "serve",
    "should_stop",
    "tune",
]

params: dict[str, Any]
"""The parameters of this trial."""

seed: int
"""The seed for random numbers: the parameter `seed` if there is one; else `train.seed`, or a new one from `search.confirm` or `train.seeds`."""

resume: Path | None
"""The last file or folder passed to `save` if the trial continues after an interruption; else None."""

data: Path | None
"""The folder with `data.files` or the Parquet files of `data.dataset`; None with `data.stream`."""

# Stored sweeps have their own copy of `_runner`, which reads, replaces and deletes names of this module.
# So the state of a trial has its place here, and `_runtime` looks here at each use.
_plan: dict[str, Any]
_params: dict[str, Any]
_metrics: Path | None
_stop: Path | None
_saves: Path | None
_terminated: threading.Event
_watched: bool
_count: int
_shards: int
_last_epoch: float | None
_skipped: set[str]
_warned: set[str]
_Params = _environment._Params
_is_first = _reporting._is_first
_warn = _reporting._warn
_write = _reporting._write
_save = _saving._save

# `_runner` reloads this module for each trial, so the parameters of the last trial may still be here.
globals().pop("params", None)
globals().update(_environment.read_variables())
