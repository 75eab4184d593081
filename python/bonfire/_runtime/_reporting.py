"""Metrics and warnings: lines in the file that the worker reads."""

from __future__ import annotations

import json
import os
import sys
import time
from typing import Any

import bonfire

from ._names import exported

_FILE_CLOCK = 5  # CLOCK_REALTIME_COARSE of Linux, from which files get their times


@exported
def log(*, epoch: float | None = None, step: int | None = None, **metrics: Any) -> None:
    """Report metrics. Of several processes, as torchrun starts them, only the first one reports.

    Args:
        epoch: The number of finished epochs.
        step: The number of finished steps.
        metrics: Numbers, or arrays and tensors of one number. Other values are skipped.
    """
    if not bonfire._is_first():
        return
    if loader := sys.modules.get("bonfire._reader._loader"):
        loader.check_report()
    line = position_of(epoch, step)
    for name, value in metrics.items():
        try:
            line[name] = float(value)
        except (TypeError, ValueError, RuntimeError):  # the last one is PyTorch's
            if value is not None and name not in bonfire._skipped:
                bonfire._skipped.add(name)
                print(
                    f"bonfire.log: {name} is skipped, because it is not a single number",
                    file=sys.stderr,
                )
    bonfire._write(line)


def _is_first() -> bool:
    return os.environ.get("RANK", "0") == "0"


def position_of(epoch: float | None, step: int | None) -> dict[str, Any]:
    bonfire._last_epoch = bonfire._last_epoch if epoch is None else epoch
    position = {"epoch": epoch, "step": step}
    return {name: value for name, value in position.items() if value is not None}


def _write(line: dict[str, Any]) -> None:
    if bonfire._metrics is None:
        shown = (
            f"{name} {value:.6g}" if isinstance(value, float) else f"{name} {value}"
            for name, value in line.items()
        )
        print("  ".join(shown), flush=True)
        return
    if bonfire._plan.get("needs_times"):
        line = {**line, "bonfire": {"logged": time.clock_gettime(_FILE_CLOCK)}}
    with bonfire._metrics.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line, default=plain) + "\n")


def _warn(topic: str, text: str) -> None:
    """Once for each topic. In a trial, the worker adds it to the log and to the warnings of the sweep."""
    if topic in bonfire._warned or not bonfire._is_first():
        return
    bonfire._warned.add(topic)
    if bonfire._metrics is None:
        print(f"warning: {text}", file=sys.stderr, flush=True)
        return
    with bonfire._metrics.open("a", encoding="utf-8") as file:
        file.write(json.dumps({"bonfire": {"warning": [topic, text]}}) + "\n")


def plain(value: Any) -> Any:
    """Convert a number, array or tensor of another library for JSON."""
    return value.tolist()
