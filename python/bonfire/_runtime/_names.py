"""Keeps the names by which pickles know our classes and functions, wherever their files are.

Pickles of results and checkpoints contain these names. So does the pickle of a tuned function, which
workers of other versions load, and the digest by which `tune` finds its paused sweep.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Any, TypeVar

T = TypeVar("T")

# The modules whose objects users can hold: their names in pickles, and their real names.
_MODULES = {
    "bonfire._charts": "bonfire._client._charts",
    "bonfire._connection": "bonfire._client._connection",
    "bonfire._dataset": "bonfire._reader._dataset",
    "bonfire._files": "bonfire._reader._files",
    "bonfire._loader": "bonfire._reader._loader",
    "bonfire._order": "bonfire._reader._order",
    "bonfire._results": "bonfire._client._results",
    "bonfire._rows": "bonfire._reader._rows",
    "bonfire._space": "bonfire._client._space",
    "bonfire._sweep": "bonfire._client._sweep",
    "bonfire._tune": "bonfire._tuning._tune",
}


def exported(definition: T) -> T:
    """Pickles know this function or class as a member of `bonfire` itself."""
    definition.__module__ = "bonfire"
    return definition


def keep_pickled_names(module: str) -> None:
    """Each of `_MODULES` calls this function in its last line."""
    [pickled] = [name for name in _MODULES if _MODULES[name] == module]
    sys.modules[pickled] = sys.modules[module]
    for value in vars(sys.modules[module]).values():
        if isinstance(value, (type, FunctionType)) and value.__module__ == module:
            value.__module__ = pickled


class _Importer:
    """Imports a module by its name in a pickle."""

    def find_spec(self: Any, name: str, *_: object, **__: object) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in _MODULES else None

    def create_module(self, spec: ModuleSpec) -> None:
        """Python makes an empty module, which `exec_module` replaces."""

    def exec_module(self, empty: ModuleType) -> None:
        sys.modules[empty.__name__] = importlib.import_module(_MODULES[empty.__name__])


sys.meta_path.append(_Importer())
