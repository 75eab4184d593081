"""Loads the function, and gives the process the state that the caller of `bonfire.tune` had. It is sent with the function."""

from __future__ import annotations

import builtins
import importlib
import importlib.util
import json
import mmap
import os
import pickle
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

from ._mirror import at

PICKLE, ARRAYS, INDEX = "function.pickle", "arrays.bin", "arrays.json"
# The name under which multiprocessing and Lightning start a trial's `__main__` again.
MAIN = "_preload"

Step = tuple[str, Any]
"""From an object to a part of it: "variable", "item", "attribute" or "cell", and its name or key."""
Place = tuple[Step, ...]
"""The steps from `sys.modules` to a value."""

_Setting = tuple[str, Callable[[Any], Any], Callable[[Any, Any], object]]


def _flag(module: str, name: str) -> _Setting:
    return module, lambda m: getattr(m, name), lambda m, value: setattr(m, name, value)


def _options_of_pandas(pandas: Any) -> dict[str, Any]:
    config = pandas._config.config
    known = getattr(config, "_registered_options", {}).items()
    values = ((key, o.defval, config._get_root(key)) for key, o in known)
    return {
        key: parent[name]
        for key, default, (parent, name) in values
        if parent[name] != default and key.startswith(("mode.", "future.", "compute."))
    }


def _level_of_log(logging: Any) -> int | None:
    """None unless it shows more than warnings."""
    root = logging.root
    return root.level if root.handlers and root.level < logging.WARNING else None


def _show_log(logging: Any, level: int | None) -> None:
    if level is not None:
        logging.basicConfig()
        logging.root.setLevel(level)


def _levels_of_loggers(logging: Any) -> dict[str, int]:
    """A pickle has only the name of a logger. Libraries set up their own loggers."""
    return {
        name: logger.getEffectiveLevel()
        for name, logger in logging.root.manager.loggerDict.copy().items()
        if isinstance(logger, logging.Logger)
        and (logger.handlers or (logger.level and logger.hasHandlers()))
        and "-packages/" not in repr(sys.modules.get(name.split(".")[0]))
    }


def _show_loggers(logging: Any, levels: dict[str, int]) -> None:
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
        # This handler prints only the lines that find no other one, so no line appears twice.
        logging.lastResort.setLevel(min(level, logging.lastResort.level))


SETTINGS: dict[str, _Setting] = {
    "sys.setrecursionlimit": (
        "sys",
        lambda m: m.getrecursionlimit(),
        lambda m, value: m.setrecursionlimit(value),
    ),
    "logging.basicConfig": ("logging", _level_of_log, _show_log),
    "logging.getLogger": ("logging", _levels_of_loggers, _show_loggers),
    "numpy.seterr": ("numpy", lambda m: m.geterr(), lambda m, v: m.seterr(**v)),
    "pandas.set_option": (
        "pandas",
        _options_of_pandas,
        lambda m, values: [m.set_option(*pair) for pair in values.items()],
    ),
    "sklearn.set_config": (
        "sklearn",
        lambda m: m.get_config(),
        lambda m, v: m.set_config(**{k: v[k] for k in v.keys() & m.get_config()}),
    ),
    "torch.set_default_dtype": (
        "torch",
        lambda m: str(m.get_default_dtype()),
        lambda m, value: m.set_default_dtype(getattr(m, value.split(".")[1])),
    ),
    "torch.set_float32_matmul_precision": (
        "torch",
        lambda m: m.get_float32_matmul_precision(),
        lambda m, value: m.set_float32_matmul_precision(value),
    ),
    "torch.use_deterministic_algorithms": (
        "torch",
        lambda m: [
            m.are_deterministic_algorithms_enabled(),
            m.is_deterministic_algorithms_warn_only_enabled(),
        ],
        lambda m, value: m.use_deterministic_algorithms(value[0], warn_only=value[1]),
    ),
    "torch.set_grad_enabled": (
        "torch",
        lambda m: m.is_grad_enabled(),
        lambda m, value: m.set_grad_enabled(value),
    ),
    "cudnn.deterministic": _flag("torch.backends.cudnn", "deterministic"),
    "cudnn.benchmark": _flag("torch.backends.cudnn", "benchmark"),
}
"""What scripts set once for a library: its module, and how to read and change it."""


def is_trial() -> bool:
    spec = getattr(sys.modules["__main__"], "__spec__", None)
    return getattr(spec, "name", None) == MAIN


