"""How `tune` identified a call before version 0.3.0, so that the same script continues its sweep.

Nothing here may change, also where the present code does better.
"""

from __future__ import annotations

import ast
import dis
import hashlib
import importlib
import importlib.util
import io
import json
import os
import pickle
import site
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from .._client._command import plain
from .._client._connection import AnyPath
from .._client._space import Space

_FOLDER = ".bonfire-function"
_NEVER_SENT = {".git", ".env", "__pycache__", ".ipynb_checkpoints"}
_INCIDENTAL = {"__dict__", "__weakref__", "__slotnames__", "__firstlineno__"}
_INCIDENTAL |= {"_abc_impl", "__doc__"}


def complete(
    spec: dict[str, Any],
    folder: Path,
    function: Callable[..., object],
    space: Space,
    metrics: list[str],
    files: list[AnyPath],
) -> bool:
    """Gives the spec the command and files of that version; False if it could not have sent the function.

    folder: a new one, for the spec. The sweep continues with its stored files, so those here only need to exist.
    """
    pickler = importlib.import_module("cloudpickle").Pickler(io.BytesIO(), protocol=5)
    fingerprint, python = _Fingerprint(pickler), "{}.{}".format(*sys.version_info)
    try:
        call = fingerprint.of([function, space.choices, metrics, python])
    except Exception:  # noqa: BLE001, libraries raise all kinds
        return False
    imported = {name for code in fingerprint.codes for name in _imports(code)}
    named = _name_files(files)
    sent = dict(_walk(named))
    for name, source in _find_modules(fingerprint.modules | imported).items():
        sent.update(_walk(source, only_python=name not in _packages(source)))
    digest = hashlib.sha256(call)
    for name, path in sorted(sent.items()):
        digest.update(fingerprint.of([name, _digest_of(path)]))
    both = [digest.hexdigest(), space.parameters]
    text = json.dumps(both, default=plain, sort_keys=True)
    identity = hashlib.sha256(text.encode()).hexdigest()[:32]
    single = [name for name, path in named.items() if path.is_file()]
    spec["command"] = ["python3", f"{_FOLDER}/_preload.py", f"id-{identity}"]
    spec["files"] = [".", _FOLDER, *single]
    for name in [f"{_FOLDER}/_preload.py", *single]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    return True


class _Fingerprint:
    """pickler is one of cloudpickle. It decides what is sent by value, and what by name."""

    def __init__(self, pickler: Any) -> None:
        self.modules: set[str] = set()
        """The modules that are referred to by name."""
        self.codes: list[CodeType] = []
        """The code that is sent by value."""
        self._pickler = pickler
        self._open: dict[int, int] = {}
        # With the objects, so that their ids are not used again.
        self._done: dict[int, tuple[bytes, object]] = {}

    def of(self, value: Any) -> bytes:
        kind = type(value)
        if value is None or kind in (bool, int, float, complex, str):
            text = f"{kind.__name__} {value!r}".encode(errors="backslashreplace")
            return b"%d:%s" % (len(text), text)
        if kind in (bytes, bytearray, pickle.PickleBuffer):
            raw = value.raw() if kind is pickle.PickleBuffer else value
            return b"b" + hashlib.sha256(raw).digest()
        key = id(value)
        if key in self._open:
            return b"cycle %d;" % (len(self._open) - self._open[key])
        if key not in self._done:
            self._open[key] = len(self._open)
            digest = hashlib.sha256(kind.__name__.encode())
            for part in self._parts(value):
                digest.update(self.of(part))
            del self._open[key]
            self._done[key] = (b"o" + digest.digest(), value)
        return self._done[key][0]

    def _parts(self, value: Any) -> Any:
        kind = type(value)
        if kind in (list, tuple):
            return value
        if kind is dict:
            return (part for pair in value.items() for part in pair)
        if kind in (set, frozenset):
            return sorted(map(self.of, value))
        if isinstance(value, ModuleType):
            if value.__name__ != "__main__":
                return self._named(value.__name__, "")
            raise TypeError("the module __main__ cannot be sent")
        if isinstance(value, CodeType):
            return self._code(value)
        if isinstance(value, (type, FunctionType)):
            if self._pickler.reducer_override(value) is NotImplemented:
                return self._named(value.__module__, value.__qualname__)
            if isinstance(value, FunctionType):
                return self._function(value)
            return self._class(value)
        if kind.__module__ == "torch.storage":
            return self._storage(value)
        return self._reduced(value)

    def _named(self, module: str | None, name: str) -> list[Any]:
        if module == "__main__":
            raise TypeError(f"{name} cannot be sent; define it in a module")
        self.modules.add(module or "builtins")
        return [module, name]

    def _code(self, code: CodeType) -> list[Any]:
        self.codes.append(code)
        fields = ["code", "consts", "names", "varnames", "freevars", "cellvars"]
        fields += ["argcount", "posonlyargcount", "kwonlyargcount", "flags"]
        fields += ["exceptiontable"]
        return [getattr(code, f"co_{field}", None) for field in fields]

    def _function(self, function: FunctionType) -> Iterator[Any]:
        yield from (function.__name__, function.__code__, vars(function))
        yield from (function.__defaults__, function.__kwdefaults__)
        # cloudpickle knows which global names the code reads.
        sent = self._pickler.reducer_override(function)[2][1]["__globals__"]
        cells = zip(function.__code__.co_freevars, function.__closure__ or ())
        for name, value in [*sorted(sent.items()), *cells]:
            try:
                yield from (name, self.of(value))
            except (TypeError, pickle.PicklingError) as error:
                raise TypeError(f"{function.__name__} uses {name}: {error}") from None

    def _class(self, kind: type) -> list[Any]:
        if kind.__module__ == "builtins":
            return [kind.__name__]
        members = sorted(
            item for item in vars(kind).items() if item[0] not in _INCIDENTAL
        )
        return [kind.__name__, type(kind), kind.__bases__, members]

    def _storage(self, storage: Any) -> list[Any]:
        import ctypes

        self.modules.add("torch")
        raw = getattr(storage, "_untyped_storage", storage).cpu()
        content = ctypes.c_char * raw.nbytes()
        data = content.from_address(raw.data_ptr()) if raw.data_ptr() else b""
        return [str(getattr(storage, "dtype", "")), hashlib.sha256(data).digest()]

    def _reduced(self, value: Any) -> list[Any]:
        reduce = self._pickler.dispatch_table.get(type(value))
        try:
            parts = reduce(value) if reduce else value.__reduce_ex__(5)
        except ValueError:
            if type(value).__name__ != "cell":
                raise
            return []
        if isinstance(parts, str):
            return self._named(getattr(value, "__module__", None), parts)
        # The fourth and the fifth are iterators over items.
        return [list(p) if i in (3, 4) and p else p for i, p in enumerate(parts)]


