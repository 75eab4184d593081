"""A digest of a function and of all that it refers to.

The bytes of a pickle do not serve: they contain file names, line numbers, random ids of classes,
addresses of tensors, and the order of sets, which all differ in the next process.
"""

from __future__ import annotations

import hashlib
import pickle
from collections.abc import Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any

# These change with the place of a class, or when it is first pickled.
_INCIDENTAL = {"__dict__", "__weakref__", "__slotnames__", "__firstlineno__"}
_INCIDENTAL |= {"_abc_impl", "__doc__"}


class Fingerprint:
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
