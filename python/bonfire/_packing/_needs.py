"""Finds all that a function uses: variables, classes, the user's modules and their state, and settings of libraries."""

from __future__ import annotations

import builtins
import dis
import functools
import inspect
import json
import linecache
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path, PurePath
from types import CodeType
from typing import Any

from .._client._inputs import Inputs
from .._client._space import Choices
from .._runner import _payload
from . import _differences, _pickling, _secrets, _state
from ._fingerprint import IN_CODE, Fingerprint
from ._layout import Layout
from ._modules import Modules, OwnVariables, first_imports, imports, own_path
from ._pickling import Rules

PYTHON = "{}.{}".format(*sys.version_info)
ADVICE = "or call tune with in_process=True, which runs the trials in this process"
# Code with one of these names may read the options of the script, load a pickle, or go up a folder.
_OPTIONS = {"argv", "parse_args", "parse_known_args", "parse_intermixed_args", "FLAGS"}
_OPTIONS |= {"parse_args_into_dataclasses", "from_cli", "LightningCLI", "docopt"}
_LOADERS = {"load", "loads", "read_pickle", "load_from_checkpoint", "Unpickler"}
_PARENTS = {"parent", "parents", "dirname", "pardir"}
_PICKLE_BYTES_READ = 16 << 20
# Its length or the letter c comes before the name of a module or class, and no letter follows.
_NAME_IN_PICKLE = re.compile(rb"(?:\x8c[\x00-\xff]|\n|c)([A-Za-z_][\w.]+)[\x94\n]")
_PATHS_MAX = 10
# These read files or servers in compiled code or in other processes, where `_opened.py` sees nothing.
_HIDDEN_READERS = {"pyarrow", "polars", "duckdb", "h5py", "tables", "netCDF4", "xarray"}
_HIDDEN_READERS |= {"cv2", "soundfile", "torchaudio", "safetensors", "lmdb", "rasterio"}
_HIDDEN_READERS |= {"tensorflow", "datasets", "pyspark", "psycopg", "psycopg2"}
_ARROW_FORMATS = ("csv", "dataset", "feather", "fs", "ipc", "json", "orc", "parquet")
_ARROW_READERS = {f"pyarrow.{name}" for name in _ARROW_FORMATS}
_HIDDEN_CALLS = {"read_parquet", "read_hdf", "read_sql", "read_sql_query", "Parallel"}
_HIDDEN_CALLS |= {"read_image", "decode_image", "load_model"}


class CannotSend(TypeError):
    """Trials cannot get a function, or something that it uses."""


