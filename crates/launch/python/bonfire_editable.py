"""Lets a trial import the project's packages from its own copy of the files.

`pip install -e .` points at the folder that the user goes on editing or, under `setup`, at a folder that all trials
share. For `setup`, the worker copies this file into the environment, and adds a call of `install`.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class _Finder:
    """Asks the other finders, since each build tool has its own, and corrects their answer."""

    def __init__(self, original: str, own: str, is_edited: bool) -> None:
        self._original, self._own, self._is_edited = (
            original + os.sep,
            own + os.sep,
            is_edited,
        )
        # The environment and the worker's folder may be within the project, or the project within one of them.
        folders = (
            sys.prefix,
            sys.base_prefix,
            os.path.dirname(own),
            os.path.dirname(__file__),
        )
        real = (os.path.realpath(folder) + os.sep for folder in folders)
        self._others = tuple(folder for folder in real if not self._original.startswith(folder))

    def in_copy(self, path: str) -> str | None:
        """Where the copy would have a path of the project."""
        if not os.path.isabs(path) or "-packages/" in path + os.sep:
            return None
        for folder in (path + os.sep, os.path.realpath(path) + os.sep):
            if folder.startswith(self._original) and not folder.startswith(self._others):
                return os.path.normpath(self._own + folder[len(self._original) :])
        return None

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        spec = self._ask(name, path, target)
        if spec is None and path:
            # The copy lacks ignored modules, such as a compiled extension or a generated version.
            spec = self._ask(
                name,
                [str(folder).replace(self._own, self._original, 1) for folder in path],
                target,
            )
        origin = spec and spec.origin
        own = origin and self.in_copy(origin)
        if not spec or not origin or not own:
            return spec
        if not os.path.exists(own):
            self._warn(origin)
            return spec
        folders = spec.submodule_search_locations
        moved = None if folders is None else [self.in_copy(folder) or folder for folder in folders]
        locate = __import__("importlib.util").util.spec_from_file_location
        return locate(name, own, submodule_search_locations=moved) or spec

    def _ask(self, name: str, path: Any, target: Any) -> ModuleSpec | None:
        finders: list[Any] = sys.meta_path
        later = (finder for finder in finders[finders.index(self) + 1 :] if hasattr(finder, "find_spec"))
        return next(
            filter(None, (finder.find_spec(name, path, target) for finder in later)),
            None,
        )

    def _warn(self, origin: str) -> None:
        metrics = os.environ.get("BONFIRE_METRICS")
        if self._is_edited and metrics and os.access(metrics, os.W_OK):
            self._is_edited = False
            text = f"the trial imports {origin}, which its copy lacks, so later edits reach the sweep: add it to files"
            with open(metrics, "a", encoding="utf-8") as file:
                file.write(__import__("json").dumps({"bonfire": {"warning": ["editable-package", text]}}) + "\n")


def install(original: str, is_edited: bool = False) -> None:
    """is_edited: whether the original is the user's own folder."""
    attempt = os.environ.get("BONFIRE_SURVEY") or os.path.dirname(os.environ.get("BONFIRE_METRICS", ""))
    own = os.path.realpath(os.path.join(attempt, "work"))
    if not attempt or not os.path.isdir(own):
        return
    finder = _Finder(original, own, is_edited)
    # The original folders stay behind their copies, for the metadata of the packages.
    paths = [one for path in sys.path for one in (finder.in_copy(path), path) if one is not None]
    if not is_edited or paths != sys.path or any("edit" in repr(other).lower() for other in sys.meta_path):
        sys.path[:] = paths
        sys.meta_path.insert(0, finder)