def load(plan: dict[str, Any], sent: Path, root: Path) -> tuple[Any, dict[str, Any]]:
    """Returns the function, and for each list in the space its labels as JSON with their objects.

    sent: the function's folder. root: that of the mirror.
    """
    _become_script(plan, root)
    work = os.getcwd()
    for name in plan["imported"]:
        with suppress(ImportError):  # it comes again if the function needs the module
            importlib.import_module(name)
    # If a module changes the folder, the caller was already in the new one.
    os.chdir(work)
    folder = Path(plan.get("stored", sent))
    if not (folder / INDEX).exists():
        sys.exit(
            f"the function's variables are not in {folder} on {os.uname().nodename}; "
            "large variables are not stored with a sweep, so repeat or "
            "continue the sweep with the same call of bonfire.tune, on its machine"
        )

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, reference: Any) -> Any:
            if reference[0] == "place":
                return find(json.loads(reference[1]))
            if reference[0] == "secret":
                parts = json.loads(reference[1])
                parts[1::2] = [os.environ[name] for name in parts[1::2]]
                return "".join(parts)
            path, witness = json.loads(reference[1])
            found = path if witness and os.path.exists(witness) else at(root, path)
            return Path(found) if reference[0] == "path" else str(found)

    with (folder / PICKLE).open("rb") as file:
        payload = Unpickler(file, buffers=_arrays(folder)).load()
    for place, *value in payload["changes"]:
        _change(place, value)
    # pickle looks for classes by their names.
    for definition, name in payload["names"]:
        definition.__qualname__ = name
    vars(sys.modules["__main__"]).update(payload["main"])
    for name, value in plan["settings"].items():
        module, read, change = SETTINGS[name]
        with suppress(ImportError):
            if read(importlib.import_module(module)) != value:
                change(sys.modules[module], value)
    return payload["function"], payload["choices"]


def _become_script(plan: dict[str, Any], root: Path) -> None:
    main = become_main(plan["arguments"], root)
    if script := plan["script"]:
        main.__file__ = script if os.path.exists(script) else str(at(root, script))
    sys.path[:0] = [str(at(root, folder)) for folder in plan["import_path"]]
    if plan["has_display"]:
        vars(builtins)["display"] = _display


def _display(*objects: object, **_: object) -> None:
    """Stands for the function that IPython adds to the builtins."""
    print(*objects, sep="\n")


def become_main(arguments: list[str], root: Path) -> ModuleType:
    """Replaces `__main__` by an empty module, for the functions and classes of the caller's."""
    main = sys.modules["__main__"] = ModuleType("__main__")
    main.__spec__ = ModuleSpec(MAIN, None)
    # A library that starts the first word again must not run the caller's whole script.
    sys.argv = [str(at(root, arguments[0])), *arguments[1:]]
    return main


def _arrays(folder: Path) -> list[memoryview]:
    """All processes share the pages of the file. One that writes to a page gets its own."""
    places = json.loads((folder / INDEX).read_text("utf-8"))
    if not places:
        return []
    with (folder / ARRAYS).open("rb") as file:
        mapped = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    return [mapped[start : start + size] for start, size in places]


def find(place: Place) -> Any:
    value: Any = importlib.import_module(place[0][1])
    for kind, key in place[1:]:
        if kind == "attribute":
            value = getattr(value, key)
        elif kind == "cell":
            value = value.__closure__[key]
        else:
            value = value[key] if kind == "item" else vars(value)[key]
    return value


def _change(place: Place, value: list[Any]) -> None:
    """value: the new one, or none to delete it."""
    owner, (kind, key) = find(place[:-1]), place[-1]
    if kind == "attribute":
        setattr(owner, key, *value)
    elif isinstance(owner, type):
        # Without the checks of a metaclass, which the caller has passed.
        (type.__setattr__ if value else type.__delattr__)(owner, key, *value)
    elif value:
        (owner if kind == "item" else vars(owner))[key] = value[0]
    else:
        del (owner if kind == "item" else vars(owner))[key]


def version_of(library: str) -> str | None:
    """That of the package with this top module, without importing it, and without a part such as `+cpu`."""
    spec = PathFinder.find_spec(library)
    places = spec and (spec.submodule_search_locations or [spec.origin or ""])
    for folder in _packages(Path(next(iter(places))).parent, library) if places else ():
        return folder.stem.rpartition("-")[2].partition("+")[0]
    return None


def _packages(site: Path, library: str) -> Iterator[Path]:
    """Most have the name of their module."""
    folders = sorted(site.glob("*.dist-info"))
    yield from (f for f in folders if f.name.lower().startswith(f"{library.lower()}-"))
    owns = re.compile(rb"^%s(/__init__)?\.[\w.-]+," % library.encode(), re.MULTILINE)
    for folder in folders:
        with suppress(OSError):
            record = (folder / "RECORD").read_bytes()
            if library.encode() in record and owns.search(record):
                yield folder


def differences(plan: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """How this machine differs from the caller's: a topic and a text for each warning."""
    machine = os.uname().nodename
    for library, wanted in plan["versions"].items():
        if library not in sys.modules and not importlib.util.find_spec(library):
            yield (
                f"version-of-{library}",
                f"trials on {machine} use {sys.executable}, which lacks {library}; start the worker with the Python of the caller of tune, or use setup",
            )
        elif (found := version_of(library)) not in (None, wanted):
            yield (
                f"version-of-{library}",
                (
                    f"trials on {machine} use {library} {found}, but the caller of tune has {wanted}, "
                    "so values may differ; install the same version, for example with setup"
                ),
            )
    if missing := [path for path in plan["absolute"] if not os.path.exists(path)]:
        yield (
            "missing-path",
            (
                f"the function names {', '.join(missing)}, which {machine} does not have; "
                "name it in files=, and use a relative path or a variable"
            ),
        )
