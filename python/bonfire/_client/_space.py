"""Turns a search space of Python objects into `search.parameters`."""

from __future__ import annotations

import ast
import math
import operator
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from .._runner._trial import choice_key, nest
from .._runtime._names import keep_pickled_names

Choices = dict[str, dict[tuple[bool, Any], Any]]
"""For each list in a space: the objects by their labels in the spec."""
Literals = dict[str, dict[str, str]]
"""For each list with objects: the Python source of the choices whose labels `literal` would misread; "" if they have none."""
_SOURCE_CHARACTERS_MAX = 1_000
_KEYS_OF_CHOICES = {"values", "when", "ordered", "distance", "log", "step"}


@dataclass(frozen=True)
class Range:
    """Numbers for a search space. They are integers if both ends are.

    Args:
        min: The lowest one.
        max: The highest one.
        log: Search evenly over orders of magnitude, as for a learning rate.
        step: Only `min` plus multiples of this.
    """

    min: float
    max: float
    log: bool = False
    step: float | None = None


class Space:
    """A search space. The parameters of a nested one have names such as `optimizer.lr`."""

    def __init__(self, space: Mapping[str, Any]) -> None:
        self.parameters: dict[str, Any] = {}
        """`search.parameters`."""
        self.choices: Choices = {}
        self.groups = [name for name, entry in space.items() if _is_nested(entry)]
        """The arguments that are dictionaries of parameters."""
        for name, entry in _flatten(space):
            if name.partition(".")[0] in self.groups and name in space:
                raise ValueError(
                    f"{name} belongs in the nested space of its first part"
                )
            self._add(name, entry)
        for name, entry in self.parameters.items():
            if isinstance(entry.get("when"), Mapping):
                entry["when"] = self.with_labels(entry["when"], name.rpartition(".")[0])

    def with_labels(self, values: Mapping[str, Any], group: str = "") -> dict[str, Any]:
        """A condition or a start point for the spec. Its names may be relative to the group."""
        found = {}
        for key, value in values.items():
            name = f"{group}.{key}"
            name = name if self._has(name) else key
            if name in self.choices:
                found[name] = _label_among(self.choices[name], name, value)
            elif name not in self.parameters and isinstance(value, Mapping):
                inner = {f"{name}.{part}": value[part] for part in value}
                found.update(self.with_labels(inner))
            else:
                found[name] = value
        return found

    def conditional(self) -> list[str]:
        """The parameters that some trials lack."""

        def can_fail(name: str, wanted: Any) -> bool:
            wanted = wanted if isinstance(wanted, (list, tuple)) else [wanted]
            labels = self.parameters.get(name, {}).get("values", [None])
            return any(label not in wanted for label in labels)

        return [
            name
            for name, entry in self.parameters.items()
            if isinstance(entry.get("when"), Mapping)
            and any(can_fail(*pair) for pair in entry["when"].items())
        ]

    def literals(self) -> Literals:
        """What `load` needs to turn labels into choices without a pickle."""
        found: Literals = {}
        for name, labelled in self.choices.items():
            texts = {k: v for (_, k), v in labelled.items() if isinstance(k, str)}
            if any(label is not value for label, value in texts.items()):
                sources = {label: _source(value) for label, value in texts.items()}
                found[name] = {k: v for k, v in sources.items() if v != _source_in(k)}
        return found

    def _has(self, name: str) -> bool:
        return any(f"{one}.".startswith(f"{name}.") for one in self.parameters)

    def _add(self, name: str, entry: Any) -> None:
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
            self.choices[name] = _labelled(entry["values"])
            entry["values"] = [label for _, label in self.choices[name]]
        self.parameters[name] = entry


def paths_of(names: Iterable[str], groups: list[str]) -> dict[str, list[str]]:
    """For the parameters of nested spaces: the keys that lead to them."""
    paths = {name: name.split(".") for name in names}
    return {name: path for name, path in paths.items() if path[0] in groups}


def arguments_of(
    parameters: Mapping[str, Any], choices: Choices, groups: list[str]
) -> dict[str, Any]:
    """What the function gets for the parameters of a trial."""
    flat = dict(parameters)
    for name in flat.keys() & choices.keys():
        flat[name] = choices[name].get(choice_key(flat[name]), flat[name])
    return nest(flat, paths_of(flat, groups))


def literal(label: str, sources: Mapping[str, str]) -> Any:
    """The choice with this label. Raises ValueError if it is an object such as a class."""
    return _evaluate(sources.get(label, _source_in(label)))


def _source(value: Any) -> str:
    text = repr(value)
    with suppress(ValueError):
        if len(text) <= _SOURCE_CHARACTERS_MAX and _is_equal(_evaluate(text), value):
            return text
    return ""


def _source_in(label: str) -> str:
    with suppress(ValueError):
        return repr(_evaluate(re.sub(r" #\d+$", "", label)))
    return ""


def _evaluate(source: str) -> Any:
    try:
        return float(source) if source in ("inf", "-inf") else ast.literal_eval(source)
    except (SyntaxError, TypeError):
        raise ValueError(f"{source} is no literal") from None


def _is_nested(entry: object) -> bool:
    """Whether a dictionary has further parameters, and not the keys of a parameter in a spec."""
    if not isinstance(entry, Mapping) or not entry:
        return False
    has_choices = not isinstance(entry.get("values", {}), (Mapping, Range))
    ends = [entry[key] for key in ("min", "max") if key in entry]
    has_range = any(not isinstance(end, (Mapping, Range, list, range)) for end in ends)
    # Each key of a parameter with choices is one that a spec knows.
    return not (has_range or (has_choices and entry.keys() <= _KEYS_OF_CHOICES))


def _flatten(space: Mapping[str, Any], above: str = "") -> Iterator[tuple[str, Any]]:
    for key, entry in space.items():
        is_nested = _is_nested(entry)
        if not isinstance(key, str) or ("." in key and (above or is_nested)):
            raise TypeError(f"{above}{key!r}: this name must be a text without dots")
        if is_nested:
            yield from _flatten(entry, f"{above}{key}.")
        else:
            yield above + key, entry


def _label_among(choices: dict[tuple[bool, Any], Any], name: str, value: Any) -> Any:
    """The label of a choice, or those of a list of choices."""
    for is_same in (operator.is_, _is_equal):
        for (_, label), choice in choices.items():
            if is_same(choice, value):
                return label
    if isinstance(value, (list, tuple)):
        return [_label_among(choices, name, one) for one in value]
    if isinstance(value, (bool, int, float, str)) or _is_numpy_number(value):
        return value  # it may be a label; the command checks it
    labels = ", ".join(str(label) for _, label in choices)
    raise ValueError(f"{value!r} is none of the choices of {name}: {labels}")


def _is_equal(choice: Any, value: Any) -> bool:
    try:
        return type(choice) is type(value) and bool(choice == value)
    except (RuntimeError, ValueError):  # arrays and tensors
        return False


def _is_numpy_number(value: Any) -> bool:
    return type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0


def _labelled(values: Iterable[Any]) -> dict[tuple[bool, Any], Any]:
    found: dict[tuple[bool, Any], Any] = {}
    for number, value in enumerate(values):
        if _is_numpy_number(value):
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


keep_pickled_names(__name__)