class Needs:
    names: set[str]
    """The names in all code that may run."""
    texts: set[str]
    """The texts in that code, and in the variables."""

    def __init__(
        self,
        function: Callable[..., object],
        choices: Choices,
        layout: Layout,
        is_lenient: bool = False,
    ) -> None:
        """is_lenient: the function is only identified, and not sent."""
        self.function, self.layout = function, layout
        # As JSON, a label is not taken for a path.
        self.choices = {
            name: {json.dumps(label): value for (_, label), value in labelled.items()}
            for name, labelled in choices.items()
        }
        inner = inspect.unwrap(getattr(function, "func", function))
        inner = inner if hasattr(inner, "__code__") else type(inner).__call__
        self.code: CodeType | None = getattr(inner, "__code__", None)
        self._inner = inner
        self.main: dict[str, Any] = {}
        self.unsent: dict[str, str] = {}
        self.modules, self.state = Modules(), _state.State()
        self.fingerprint = Fingerprint(Rules(), OwnVariables(), is_lenient=is_lenient)
        self.digest = self._add("the function", function)
        self._add("the choices", self.choices)
        self._digests: dict[str, bytes] = {}
        # A changed variable may lead to further modules, which may have changes of their own.
        while self._follow():
            loaded = self.modules.loaded()
            if is_lenient:
                self.state = _state.present(loaded)
            else:
                self.state = _state.compare(loaded, layout, self.arguments())
            self._add_changes()
        self.digest += b"".join(self._digests.values())

    def _add(self, part: str, value: object) -> bytes:
        try:
            return self.fingerprint.of_part(part, value)
        except Exception as error:  # noqa: BLE001, libraries raise all kinds
            raise _cannot_send(error) from None

    def _follow(self) -> bool:
        """Adds what the values so far lead to. Returns whether that has new modules of the user."""
        found, has_new = self.fingerprint, False
        while True:
            wanted = found.modules.union(*map(imports, found.codes))
            has_new |= self.modules.add(wanted)
            self.layout.add_modules(self.modules.own)
            names = {name for code in found.codes for name in code.co_names}
            names.update(*(name.split(".") for _, name in found.named))
            self.names, texts = self.modules.mentions(names)
            self.texts = texts | found.texts.keys()
            pickles = self._pickles() if self.names & _LOADERS else []
            if self.modules.add(filter(own_path, self._unnamed_modules(pickles))):
                has_new = True
            elif not self._add_unnamed(pickles):
                return has_new

    def _pickles(self) -> list[bytes]:
        """The beginning of each pickle that the function may load. PyTorch has its own in a zip file."""
        found = []
        for path in {*map(str, self.layout.files), *filter(os.path.isabs, self.texts)}:
            if os.path.isfile(path):
                with suppress(OSError), open(path, "rb") as file:
                    if file.read(2).startswith((b"\x80", b"PK")):
                        start = file.read(_PICKLE_BYTES_READ)
                        found.append(b" ".join(set(_NAME_IN_PICKLE.findall(start))))
        return found

    def _unnamed_modules(self, pickles: list[bytes]) -> set[str]:
        """Top names of modules that may be imported through a text or a pickle."""
        found = {
            word.decode() for one in pickles for word in one.split()
        } & sys.modules.keys()
        if self.names & {"import_module", "__import__"}:
            found |= {text for text in self.texts if text.split(".")[0].isidentifier()}
        return {name.split(".")[0] for name in found}

    def _add_unnamed(self, pickles: list[bytes]) -> bool:
        """Variables of the script that are only reached through a text or a pickle. Returns whether there are new ones."""
        main, found = vars(sys.modules["__main__"]), self.fingerprint
        # A nested class is found through the outer one.
        wanted = {
            d.__qualname__.split(".")[0] for d in found.definitions if _is_in_main(d)
        }
        steps = (s for code in found.codes for s in dis.get_instructions(code))
        read = {step.argval for step in steps if step.opname == "LOAD_GLOBAL"}
        if read & {"globals", "eval", "exec"}:
            wanted.update(*(re.findall(r"\w+", text) for text in found.texts))
        elif self.names & {"query", "eval"}:  # of pandas
            wanted.update(*(re.findall(r"@(\w+)", text) for text in found.texts))
        for words in (one.decode().split() for one in pickles if b"__main__" in one):
            tops = {word.split(".")[0] for word in words}
            wanted.update(name for name in tops if _is_in_main(main.get(name)))
        wanted = wanted & main.keys() - self.main.keys() - self.unsent.keys()
        new = sorted(name for name in wanted if not name.startswith("__"))
        for name in new:
            try:
                self._digests[name] = found.of_part(f"the variable {name}", main[name])
                self.main[name] = main[name]
            except Exception as error:  # noqa: BLE001, the function may not need it
                self.unsent[name] = str(error)
        return bool(new)

    def _add_changes(self) -> None:
        for place, *value in self.state.changes:
            name, module, top = _state.name_of(place), place[0][1], place[1][1]
            # With the time of its import, a script could never continue its sweep. A number may be a seed.
            if top in self.modules.of_run(module) and not isinstance(
                [*value, 0][0], int
            ):
                self.state.opaque.add(name)
                continue
            self._digests[name] = self._add(f"the variable {name}", [*value, None][0])

    def arguments(self) -> list[str]:
        """`sys.argv` for trials. Options may have a secret, so they are only sent if they may be read."""
        first, *options = sys.argv or [""]
        return [os.path.abspath(first), *(options if self.names & _OPTIONS else ())]

    @functools.cached_property
    def settings(self) -> dict[str, Any]:
        """Those of the libraries that the function uses."""
        used = {name.split(".")[0] for name in self.modules.libraries} | {"sys"}
        found = {}
        for name, (module, read, _) in _payload.SETTINGS.items():
            if module in sys.modules and module.split(".")[0] in used:
                with suppress(AttributeError, RuntimeError):  # in other versions
                    found[name] = json.loads(json.dumps(read(sys.modules[module])))
        return found

    def parts(self, passed: Iterable[str]) -> dict[str, bytes]:
        """passed: the environment variables that trials get from this process."""
        found = {**self.fingerprint.parts, **self.layout.digests()}
        found["the version of Python"] = PYTHON.encode()
        # The options of a notebook's kernel name a file that is new after each restart.
        if (options := self.arguments()[1:]) and "ipykernel" not in sys.modules:
            found["the options of the script"] = repr(options).encode()
        for name in sorted(self.texts.intersection(passed, os.environ) - {"PATH"}):
            if not _differences.is_secret(name):
                found[f"the environment variable {name}"] = os.fsencode(
                    os.environ[name]
                )
        for name, value in self.settings.items():
            if not name.startswith(("sys.", "logging.")):
                found[f"the setting {name}"] = repr(value).encode()
        return found

    def plan(self, is_same_python: bool) -> dict[str, Any]:
        """What trials need to know besides the pickle."""
        text = self.modules.text
        uses_environment = any(
            w in self.names or w in text for w in ("environ", "putenv")
        )
        script = vars(sys.modules["__main__"]).get("__file__")
        goes_up = self.names & _PARENTS or any(".." in t.split("/") for t in self.texts)
        return {
            "python": PYTHON,
            "script": script and os.path.abspath(script),
            "arguments": self.arguments(),
            "hash_seed": os.environ.get("PYTHONHASHSEED", "0").replace("random", "0"),
            "modules": sorted(self.modules.own),
            "imported": self.state.imported,
            "first_imports": list(first_imports(self.code)),
            # Code that sets variables may have to do so before an import.
            "libraries": [] if uses_environment else sorted(self.modules.libraries),
            "uses_environment": uses_environment,
            "reads_trial_variables": "BONFIRE_" in text,
            "has_display": hasattr(builtins, "display"),
            "has_exit_handlers": "atexit" in text,
            "has_finalizers": "__del__" in text
            or any("__del__" in vars(d) for d in self.fingerprint.definitions),
            "leaves_folder": bool(goes_up) or self.layout.has_outside(),
            "settings": self.settings,
            "versions": {} if is_same_python else self.versions,
            "absolute": self._absolute_paths(),
            "sources": self.sources,
        }

    def _absolute_paths(self) -> list[str]:
        """Paths of this machine that trials use as they are."""
        anchors, found = self.layout.anchors(), self.fingerprint.texts
        paths = (t for t in self.texts if len(t) > 1 and os.path.isabs(t))
        fixed = (
            t
            for t in paths
            if IN_CODE in found.get(t, [IN_CODE]) or not _is_near(t, anchors)
        )
        return sorted(filter(os.path.exists, fixed))[:_PATHS_MAX]

    @functools.cached_property
    def sources(self) -> dict[str, dict[int, str]]:
        """The lines for tracebacks. The rest of a cell or script is not sent."""
        found: dict[str, dict[int, str]] = {}
        for code in self.fingerprint.codes:
            lines = found.setdefault(code.co_filename, {})
            starts: Any = dis.findlinestarts(code)
            last = max((number or 0 for _, number in starts), default=0)
            for number in range(code.co_firstlineno, last + 1):
                lines[number] = linecache.getline(code.co_filename, number) or "\n"
        return found

    @functools.cached_property
    def secrets(self) -> dict[str, str]:
        """The secret environment variables whose values the function has in its own variables."""
        return _secrets.used_in(self.fingerprint.texts)

    def dump(self, path: Path, is_local: bool) -> list[memoryview]:
        """Writes the pickle, and returns its large arrays."""
        definitions = self.fingerprint.definitions
        payload = {
            "function": self.function,
            "choices": self.choices,
            "changes": self.state.changes,
            "main": self.main,
            "names": [(d, d.__qualname__) for d in definitions if _is_in_main(d)],
        }
        places = self.state.places
        anchors = [] if is_local else self.layout.anchors()
        has_paths = any(_is_near(text, anchors) for text in self.fingerprint.texts)
        sent = set(map(str, self.layout.files))

        def refer(value: Any) -> tuple[str, str] | None:
            if id(value) in places:
                return "place", json.dumps(places[id(value)])
            if type(value) is str and (
                secret := _secrets.reference(value, self.secrets)
            ):
                return secret
            is_path = has_paths and (type(value) is str or isinstance(value, PurePath))
            if not is_path or not _is_near(str(value), anchors):
                return None
            # A worker that lacks the path gets the sent copy. Its own version of a sent file may be another one.
            existing = (
                p for p in (Path(value), *Path(value).parents) if os.path.exists(p)
            )
            witness = None if str(value) in sent else str(next(existing))
            return "text" if type(value) is str else "path", json.dumps(
                [str(value), witness]
            )

        rules = Rules(self.state.imported, self.state.by_value)
        rules.views = _pickling.views_among(self.fingerprint.arrays)
        refers = places or has_paths or self.secrets
        try:
            with path.open("wb") as file:
                return _pickling.dump(payload, file, rules, refer if refers else None)
        except OSError:
            raise
        except Exception as error:  # noqa: BLE001, libraries raise all kinds
            raise _cannot_send(error) from None

    def missing_variables(self, content: Mapping[str, Any]) -> list[str]:
        passed = [*content.get("env", ()), *content.get("secrets", ())]
        variables = {entry.split("=")[0] for entry in passed}
        return _differences.missing_variables(self._text_of_code(), variables)

    def check(self) -> None:
        """Raises `CannotSend` if trials would silently compute something else than a direct call."""
        differences = [
            *self.state.lost,
            *_differences.changed_libraries(self.modules.libraries, self.names),
            *_differences.frozen_values(self.fingerprint.parts),
        ]
        if differences:
            raise CannotSend("\n".join(differences))

    def problems(
        self, content: Mapping[str, Any], counting: Mapping[str, Any]
    ) -> Iterator[str]:
        if self.is_generator() and _differences.returns_value(self.code):
            yield _differences.IGNORED_RETURN
        if counting["logged"] == "compete" and self.texts.intersection(
            counting["goals"]
        ):
            yield (
                "with these settings, the best value that the function logs counts, "
                "even if it returns a worse one; yield the values, or log them under another name"
            )
        yield from self.state.problems
        for name, error in self.unsent.items():
            yield f"trials do not get the variable {name}: {error}"
        for module in sorted(
            {p[0][1] for p, *_ in self.state.changes if p[-1][1] == "__code__"}
        ):
            yield (
                f"the module {module} was edited after its import; "
                "like a direct call, trials run the old code until you reload it"
            )
        yield from _differences.filled_caches({p[0][1] for p, *_ in self.state.changes})
        code = self._text_of_code()
        yield from _differences.lost_changes(
            self.code, getattr(self._inner, "__globals__", {})
        )
        has_gpu = bool(content.get("resources", {}).get("gpu"))
        yield from _differences.wrong_devices(self.fingerprint, has_gpu)
        yield from _differences.missing_files(self.texts, self.names, code, self.layout)
        yield from _differences.missing_folders(
            self.texts, self.names, code, self.layout
        )

    @functools.cached_property
    def versions(self) -> dict[str, str]:
        libraries = sorted({name.split(".")[0] for name in self.modules.libraries})
        return {
            name: found for name in libraries if (found := _payload.version_of(name))
        }

    def inputs(self, passed: Iterable[str]) -> Inputs:
        """passed: `env` of the spec."""
        libraries = {name.split(".")[0] for name in self.modules.libraries}
        # A table of pandas keeps its texts in arrays of pyarrow, which read nothing.
        is_named = "pyarrow" in self.names or "pyarrow" in self._text_of_code()
        if not is_named and not _ARROW_READERS & self.modules.libraries:
            libraries.discard("pyarrow")
        readers = (libraries & _HIDDEN_READERS) | (self.names & _HIDDEN_CALLS)
        unnamed = (os.environ.keys() & passed) - self.texts - {"PATH"}
        unknown = [
            *self.fingerprint.opaque,
            *(f"what {name} reads" for name in readers),
        ]
        unknown += [f"the variable {name}" for name in self.state.opaque]
        unknown += [
            f"the environment variable {name}"
            for name in unnamed
            if not _differences.is_secret(name)
        ]
        return Inputs(self.layout.sent(), unknown, self.versions)

    def _text_of_code(self) -> str:
        lines = (line for lines in self.sources.values() for line in lines.values())
        return "".join([self.modules.text, *lines])

    def is_generator(self) -> bool:
        return bool(self.code and self.code.co_flags & inspect.CO_GENERATOR)

    def returns_number(self) -> bool:
        """Whether it seems to return its value, and not a generator, as `lambda lr: train(lr, data)` may."""
        if self.code is None or self.is_generator():
            return False
        names = self.code.co_names
        used = [self._inner.__globals__.get(name) for name in names]
        for cell in self._inner.__closure__ or ():
            with suppress(ValueError):  # it has no value yet
                used.append(cell.cell_contents)
        modules = [vars(one) for one in used if inspect.ismodule(one)]
        used += [module.get(name) for module in modules for name in names]
        has_loop = any(s.opname == "FOR_ITER" for s in dis.get_instructions(self.code))
        consumes = has_loop or {"max", "min", "sum", "list", "next"}.intersection(names)
        passes_on = not consumes and any(map(inspect.isgeneratorfunction, used))
        return _differences.returns_value(self.code) and not passes_on


def _is_in_main(value: Any) -> bool:
    """Whether it is a class or function that the script or notebook has under its own name."""
    if not (inspect.isfunction(value) or inspect.isclass(value)):
        return False
    found: object = sys.modules["__main__"]
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return value.__module__ == "__main__" and found is value


def _is_near(text: str, anchors: list[Path]) -> bool:
    """Whether it is a path in one of these, or a folder above one."""
    if not text.startswith("/") or not text.strip("/"):
        return False
    path = text.rstrip("/") + "/"
    return any(path.startswith(f"{a}/") or f"{a}/".startswith(path) for a in anchors)


def _cannot_send(error: Exception) -> CannotSend:
    return CannotSend(
        f"the function cannot be sent to its trials: {error}. "
        f"Create such objects inside the function, {ADVICE}"
    )
