"""What the documents of a sweep and its trials say: the best trials, and the best checkpoint."""

from __future__ import annotations

import math
from contextlib import suppress

from ._earlier import Record
from ._progress import Progress
from ._running import Document
from ._space import Choices, literal

_ROWS_SHOWN = 10


def stored_choices(document: Document) -> Choices:
    """The choices of the trials, as far as the record of the call can restore them."""
    record = Record.of(document)
    literals = (record.literals if record else None) or {}
    found: Choices = {name: {} for name in literals}
    for name, label in _labels(document):
        with suppress(KeyError, ValueError):
            found[name][False, label] = literal(label, literals[name])
    return found


def doubt_of_choices(document: Document) -> str | None:
    """Names the parameters in which a string stands for an object."""
    record, choices, lost = Record.of(document), stored_choices(document), {}
    for name, label in _labels(document):
        if name in choices and (False, label) not in choices[name]:
            lost[name] = label
        # Version 0.3.0 has not recorded whether "None" was a string.
        elif record and record.literals is None:
            with suppress(ValueError):
                literal(label, {})
                lost[name] = label
    if not lost:
        return None
    shown = ", ".join(f"{name}={label!r}" for name, label in lost.items())
    return f"load gives some choices as strings, such as {shown}; the same call of tune gives the objects"


def _labels(document: Document) -> list[tuple[str, str]]:
    pairs = (p for trial in document["trials"] for p in trial["parameters"].items())
    return sorted({pair for pair in pairs if isinstance(pair[1], str)})


def reason_of(trial: Document, sweep: Document) -> str:
    """Why a trial has failed. Workers take a function for a program that reports metrics."""
    reason: str = trial["reason"] or ""
    if Record.of(sweep) and f"{sweep['objective']['metric']} (always NaN" in reason:
        return "the function returned NaN or infinity"
    return reason


def rows(document: Document) -> list[list[str]]:
    """The names of the columns, and the best trials."""
    objective = document["objective"] or {"metric": "", "goal": "minimize"}
    trials = sorted(document["trials"], key=lambda one: one.get("place", math.inf))
    trials = trials[:_ROWS_SHOWN]
    names = sorted({name for trial in trials for name in trial["parameters"]})
    objectives = document.get("objectives") or [objective]
    metrics = [one["metric"] or "value" for one in objectives]
    rows = [["trial", *metrics, "epochs", "state", *names]]
    for trial in trials:
        values = trial.get("values") or [trial["value"], *[None] * len(metrics[1:])]
        row = [trial["number"], *values, trial["epochs"], trial["state"]]
        row += [trial["parameters"].get(name, "") for name in names]
        rows.append([f"{c:.6g}" if isinstance(c, float) else str(c) for c in row])
    return rows


def best_checkpoint(sweep: Document, trial: Document) -> str:
    """How `checkpoint export` names it."""
    name: str = trial.get("best_checkpoint") or trial["trial"]
    values = [one["value"] for one in trial["checkpoints"] if one["checkpoint"] == name]
    value = next(iter(values), None)
    is_other = None not in (value, trial["value"]) and value != trial["value"]
    if is_other and Record.of(sweep) and not sweep["objective"].get("value"):
        Progress(quiet=False).warn(
            f"warning: {trial['trial']} has the value {trial['value']:.6g}, "
            f"but its best checkpoint has {value:.6g}; call bonfire.save in each epoch"
        )
    return name
