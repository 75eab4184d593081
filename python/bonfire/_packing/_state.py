"""Finds what the caller of `bonfire.tune` has changed in the user's own modules since their import.

Another process imports them as a trial would (see `_import_again.py`), and the two states are compared. Only differences are
sent. So what an import computes, such as a device, a rank, a secret or a large table, is still
computed in the trial.
"""

from __future__ import annotations

import argparse
import sys
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import PurePath
from types import CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

from .._runner._payload import Place, Step, find
from . import _import_again
from ._fingerprint import Fingerprint
from ._layout import Layout
from ._pickling import CACHED, Rules

# Larger dictionaries and deeper objects are compared and sent as a whole.
_ITEMS_MAX = 1_000
_STEPS_MAX = 12
_KEYS = (str, int, bool, type(None))
# Copies of these are as good as the original.
_VALUES = (
    *_KEYS,
    float,
    complex,
    bytes,
    tuple,
    frozenset,
    PurePath,
    CodeType,
    ModuleType,
)
# What Python or pydantic note in a class or module.
_NOTES = ("_abc_impl", "model_fields", "model_computed_fields")
_UNSENDABLE = "cannot be pickled"


@dataclass
class State:
    imported: list[str] = field(default_factory=list)
    """The modules that a trial imports first."""
    changes: list[tuple[Any, ...]] = field(default_factory=list)
    """Each place with its value; without one, it was deleted."""
    places: dict[int, Place] = field(default_factory=dict)
    """By their ids, the objects that an import gives. The function must get these, and not copies."""
    by_value: set[int] = field(default_factory=set)
    """The ids of functions and classes that are no longer in their file."""
    problems: list[str] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    """Describes the changes that trials would not get."""
    opaque: set[str] = field(default_factory=set)
    """The names of variables whose changes do not reach the digest."""


def compare(modules: list[str], layout: Layout, arguments: list[str]) -> State:
    """modules: those that this process has imported. arguments: `sys.argv` of trials."""
    if not modules:
        return State()
    imported, fresh, problems = _import_again.ask(modules, layout, arguments)
    state = State(imported, problems=problems)
    earlier: dict[Place, list[Step]] = {}
    for place in fresh:
        earlier.setdefault(place[:-1], []).append(place[-1])
    changed: set[int] = set()

    def visit(place: Place, value: Any, mark: str, steps: list[Step] | None) -> bool:
        # Another name for a changed object must follow it.
        is_stale = mark.startswith("same as") and id(value) in changed
        if fresh.get(place) == mark and not is_stale:
            if not isinstance(value, _VALUES):
                state.places.setdefault(id(value), place)
            gone = set(earlier.get(place, ())).difference(steps or ())
            removable = (
                s for s in earlier.get(place, ()) if s in gone and s[0] != "attribute"
            )
            state.changes += [((*place, step),) for step in removable]
            return True
        if _UNSENDABLE in mark:
            state.lost.append(
                f"{name_of(place)} was changed, but {_UNSENDABLE}, so trials would have what its module gives it; "
                "undo the change here, and make it inside the function"
            )
            return False
        if not mark.startswith("same as"):
            changed.add(id(value))
        if _is_home(place, value):
            state.by_value.add(id(value))
        state.changes.append((place, value))
        return False

    _Walk(state.imported).run(visit)
    return state


def name_of(place: Place) -> str:
    """As a user would write it."""
    steps = (f"[{key!r}]" if kind == "item" else f".{key}" for kind, key in place[1:])
    return f"{place[0][1]}{''.join(steps)}"


def marks_of(modules: list[str], prefix: str = "") -> dict[Place, str]:
    """That of each place in these modules. prefix: is left out of texts and paths."""
    marks = {}

    def visit(place: Place, value: Any, mark: str, steps: list[Step] | None) -> bool:
        marks[place] = mark
        return True

    _Walk(modules, prefix).run(visit)
    return marks


def present(modules: list[str]) -> State:
    """For a function that is not sent: each variable counts as changed, so no second import is needed."""
    variables: dict[Place, list[str]] = {}
    for place, mark in marks_of(modules).items():
        if len(place) > 1:
            variables.setdefault(place[:2], []).append(f"{place[2:]} {mark}")
    cached = (p for p in variables if type(find(p)) is CACHED)
    filled = {name_of(p) for p in cached if find(p).cache_info().currsize}
    return State(
        changes=[(p, "".join(marks).encode()) for p, marks in variables.items()],
        opaque=filled
        | {
            name_of(p)
            for p, marks in variables.items()
            if _UNSENDABLE in "".join(marks)
        },
    )


class _Plain:
    pass


