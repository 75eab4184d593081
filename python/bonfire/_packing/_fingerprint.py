"""A digest of a function and of all that it refers to.

The bytes of a pickle do not serve: they contain file names, line numbers, random ids of classes,
addresses of tensors, and the order of sets, which all differ in the next process.
"""

from __future__ import annotations

import argparse
import hashlib
import pickle
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, Union

from ._pickling import CACHED, Rules, bytes_of_storage, reduce_hint

# These change with the place of a class, or when it is first pickled.
_INCIDENTAL = {"__dict__", "__weakref__", "__slotnames__", "__firstlineno__"}
_INCIDENTAL |= {"_abc_impl", "__doc__", "__static_attributes__", "__annotate_func__"}
# These have addresses, and follow from the rest: in pydantic's models and scikit-learn's vectorisers.
_INCIDENTAL |= {"__pydantic_core_schema__", "__pydantic_parent_namespace__"}
_INCIDENTAL |= {"__pydantic_validator__", "__pydantic_serializer__", "__signature__"}
_INCIDENTAL |= {"__pydantic_setattr_handlers__"}
# From Python 3.14 on, this is the built-in class of `int | None`.
_UNION: object = Union
_ADDRESS = "_stop_words_id"
_ATOMS = {type(None), bool, int, float, complex, str}
# Of longer lists, only so many texts are noted.
_TEXTS_OF_LIST_MAX = 100
_TEXTS_MAX = 10_000
_TEXT_CHARACTERS_MAX = 1_000
IN_CODE = "the code"


