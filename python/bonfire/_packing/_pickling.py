"""Pickles a function for its trials. It adds to cloudpickle what a trial needs to equal a direct call."""

from __future__ import annotations

import functools
import importlib
import io
import json
import marshal
import mmap
import operator
import pickle
import sys
import types
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import IO, Any

from .._runner._payload import ARRAYS, INDEX, PICKLE

# Smaller arrays stay in the pickle.
_MAPPED_BYTES_MIN = 1 << 20
# Objects of which a process has one. With a copy, `from random import shuffle` would ignore the seed.
_SINGLE = (
    ("random", "_inst"),
    ("numpy.random.mtrand", "_rand"),
    ("torch", "default_generator"),
    ("os", "environ"),
    ("sys", "stdout"),
    ("sys", "stderr"),
    ("bonfire", "params"),
)
# pickle would look for such a function by its name.
CACHED = type(functools.cache(print))
# From Python 3.15 on, `lazy import` puts such an object in the place of a module.
_LAZY_IMPORT = getattr(types, "LazyImportType", None)


class Call:
    """Becomes the result of a call when it is unpickled."""

    def __init__(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.reduced = function, arguments

    def __reduce__(self) -> Any:
        return self.reduced


class Rules:
    """Decides how an object is sent.

    bound: modules that trials import. Functions from these use the module's variables, and not copies.
    by_value: ids of functions and classes that an import would not give.
    """

    def __init__(
        self, bound: Collection[str] = (), by_value: Collection[int] = ()
    ) -> None:
        try:
            self.cloudpickle = importlib.import_module("cloudpickle.cloudpickle")
        except ImportError:
            raise ImportError(
                "bonfire.tune needs cloudpickle: pip install cloudpickle"
            ) from None
        self.base = self.cloudpickle.Pickler(io.BytesIO(), protocol=5)
        self.by_value = by_value
        self.views: dict[int, Any] = {}
        """See `views_among`."""
        modules = sys.modules.copy()
        self._note_modules()
        self._bound = {id(vars(modules[name])) for name in bound}
        self._storages: dict[tuple[Any, ...], Call] = {}
        # So that no other storage gets the address of one of these.
        self._alive: list[object] = []
        for name in ("__main__", *bound):
            namespace = Call(vars, Call(importlib.import_module, name))
            self.base.globals_ref[id(vars(modules[name]))] = namespace

    def _note_modules(self) -> None:
        modules = sys.modules.copy()
        self._modules = {id(module): name for name, module in modules.items()}
        self._modules.pop(id(None), None)
        self._single = {
            id(vars(modules[module])[name]): (module, name)
            for module, name in _SINGLE
            if module in modules and name in vars(modules[module])
        }

    def name_of(self, value: object) -> tuple[str, str] | None:
        """The module and the attribute, if it is a module or exists once. Some modules, such as
        `torch.backends.cudnn`, have a class of their own."""
        if id(value) not in self._modules:
            return self._single.get(id(value))
        name = getattr(value, "__name__", "")
        is_own_name = sys.modules.get(name) is value
        return name if is_own_name else self._modules[id(value)], ""

    def reduce(self, value: Any) -> Any:
        """As `reducer_override` of a pickler."""
        if named := self.name_of(value):
            if named[1]:
                return getattr, (Call(importlib.import_module, named[0]), named[1])
            if not self._is_registered(value):
                return importlib.import_module, named[:1]
        kind = type(value)
        if kind is CodeType:
            # cloudpickle leaves out the names of files, but tracebacks need them.
            return marshal.loads, (marshal.dumps(value),)
        if kind is FunctionType:
            return self._function(value)
        if issubclass(kind, type):
            return self._class(value)
        if kind is CACHED and value.__module__ == "__main__":
            cache = Call(
                functools.partial(functools.lru_cache, **value.cache_parameters())
            )
            return operator.methodcaller("__call__", value.__wrapped__), (cache,)
        if kind.__module__ == "numpy" and kind.__name__ in ("ndarray", "memmap"):
            return self.views.get(id(value)) or _array(value)
        if kind.__module__ == "torch.storage" and kind.__name__ == "TypedStorage":
            return self._storage(value)
        return reduce_hint(value) or self.base.reducer_override(value)

    def _is_registered(self, value: object) -> bool:
        """Whether the user has asked cloudpickle to send this module by value."""
        names = self.cloudpickle.list_registry_pickle_by_value()
        return type(value) is ModuleType and value.__name__.split(".")[0] in names

    def _class(self, kind: type) -> Any:
        if id(kind) in self.by_value:
            reduce = self.cloudpickle._dynamic_class_reduce
        else:
            reduce = self.base.reducer_override
        reduced = reduce(kind)
        if reduced is NotImplemented or not vars(kind).get("__annotate_func__"):
            return reduced
        # From Python 3.14 on, cloudpickle only sends the annotations that somebody has read.
        with suppress(NameError):
            kind.__annotations__  # noqa: B018
        return reduce(kind)

    def _function(self, function: FunctionType) -> Any:
        if id(function) in self.by_value:
            reduce = self.base._dynamic_function_reduce
        else:
            reduce = self.base.reducer_override
        reduced = _reduce_annotated(reduce, function)
        if reduced is NotImplemented:
            return reduced
        if id(function.__globals__) in self._bound:
            reduced[2][1]["__globals__"] = {}
        elif _resolve_lazy_imports(reduced[2][1]["__globals__"], function):
            self._note_modules()
            return _reduce_annotated(reduce, function)
        return reduced

    def _storage(self, typed: Any) -> Any:
        """PyTorch would copy the numbers into the pickle."""
        raw, torch = typed._untyped_storage, sys.modules["torch"]
        if raw.device.type != "cpu" or not raw.nbytes():
            return NotImplemented
        # Views of one tensor still share it in a trial.
        key: tuple[Any, ...] = raw.data_ptr(), raw.nbytes()
        if raw.nbytes() < _MAPPED_BYTES_MIN:
            key += (typed.dtype,)
            if key not in self._storages:
                load, arguments = typed.__reduce__()
                self._storages[key] = Call(load, *arguments)
                self._alive.append(raw)
            return operator.itemgetter(0), ([self._storages[key]],)
        if key not in self._storages:
            as_bytes = functools.partial(torch.frombuffer, dtype=torch.uint8)
            tensor = Call(as_bytes, pickle.PickleBuffer(bytes_of_storage(raw)))
            self._storages[key] = Call(operator.methodcaller("untyped_storage"), tensor)
        options = {"wrap_storage": self._storages[key], "dtype": typed.dtype}
        return functools.partial(torch.TypedStorage, **options, _internal=True), ()


def _reduce_annotated(reduce: Callable[[Any], Any], function: Any) -> Any:
    """From Python 3.14 on, annotations may have names that only a type checker knows. Then they are sent as texts."""
    try:
        return reduce(function)
    except NameError:
        annotate = function.__annotate__
    library = importlib.import_module("annotationlib")
    function.__annotations__ = library.get_annotations(
        function, format=library.Format.STRING
    )
    try:
        return reduce(function)
    finally:
        function.__annotate__ = annotate


def _resolve_lazy_imports(read: dict[str, Any], function: FunctionType) -> bool:
    """Does the lazy imports among the variables that a function reads, as a call would. Returns whether there were any."""
    lazy = [name for name, value in read.items() if type(value) is _LAZY_IMPORT]
    for name in lazy:
        function.__globals__[name] = read[name].resolve()
    # After `lazy import a.b` and `lazy import a.c`, the variable `a` only leads to one of the two.
    names = set(function.__code__.co_names)
    for name in sorted(set(getattr(sys, "lazy_modules", ())) - sys.modules.keys()):
        top, *rest = name.split(".")
        if rest and top in read and names.issuperset(rest):
            with suppress(ImportError):  # `lazy from a import b` also notes a.b
                importlib.import_module(name)
                lazy.append(name)
    return bool(lazy)


def reduce_hint(value: Any) -> Any:
    """For the type hints of a script that pickle cannot send. None for any other value."""
    kind: Any = type(value)
    if kind.__name__ == "TypeAliasType" and value.__module__ == "__main__":
        make = functools.partial(kind, type_params=value.__type_params__)
        return make, (value.__name__, value.__value__)
    # This name is not defined, and keeps all variables of its module to look itself up later.
    if kind.__module__ == "annotationlib" and getattr(value, "__globals__", None):
        return kind, (value.__forward_arg__,)
    return None


def bytes_of_storage(raw: Any) -> Any:
    """The memory of an untyped storage of PyTorch on the CPU, without a copy."""
    import ctypes

    if not raw.data_ptr():
        return b""
    content: Any = (ctypes.c_char * raw.nbytes()).from_address(raw.data_ptr())
    content.owner = raw
    return content


def views_among(arrays: list[Any]) -> dict[int, Any]:
    """By their ids, how to send the arrays that are views of another one of these."""
    numeric = [array for array in arrays if array.dtype.kind in "biufc" and array.size]
    wholes: dict[int, Any] = {}
    for array in numeric:
        owner = array if array.base is None else array.base
        if array.flags.forc and array.nbytes == getattr(owner, "nbytes", None):
            wholes.setdefault(id(owner), array)
    found = {}
    for view in numeric:
        whole = wholes.get(id(view if view.base is None else view.base))
        if whole is not None and whole is not view and whole.flags.writeable:
            offset = view.ctypes.data - whole.ctypes.data
            found[id(view)] = (
                type(view),
                (view.shape, view.dtype, whole, offset, view.strides),
            )
    return found


def _array(array: Any) -> Any:
    """NumPy only hands out the memory of a plain array without gaps."""
    if array.nbytes < _MAPPED_BYTES_MIN or array.dtype.hasobject:
        return NotImplemented
    array = sys.modules["numpy"].asarray(array)
    return (array if array.flags.forc else array.copy("K")).__reduce_ex__(5)


def dump(
    value: object, file: IO[bytes], rules: Rules, refer: Callable[[Any], Any] | None
) -> list[memoryview]:
    """Returns the large arrays, which are not in the file.

    refer gives a persistent id for objects that a trial finds by itself; see `_payload.load`.
    """
    arrays: list[memoryview] = []

    def is_small(buffer: pickle.PickleBuffer) -> bool:
        if buffer.raw().nbytes < _MAPPED_BYTES_MIN:
            return True
        arrays.append(buffer.raw())
        return False

    methods: dict[str, Any] = {"reducer_override": staticmethod(rules.reduce)}
    if refer:
        methods["persistent_id"] = staticmethod(refer)
    pickler = type("Pickler", (rules.cloudpickle.Pickler,), methods)
    pickler(file, protocol=5, buffer_callback=is_small).dump(value)
    return arrays


def write_arrays(arrays: list[memoryview], folder: Path) -> None:
    """Completes a folder with a pickle. Each array begins at a page, so that it is aligned when it is mapped."""
    places = []
    with (folder / ARRAYS).open("wb") as file:
        for array in arrays:
            file.write(bytes(-file.tell() % mmap.PAGESIZE))
            places.append((file.tell(), array.nbytes))
            file.write(array)
    (folder / INDEX).write_text(json.dumps(places), "utf-8")


def size_of(arrays: list[memoryview], folder: Path) -> int:
    """The bytes of the pickle in this folder, and of its arrays."""
    return (folder / PICKLE).stat().st_size + sum(array.nbytes for array in arrays)