def _name_files(files: Iterable[str | os.PathLike[str]]) -> dict[str, Path]:
    """Paths below the current folder stay as they are. Others keep their last part."""
    found = {}
    for entry in files:
        path = Path(os.path.abspath(entry))
        is_below = path.is_relative_to(Path.cwd())
        found[str(path.relative_to(Path.cwd())) if is_below else path.name] = path
    return found


def _packages(source: dict[str, Path]) -> set[str]:
    return {name for name, path in source.items() if (path / "__init__.py").exists()}


def _walk(
    entries: dict[str, Path], only_python: bool = False
) -> Iterator[tuple[str, Path]]:
    for name, path in entries.items():
        if path.is_file():
            if not only_python or path.suffix == ".py":
                yield os.path.normpath(name), path
        elif path.is_dir():
            children = (child for child in path.iterdir() if _is_sent(child))
            inner = {f"{name}/{child.name}": child for child in children}
            yield from _walk(inner, only_python)


def _is_sent(path: Path) -> bool:
    # A notebook changes whenever it is saved, which would start a new sweep.
    if path.name in _NEVER_SENT or path.suffix == ".ipynb":
        return False
    if not path.is_dir():
        return True
    is_results = (path / "format").is_file() and (path / "token").exists()
    is_environment = (path / "pyvenv.cfg").exists() or (path / "conda-meta").exists()
    is_loop = path.parent.resolve().is_relative_to(path.resolve())
    return not (is_results or is_environment or is_loop)


def _digest_of(path: Path) -> bytes:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(1 << 20):
            digest.update(chunk)
    return digest.digest()


def _imports(code: CodeType) -> Iterator[str]:
    steps = dis.get_instructions(code)
    return (step.argval for step in steps if step.opname == "IMPORT_NAME")


def _find_modules(names: set[str]) -> dict[str, dict[str, Path]]:
    modules: dict[str, dict[str, Path]] = {}
    waiting, seen = sorted(filter(None, names)), {"bonfire", "__main__"}
    while waiting:
        top = waiting.pop().split(".")[0]
        path = None if top in seen else _own_path(top)
        seen.add(top)
        if path is None:
            continue
        modules[top] = {path.name: path}
        for _, file in _walk(modules[top], only_python=True):
            with suppress(SyntaxError, ValueError):
                for node in ast.walk(ast.parse(file.read_bytes())):
                    if isinstance(node, ast.Import):
                        waiting += [alias.name for alias in node.names]
                    elif isinstance(node, ast.ImportFrom) and not node.level:
                        waiting.append(node.module or "")
    return modules


def _own_path(name: str) -> Path | None:
    """The file or folder of a module, unless it is installed or unknown."""
    try:
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return None
    places = (
        list(spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    )
    if not places or not places[0] or not os.path.exists(places[0]):
        return None
    path = Path(places[0]).absolute()
    installed = [sysconfig.get_path("stdlib"), *site.getsitepackages()]
    is_installed = any(map(path.is_relative_to, installed))
    is_installed |= bool({"site-packages", "dist-packages"} & set(path.parts))
    return None if is_installed else path