class Fingerprint:
    """Also notes what it comes across.

    imported: by their ids, objects that a trial can import, with module and name. They are used for
    what cannot be pickled.
    prefix: is left out of texts and paths.
    is_lenient: anything else that cannot be pickled counts by its type, and is no error.
    """

    def __init__(
        self,
        rules: Rules,
        imported: Mapping[int, tuple[str, str]] | None = None,
        prefix: str = "",
        is_lenient: bool = False,
    ) -> None:
        self.named: set[tuple[str, str]] = set()
        """What is referred to by name: the module, and the name in it, if any."""
        self.codes: list[CodeType] = []
        """The code that is sent by value."""
        self.definitions: list[Any] = []
        """The functions and classes that are sent by value."""
        self.texts: dict[str, set[str]] = {}
        """Texts and paths, and the parts that have them."""
        self.switches: dict[str, bool] = {}
        """The parts that are True or False."""
        self.arrays: list[Any] = []
        """The parts that are NumPy arrays."""
        self.parts: dict[str, bytes] = {}
        """Digests by names for messages, such as "the variable x"."""
        self.opaque: set[str] = set()
        """The parts with an object that counts only by its type, and filled caches."""
        self.sizes: Counter[str] = Counter()
        """About how many bytes each part has."""
        self._rules, self._imported, self._prefix = (
            rules,
            {} if imported is None else imported,
            prefix,
        )
        self._is_lenient = is_lenient
        self._part = "the function"
        self._open: dict[int, int] = {}
        # With the objects, so that their ids are not used again.
        self._done: dict[int, tuple[bytes, object]] = {}

    @property
    def modules(self) -> set[str]:
        return {module for module, _ in self.named}

    def of_part(self, part: str, value: Any) -> bytes:
        """Like `of`, for a value that has a name."""
        digest = self._within(part, value)
        if type(value) is bool:
            self.switches[part] = value
        elif (type(value).__module__, type(value).__name__) == ("numpy", "ndarray"):
            self.arrays.append(value)
        # What is sent by value notes itself, and modules are compared by their files.
        is_noted = any(value is other for other in self.definitions)
        if type(value) is argparse.Namespace:
            for name, option in vars(value).items():
                self._note(f"{part}.{name}", self._within(part, option))
        elif not is_noted and not isinstance(value, ModuleType):
            self._note(part, digest)
        return digest

    def of(self, value: Any) -> bytes:
        """Raises whatever the pickling of an object raises."""
        kind = type(value)
        if kind in _ATOMS:
            if kind is str:
                value = self._text(value)
            text = f"{kind.__name__} {value!r}".encode(errors="backslashreplace")
            self.sizes[self._part] += len(text)
            return b"%d:%s" % (len(text), text)
        if kind in (bytes, bytearray, pickle.PickleBuffer):
            return self._bytes(value.raw() if kind is pickle.PickleBuffer else value)
        key = id(value)
        if key in self._open:
            return b"cycle %d;" % (len(self._open) - self._open[key])
        if key not in self._done:
            self._open[key] = len(self._open)
            try:
                digest = self._digest(value)
            finally:
                del self._open[key]
            self._done[key] = (digest, value)
        return self._done[key][0]

    def _within(self, part: str, value: Any) -> bytes:
        outer, self._part = self._part, part
        try:
            return self.of(value)
        finally:
            self._part = outer

    def _note(self, part: str, digest: bytes) -> None:
        # Several functions may have the same name, and so may their variables.
        earlier = self.parts.setdefault(part, digest)
        if earlier != digest:
            self.parts[part] = hashlib.sha256(earlier + digest).digest()

    def _text(self, text: str) -> str:
        text = text.replace(self._prefix, "") if self._prefix else text
        has_room = len(self.texts) < _TEXTS_MAX or self._part == IN_CODE
        if has_room and len(text) <= _TEXT_CHARACTERS_MAX:
            self.texts.setdefault(text, set()).add(self._part)
        return text

    def _bytes(self, content: Any) -> bytes:
        self.sizes[self._part] += len(content)
        return b"b" + hashlib.sha256(content).digest()

    def _digest(self, value: Any) -> bytes:
        digest = hashlib.sha256(type(value).__name__.encode())
        try:
            for part in self._parts(value):
                digest.update(self.of(part))
        except Exception:
            if id(value) in self._imported:
                return self.of(self._named(*self._imported[id(value)]))
            if not self._is_lenient:
                raise
            self.opaque.add(self._part)
            return self.of(type(value).__name__.encode())
        if isinstance(value, type) and any(value is d for d in self.definitions):
            self._note(f"the class {value.__name__}", digest.digest())
        return b"o" + digest.digest()

    def _parts(self, value: Any) -> Any:
        kind = type(value)
        if kind in (list, tuple):
            return self._items(value)
        if kind is dict:
            pairs = (
                p for p in value.items() if type(p[0]) is not str or p[0] != _ADDRESS
            )
            return self._items([part for pair in pairs for part in pair])
        if kind in (set, frozenset):
            return sorted(map(self.of, value))
        if kind is CodeType:
            return self._code(value)
        if issubclass(kind, PurePath):
            return [str(value)]
        if named := self._rules.name_of(value):
            return self._named(*named)
        if issubclass(kind, (type, FunctionType)):
            reduced = self._rules.reduce(value)
            if reduced is NotImplemented:
                return self._named(value.__module__, value.__qualname__)
            if kind is FunctionType:
                return self._function(value, reduced[2][1]["__globals__"])
            return self._class(value)
        # In the calling process, a cache may hold what was read from a file before the first trial.
        if kind is CACHED and self._is_lenient and value.cache_info().currsize:
            self.opaque.add(f"the cache of {value.__name__}")
        if kind is CACHED and value.__module__ == "__main__":
            return [value.__wrapped__]
        if kind.__module__ == "torch.storage":
            return self._storage(value)
        return self._reduced(value)

    def _items(self, items: Any) -> Any:
        """A million numbers or texts take too long one by one."""
        if len(items) <= _TEXTS_OF_LIST_MAX or not set(map(type, items)) <= _ATOMS:
            return items
        text = repr(items).replace(self._prefix, "") if self._prefix else repr(items)
        return [*items[:_TEXTS_OF_LIST_MAX], text.encode(errors="backslashreplace")]

    def _named(self, module: str | None, name: str) -> list[Any]:
        if module == "__main__" and name:
            raise TypeError(f"{name} cannot be sent; define it in a module")
        self.named.add((module or "builtins", name))
        return [f"{module}:{name}".encode()]

    def _code(self, code: CodeType) -> list[Any]:
        self.codes.append(code)
        fields = ["code", "names", "varnames", "freevars", "cellvars"]
        fields += ["argcount", "posonlyargcount", "kwonlyargcount", "flags"]
        fields += ["exceptiontable"]
        rest = repr([getattr(code, f"co_{field}", None) for field in fields])
        return [rest.encode(), self._within(IN_CODE, list(code.co_consts))]

    def _function(self, function: FunctionType, sent: dict[str, Any]) -> Iterator[Any]:
        """sent: the global variables that the code reads."""
        self.definitions.append(function)
        name = function.__name__
        own = [name.encode(), function.__code__, vars(function)]
        own += [function.__defaults__, function.__kwdefaults__]
        digest = self._within(f"the function {name}", own)
        self._note(f"the function {name}", digest)
        yield digest
        variables = sorted(sent.items())
        for key, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            with suppress(ValueError):  # it has no value yet
                variables.append((key, cell.cell_contents))
        for key, value in variables:
            # A script stays the same if it is moved.
            if key == "__file__":
                continue
            try:
                yield from (key.encode(), self.of_part(f"the variable {key}", value))
            except Exception as error:  # noqa: BLE001, libraries raise all kinds
                raise TypeError(f"{name} uses {key}: {error}") from None

    def _class(self, kind: type) -> Iterator[Any]:
        yield kind.__name__.encode()
        if kind.__module__ == "builtins" or kind is _UNION:
            return
        self.definitions.append(kind)
        yield from (type(kind), kind.__bases__)
        for name, member in sorted(vars(kind).items()):
            if name not in _INCIDENTAL:
                part = f"the variable {kind.__name__}.{name}"
                yield from (name.encode(), self._within(part, member))

    def _storage(self, storage: Any) -> list[Any]:
        self.named.add(("torch", ""))
        raw = getattr(storage, "_untyped_storage", storage).cpu()
        return [str(getattr(storage, "dtype", "")), self._bytes(bytes_of_storage(raw))]

    def _reduced(self, value: Any) -> list[Any]:
        kind = type(value)
        is_array = kind.__module__ == "numpy" and kind.__name__ in ("ndarray", "memmap")
        # NumPy pickles the same numbers differently if they are a slice.
        if is_array and value.dtype.kind in "biufc" and value.size:
            array = value if value.flags.forc else value.copy("K")
            form = [array.dtype.str, array.shape, array.flags.c_contiguous]
            return [sys.modules["numpy"], form, pickle.PickleBuffer(array)]
        reduce = self._rules.base.dispatch_table.get(kind)
        parts = (
            reduce(value) if reduce else reduce_hint(value) or value.__reduce_ex__(5)
        )
        if isinstance(parts, str):
            return self._named(getattr(value, "__module__", None), parts)
        # The fourth and the fifth are iterators over items.
        return [list(p) if i in (3, 4) and p else p for i, p in enumerate(parts)]