class _Walk:
    """Visits the places in some modules, those near the top first.

    The mark of a place is equal in two processes if its value is. For an object whose parts are
    visited in turn, it only says what kind of object that is.
    """

    def __init__(self, modules: list[str], prefix: str = "") -> None:
        self.modules, self.prefix = sorted(modules), prefix
        self.rules = Rules(modules)
        self.seen: dict[int, tuple[Place, object]] = {}

    def run(self, visit: Callable[[Place, Any, str, list[Step] | None], bool]) -> None:
        """visit gets a place, its value, its mark and the steps to its parts, and says whether to go on to these."""
        waiting: deque[tuple[Place, Any]] = deque(
            ((("module", name),), sys.modules[name]) for name in self.modules
        )
        while waiting:
            place, value = waiting.popleft()
            mark, parts = self._describe(place, value)
            if visit(place, value, mark, None if parts is None else list(parts)):
                waiting += [((*place, s), part) for s, part in (parts or {}).items()]

    def _describe(self, place: Place, value: Any) -> tuple[str, dict[Step, Any] | None]:
        kind = type(value)
        if len(place) == 1:
            return "module", dict(_variables(value))
        is_definition = issubclass(kind, (type, FunctionType))
        # A function or class is looked into where it is defined. Elsewhere its name is enough.
        is_named = is_definition and self.rules.reduce(value) is NotImplemented
        is_single = self.rules.name_of(value) is not None
        if (
            is_single
            or issubclass(kind, _VALUES)
            or (is_named and not _is_home(place, value))
        ):
            return self._whole(value), None
        if id(value) in self.seen:
            return f"same as {self.seen[id(value)][0]}", None
        self.seen[id(value)] = place, value
        parts = self._parts(value) if len(place) < _STEPS_MAX else None
        if parts is not None:
            named = value if is_definition else kind
            free = value.__code__.co_freevars if kind is FunctionType else ""
            return (
                f"{kind.__name__} {named.__module__}.{named.__qualname__} {free}",
                parts,
            )
        mark = self._whole(value)
        if (
            _UNSENDABLE in mark
            and len(place) < _STEPS_MAX
            and hasattr(value, "__dict__")
        ):
            # For example, a client with a lock still has settings.
            public = (
                pair for pair in _variables(value) if not pair[0][1].startswith("_")
            )
            return mark, dict(public)
        return mark, None

    def _parts(self, value: Any) -> dict[Step, Any] | None:
        """None for what is compared as a whole."""
        kind = type(value)
        if kind is dict:
            is_plain = len(value) <= _ITEMS_MAX and all(type(k) in _KEYS for k in value)
            return (
                {("item", k): part for k, part in value.items()} if is_plain else None
            )
        if kind is CellType:
            try:
                return {("attribute", "cell_contents"): value.cell_contents}
            except ValueError:
                return {}
        if kind is FunctionType:
            if value.__module__ not in self.modules:
                return None
            names = ("__code__", "__defaults__", "__kwdefaults__")
            parts = {("attribute", name): getattr(value, name) for name in names}
            cells = enumerate(value.__closure__ or ())
            return {
                **parts,
                **dict(_variables(value)),
                **{("cell", i): c for i, c in cells},
            }
        if issubclass(kind, type):
            return dict(_variables(value)) if value.__module__ in self.modules else None
        variables = getattr(value, "__dict__", None)
        if type(variables) is not dict:
            return None
        # Compiled and cached functions have ids and caches, which are new in each process.
        if "__wrapped__" in variables:
            return {("variable", "__wrapped__"): variables["__wrapped__"]}
        # A larger object has slots, or a part that is written in C.
        is_own = (
            kind.__module__ in self.modules
            and kind.__basicsize__ <= _Plain.__basicsize__
        )
        is_plain = is_own or kind in (argparse.Namespace, SimpleNamespace)
        return dict(_variables(value)) if is_plain else None

    def _whole(self, value: Any) -> str:
        try:
            return Fingerprint(self.rules, prefix=self.prefix).of(value).hex()
        except Exception:  # noqa: BLE001, libraries raise all kinds
            return f"{type(value).__name__} {_UNSENDABLE}"


def _variables(owner: Any) -> Iterator[tuple[Step, Any]]:
    for name, value in sorted(vars(owner).items(), key=lambda pair: str(pair[0])):
        is_special = str(name).startswith("__") and str(name).endswith("__")
        if name not in _NOTES and (not is_special or type(value) is FunctionType):
            yield ("variable", str(name)), value


def _is_home(place: Place, value: Any) -> bool:
    """Whether it is a function or class, and this is where pickle looks for it."""
    if not issubclass(type(value), (type, FunctionType)):
        return False
    return name_of(place) == f"{value.__module__}.{value.__qualname__}"
