"""What the worker tells a trial, in environment variables and in the file of its plan."""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, Dict  # noqa: UP035

import bonfire

from ._names import exported


@exported
class _Params(Dict[str, Any]):  # noqa: UP006, the tests of the hook import this in Python 3.8
    def __missing__(self, name: str) -> Any:
        if not self:
            advice = (
                "started by hand, the script has no parameters: give a default with"
            )
        else:
            advice = f"the parameters are {', '.join(sorted(self))}; for a default use"
        message = f"{name!r}: {advice} bonfire.params.get({name!r}, DEFAULT)"
        raise KeyError(message)


def read_variables() -> dict[str, Any]:
    """The variables of the module `bonfire` at the start of a trial."""
    copy = _find_copy_of_plan()
    path = copy or _path("BONFIRE_PARAMS")
    plan = json.loads(path.read_text("utf-8")) if path else {}
    params = _Params(plan.get("parameters", {}))
    return {
        # With a copy of the plan, `use_params` adds this name at its first use.
        **({} if copy else {"params": params}),
        "seed": plan.get("seed", 17),
        "resume": _path("BONFIRE_RESUME"),
        "data": _path("BONFIRE_DATA"),
        "_copy_of_plan": copy,
        "_plan": plan,
        "_params": params,
        "_metrics": _path("BONFIRE_METRICS"),
        "_stop": _path("BONFIRE_STOP"),
        "_saves": _path("BONFIRE_SAVES"),
        "_terminated": threading.Event(),
        "_watched": False,
        "_count": 0,
        "_shards": 0,
        "_last_epoch": None,
        "_skipped": set(),
        "_warned": set(),
    }


def use_params() -> dict[str, Any]:
    with suppress(KeyError, OSError):
        Path(os.environ["BONFIRE_PARAMS"]).read_bytes()
    bonfire.params = bonfire._params
    return bonfire._params


@exported
def epochs(default: int | None = None) -> int:
    """The planned number of epochs.

    Args:
        default: The number if the spec plans none, or the script is started by hand.
    """
    planned = bonfire._plan.get("epochs")
    if planned is None:
        planned = default
    if planned is None:
        raise ValueError(
            "no number of epochs is planned: "
            "set train.epochs in the spec, or call bonfire.epochs(default=10)"
        )
    return int(planned)


def _path(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(value) if value else None


def _find_copy_of_plan() -> Path | None:
    """The worker warns of parameters that reach no program. So it watches whether their file is
    opened, and offers a copy for all else."""
    path = _path("BONFIRE_PARAMS")
    with suppress(OSError):
        # A wrapper script may have changed the file.
        if path and path.with_suffix(".copy").stat().st_mtime >= path.stat().st_mtime:
            return path.with_suffix(".copy")
    return None
