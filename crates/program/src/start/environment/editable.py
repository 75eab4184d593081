"""Lets a trial import an editable package from its own copy of the files.

`setup` has installed the package from a folder that all trials share. What its code writes beside
`__file__` would be shared, too. The worker adds a call of `install` with that folder to this file.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from typing import Any


class _Finder:
    """Asks the other finders, since each build tool has its own, and corrects their answer."""

    def __init__(self, shared: str, own: str) -> None:
        self._shared, self._own = shared + os.sep, own + os.sep

    def moved(self, path: str) -> str:
        folder = path + os.sep
        # The virtual environment may be among the files.
        if not folder.startswith(self._shared) or folder.startswith(sys.prefix + os.sep):
            return path
        own = os.path.normpath(self._own + folder[len(self._shared) :])
        return own if os.path.exists(own) else path

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        finders: list[Any] = sys.meta_path
        for finder in finders[finders.index(self) + 1 :]:
            find = getattr(finder, "find_spec", None)
            spec: ModuleSpec | None = find(name, path, target) if find else None
            if spec is None:
                continue
            if not spec.origin or self.moved(spec.origin) == spec.origin:
                return spec
            folders = spec.submodule_search_locations
            own = None if folders is None else [self.moved(folder) for folder in folders]
            return spec_from_file_location(name, self.moved(spec.origin), submodule_search_locations=own) or spec
        return None


def install(shared: str) -> None:
    attempt = os.path.dirname(os.environ.get("BONFIRE_METRICS", ""))
    own = os.path.realpath(os.path.join(attempt, "work"))
    if attempt and os.path.isdir(own):
        finder = _Finder(shared, own)
        sys.path[:] = map(finder.moved, sys.path)
        sys.meta_path.insert(0, finder)
