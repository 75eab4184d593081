"""Turns a search space of Python objects into `search.parameters`."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from ._trial import choice_key

Choices = dict[str, dict[tuple[bool, Any], Any]]
"""For each list in a space: the objects by their labels in the spec."""


@dataclass(frozen=True)
class Range:
    """Numbers from min to max, both included. They are integers if both ends are."""

    min: float
    max: float
    log: bool = False
    step: float | None = None


def describe(space: Mapping[str, Any]) -> tuple[dict[str, Any], Choices]:
    """The parameters for the spec, and what their labels stand for."""
    parameters: dict[str, Any] = {}
    choices: Choices = {}
    for name, entry in space.items():
        if isinstance(entry, Range):
            found = {"min": entry.min, "max": entry.max, "log": entry.log or None}
            found["step"] = entry.step
            entry = {key: value for key, value in found.items() if value is not None}
        elif isinstance(entry, Mapping):
            entry = dict(entry)
        elif isinstance(entry, Iterable) and not isinstance(entry, (str, set, tuple)):
            entry = {"values": entry}
        else:
            # A pair could mean a range, and a set has no fixed order.
            raise TypeError(
                f"{name}: {entry!r} is no search space; "
                "write a list of choices, or bonfire.Range(min, max)"
            )
        if "values" in entry:
            choices[name] = _labelled(entry["values"])
            entry["values"] = [label for _, label in choices[name]]
        parameters[name] = entry
    return parameters, choices


def _labelled(values: Iterable[Any]) -> dict[tuple[bool, Any], Any]:
    found: dict[tuple[bool, Any], Any] = {}
    for number, value in enumerate(values):
        if type(value).__module__ == "numpy" and value.ndim == 0:
            value = value.item()
        label = _label(value)
        if choice_key(label) in found:
            label = f"{label} #{number}"
        found[choice_key(label)] = value
    return found


def _label(value: Any) -> Any:
    if type(value) in (bool, int, str):
        return value
    if type(value) is float and math.isfinite(value):
        return value
    text = getattr(value, "__name__", None) or " ".join(repr(value).split())
    # An address would differ in the next process.
    return type(value).__name__ if " at 0x" in text else text[:100]
