"""Finds the user's own modules that a function leads to, and what their code mentions."""

from __future__ import annotations

import ast
import dis
import functools
import importlib.util
import os
import site
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import CodeType
from typing import Any

from ._layout import walk

_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
# What these return is new in each run of a script.
_OF_RUN = {"time", "now", "utcnow", "today", "strftime", "ctime", "perf_counter"}
_OF_RUN |= {"monotonic", "uuid1", "uuid4", "getpid", "gethostname", "mkdtemp"}
# Up to its last import, this function does nothing that a module could see.
_ONLY_IMPORTS = """
def outer(free):
    def sample():
        pass
        import a.b.c as d
        from a import cell
        import last
        yield lambda: (free, cell)
    return sample
"""


class Modules:
    """The modules that some others lead to."""

    def __init__(self) -> None:
        self.own: dict[str, Path] = {}
        """The file or folder of each of the user's, by its top name."""
        self.libraries: set[str] = set()
        """The installed ones."""
        self.text = ""
        """The source of the user's."""
        self._trees: dict[Path, ast.Module] = {}

    def add(self, names: Iterable[str]) -> bool:
        """Returns whether there are new modules of the user."""
        waiting, count = sorted(filter(None, names)), len(self.own)
        while waiting:
            name = waiting.pop()
            top = name.split(".")[0]
            is_known = top in self.own or name in self.libraries
            if is_known or top in ("", "bonfire", "__main__"):
                continue
            path = own_path(top)
            if path is None:
                self.libraries.add(name)
                continue
            self.own[top] = path
            for file in walk(path):
                if file.suffix == ".py":
                    with suppress(SyntaxError, ValueError):
                        waiting += self._read(file)
        return len(self.own) > count

    def _read(self, file: Path) -> Iterator[str]:
        source = file.read_bytes()
        self.text += source.decode(errors="replace")
        self._trees[file] = ast.parse(source)
        for node in ast.walk(self._trees[file]):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and not node.level:
                yield node.module or ""

    def loaded(self) -> list[str]:
        """Those of the user's that this process has imported, with their submodules."""
        modules = sys.modules.copy().items()
        return [n for n, m in modules if m is not None and n.split(".")[0] in self.own]

    def mentions(self, names: set[str]) -> tuple[set[str], set[str]]:
        """The names and the texts in all code that may run, if the function has these names.

        That is what an import runs, and each function or class whose name such code has.
        """
        names, texts = set(names), set()
        statements = [node for tree in self._trees.values() for node in tree.body]
        waiting = [node for node in statements if not _is_only_for_scripts(node)]
        while reached := [node for node in waiting if _may_run(node, names)]:
            waiting = [node for node in waiting if not _may_run(node, names)]
            for node in (inner for outer in reached for inner in ast.walk(outer)):
                if isinstance(node, ast.Constant) and isinstance(node.value, str):
                    texts.add(node.value)
                elif isinstance(node, ast.keyword) and node.arg:
                    texts.add(node.arg)
                names.update(_name(node))
        return names, texts

    def of_run(self, module: str) -> set[str]:
        """The variables of a module that come from the clock or the like, such as a folder for logs."""
        file = Path(getattr(sys.modules[module], "__file__", None) or "").absolute()
        found: set[str] = set()
        for node in self._trees[file].body if file in self._trees else ():
            if isinstance(node, (ast.Assign, ast.AnnAssign)) and node.value:
                inner = list(ast.walk(node.value))
                called = (n.func for n in inner if isinstance(n, ast.Call))
                is_new = any(_OF_RUN.intersection(_name(one)) for one in called)
                if is_new or any(found.intersection(_name(one)) for one in inner):
                    is_plain = isinstance(node, ast.Assign)
                    target = node.targets[0] if is_plain else node.target  # type: ignore[union-attr]
                    found.update(_name(target))
        return found


def _is_only_for_scripts(node: ast.stmt) -> bool:
    is_if = isinstance(node, ast.If) and not node.orelse
    return is_if and ast.unparse(vars(node)["test"]) == "__name__ == '__main__'"


def _may_run(node: ast.stmt, names: set[str]) -> bool:
    if not isinstance(node, _DEFINITIONS):
        return True
    # A decorator may put it into a registry.
    return node.name in names or bool(node.decorator_list)


def _name(node: ast.AST) -> list[str]:
    if isinstance(node, ast.Name):
        return [node.id]
    if isinstance(node, ast.Attribute):
        return [node.attr]
    return [node.name] if isinstance(node, ast.alias) and node.asname else []


def own_path(name: str) -> Path | None:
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
    path = Path(os.path.abspath(places[0]))
    return None if is_installed(path) else path


def is_installed(path: Path) -> bool:
    if {"site-packages", "dist-packages"} & set(path.parts):
        return True
    installed = [sysconfig.get_path("stdlib"), *site.getsitepackages()]
    return any(map(path.is_relative_to, installed))


class OwnVariables(dict[int, tuple[str, str]]):
    """The variables of all the user's modules, by the ids of their values. They are only collected if one is asked for."""

    def __contains__(self, key: object) -> bool:
        for name, module in () if self else sys.modules.copy().items():
            file = getattr(module, "__dict__", {}).get("__file__")
            is_ours = name.split(".")[0] in ("__main__", "__mp_main__", "bonfire")
            if isinstance(file, str) and not is_ours and not is_installed(Path(file)):
                for variable, value in vars(module).items():
                    self.setdefault(id(value), (name, variable))
        return super().__contains__(key)


def imports(code: CodeType) -> Iterator[str]:
    steps = dis.get_instructions(code)
    return (step.argval for step in steps if step.opname == "IMPORT_NAME")


def first_imports(code: CodeType | None) -> Iterator[tuple[str, Any]]:
    """The imports with which a function begins: each module, and the names taken from it.

    Later imports may depend on what the function has done, as in `config.lr = lr; import train`.
    """
    values: list[Any] = []
    for step in dis.get_instructions(code) if code else ():
        # The two values before an import are its number of dots and its names.
        if step.opname == "IMPORT_NAME" and values[-2] == 0:
            yield step.argval, values[-1]
        elif step.opname in _around_imports():
            values.append(step.argval)
        else:
            return


@functools.cache
def _around_imports() -> set[str]:
    """The instructions that begin a function or belong to an import. Each version of Python has its own."""
    variables: dict[str, Any] = {}
    exec(_ONLY_IMPORTS, variables)  # noqa: S102, the text is fixed
    steps = list(dis.get_instructions(variables["outer"](None)))
    end = [step.argval for step in steps].index("last")
    return {step.opname for step in steps[:end]} - {"IMPORT_NAME"}
