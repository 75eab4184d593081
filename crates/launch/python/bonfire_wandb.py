"""Follows what a script logs to W&B, and what it reads from `wandb.config`."""

from __future__ import annotations

import os
import sys

from bonfire_imports import around

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

_EPOCHS = ("epoch", "train/epoch", "Epoch")
_STEPS = ("trainer/global_step", "train/global_step", "global_step", "step", "iter", "iteration")
_reporters: list[Callable[[dict[str, float], int | None], None]] = []


def numbers(values: Any, prefix: str = "") -> Iterator[tuple[str, float]]:
    """Nested names get dots, as in W&B. Images, tables and texts are left out."""
    for name, value in values.items():
        if isinstance(value, dict):
            yield from numbers(value, f"{prefix}{name}.")
        elif hasattr(value, "__float__"):
            try:
                yield f"{prefix}{name}", float(value.detach() if hasattr(value, "detach") else value)
            except (TypeError, ValueError, RuntimeError):  # the last one is PyTorch's
                continue


def on_log(report: Callable[[dict[str, float], int | None], None]) -> None:
    _reporters.append(report)
    # A rehearsal has two reporters, which share one wrapper.
    if len(_reporters) > 1:
        return

    # With WANDB_MODE=disabled, each run has a `log` of its own.
    def init(start: Any, *arguments: Any, **options: Any) -> Any:
        run = start(*arguments, **options)
        log = run.log

        def report_and_log(data: Any, step: int | None = None, *more: Any, **further: Any) -> Any:
            found = dict(numbers(data))
            result = log(data, step, *more, **further)
            for reporter in _reporters:
                reporter(dict(found), step)
            return result

        # A second `init` may return the same run.
        if getattr(log, "__name__", "") != report_and_log.__name__:
            vars(run)["log"] = report_and_log
        if sys.modules["wandb"].run is run:
            vars(sys.modules["wandb"])["log"] = run.log
        return run

    around("wandb", "init", init)


def on_read(report: Callable[[dict[str, Any]], None]) -> None:
    def read(method: Any, config: Any, *arguments: Any) -> Any:
        # W&B reads all of the settings itself.
        if sys._getframe(2).f_globals.get("__name__", "").partition(".")[0] != "wandb":
            items = vars(config).get("_items", {})
            report({name: value for name, value in items.items() if arguments[:1] in ((), (name,))})
        return method(config, *arguments)

    for name in ("__getitem__", "__getattr__", "get", "items", "as_dict"):
        around("wandb.sdk.wandb_config", f"Config.{name}", read)


class _Metrics:
    def __init__(self, first_epoch: str) -> None:
        self.shift = {"zero": 1, "one": 0}.get(first_epoch)
        self.position: dict[str, float] = {}

    def add(self, values: dict[str, float], step: float | None) -> None:
        import json

        lines: list[object] = []
        epoch = next((values[name] for name in _EPOCHS if name in values), None)
        if epoch is not None:
            if self.shift is None:
                # The Trainer of transformers counts finished epochs, also if it evaluates before the first one.
                self.shift = int(epoch == 0 and "train/global_step" not in values)
                lines.append({"bonfire": {"from_zero": bool(self.shift)}})
            self.position["epoch"] = epoch + self.shift
        # W&B's own count of the calls would begin anew after a restart.
        step = next((values[name] for name in _STEPS if name in values), step)
        line = {name: values[name] for name in values if name not in (*_EPOCHS, *_STEPS, "checkpoint")}
        if line:
            lines.append({**line, **self.position, "step": None if step is None else int(step)})
        with open(os.environ["BONFIRE_METRICS"], "a", encoding="utf-8") as file:
            file.write("".join(json.dumps(line) + "\n" for line in lines))


def follow_trial() -> None:
    unread = [os.environ["BONFIRE_PARAMS"]]

    def note_use(settings: dict[str, Any]) -> None:
        """The worker warns of unused parameters unless their file is opened."""
        if settings and unread and os.access(path := unread.pop(), os.R_OK):
            open(path, "rb").close()

    on_read(note_use)
    first_epoch = os.environ.get("BONFIRE_OBSERVE", "").partition("wandb-")[2]
    if first_epoch:
        metrics = _Metrics(first_epoch)
        on_log(lambda values, step: metrics.add(values, step) if os.environ.get("RANK", "0") == "0" else None)
