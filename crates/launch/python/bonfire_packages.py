"""Notes the installed packages that a trial imports, for `report/packages.rs` of the worker.

A package is noted at its import, since a trial may be killed. importlib.metadata would take longer than a short trial.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder

_seen = set(getattr(sys, "stdlib_module_names", ()))
_namespaces: set[str] = set()
_packages: set[str] = set()
# For each folder with packages, the paths of their metadata by their names.
_installed: dict[str, dict[str, str]] = {}
_contents: dict[str, set[str]] = {}
_written = ("", 0)


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def _installed_in(folder: str) -> dict[str, str]:
    if folder not in _installed:
        names = os.listdir(folder) if folder.endswith("-packages") and os.path.isdir(folder) else []
        found = [name for name in names if name.endswith((".dist-info", ".egg-info"))]
        _installed[folder] = {name.rsplit(".", 1)[0].split("-")[0].lower(): f"{folder}/{name}" for name in found}
    return _installed[folder]


def _has(metadata: str, module: str) -> bool:
    if metadata not in _contents:
        _contents[metadata] = set(_read(f"{metadata}/top_level.txt").split()) or {
            line.partition("/")[0].partition(".")[0] for line in _read(f"{metadata}/RECORD").splitlines()
        }
    top, dot, _ = module.partition(".")
    if not dot or top not in _contents[metadata]:
        return module in _contents[metadata]
    # Several packages share a namespace, such as google.
    files = "\n" + _read(f"{metadata}/RECORD")
    return any(f"\n{module.replace('.', '/')}{end}" in files for end in "/.")


def _metadata_of(module: str, origin: str) -> list[str]:
    key = module.lower().replace(".", "_")
    for folder in filter(_installed_in, map(str, sys.path)):
        installed = _installed[folder]
        if origin.startswith(f"{folder}/"):
            if key in installed:
                return [installed[key]]
            # As scikit-learn has sklearn. Most packages have their own name, so their lists of files are not read.
            return [
                one for name, one in installed.items() if not os.path.isdir(f"{folder}/{name}") and _has(one, module)
            ]
        if key in installed and '"editable"' in _read(f"{installed[key]}/direct_url.json"):
            return [installed[key]]
    return []


def _add(module: str) -> None:
    parent = module.rpartition(".")[0]
    spec = PathFinder.find_spec(module, sys.modules[parent].__path__ if parent else None)
    if spec and not spec.origin:
        _namespaces.add(module)
        return
    for metadata in _metadata_of(module, (spec and spec.origin) or ""):
        text = "\n" + (_read(f"{metadata}/METADATA") or _read(f"{metadata}/PKG-INFO") or _read(metadata))
        name, version = (text.partition(f"\n{field}: ")[2].partition("\n")[0] for field in ("Name", "Version"))
        if name and version:
            _packages.add(f"{name}=={version}\n")


def _write() -> None:
    global _written
    # The trial of a function is a fork of its preloader. The fork gets this variable, and then imports bonfire again.
    metrics = os.environ.get("BONFIRE_METRICS")
    if metrics and _packages and _written != (metrics, len(_packages)):
        _written = (metrics, len(_packages))
        path = os.path.join(os.path.dirname(metrics), "packages.txt")
        new = _packages.difference(_read(path).splitlines(keepends=True))
        with open(path, "a", encoding="utf-8") as file:
            file.write("".join(new))


class _Finder:
    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        try:
            module, *inner = name.split(".")
            while inner and module in _namespaces:
                module += f".{inner.pop(0)}"
            # importlib.util.find_spec only asks whether a package is there.
            if module not in _seen and sys._getframe(2).f_code.co_name != "find_spec":
                _seen.add(module)
                _add(module)
            _write()
        except Exception:
            return

    def invalidate_caches(self) -> None:
        """A program calls this after it has installed a package."""
        _installed.clear()


sys.meta_path.insert(0, _Finder())
