"""Puts a function and what it needs into a folder, which becomes the files of a sweep."""

from __future__ import annotations

import ast
import dis
import hashlib
import importlib
import importlib.util
import inspect
import io
import json
import linecache
import marshal
import os
import re
import site
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import CodeType
from typing import Any

from ._fingerprint import Fingerprint
from ._space import Choices

# The worker knows these two names.
FOLDER = ".bonfire-function"
SCRIPT = f"{FOLDER}/_preload.py"
PYTHON = "{}.{}".format(*sys.version_info)
_NEVER_SENT = {".git", ".env", "__pycache__", ".ipynb_checkpoints"}
# Instructions that begin a function or belong to an import. None has an effect that a module could see.
_AROUND_IMPORTS = {
    *("RESUME", "COPY_FREE_VARS", "MAKE_CELL", "RETURN_GENERATOR", "GEN_START"),
    *("LOAD_CONST", "LOAD_SMALL_INT", "IMPORT_FROM", "STORE_FAST", "STORE_DEREF"),
    *("POP_TOP", "SWAP", "ROT_TWO", "NOP"),
}


def pack(
    folder: Path,
    function: Callable[..., object],
    choices: Choices,
    metrics: list[str],
    files: dict[str, Path],
    variables: set[str],
    warn: Callable[[str], None],
) -> str:
    """Returns the fingerprint of all that is sent.

    files: by their names in a trial's folder. variables: the environment variables that trials get.
    """
    try:
        cloudpickle = importlib.import_module("cloudpickle")
    except ImportError:
        raise ImportError(
            "bonfire.tune needs cloudpickle: pip install 'bonfire-train[tune]'"
        ) from None
    own = folder / FOLDER
    own.mkdir()
    fingerprint = Fingerprint(cloudpickle.Pickler(io.BytesIO(), protocol=5))
    try:
        digest = hashlib.sha256(fingerprint.of([function, choices, metrics, PYTHON]))
    except (TypeError, RecursionError) as error:
        raise TypeError(
            f"the function cannot be sent to its trials: {error}. "
            "Create such objects inside the function"
        ) from None
    with (own / "function.pickle").open("wb") as file:
        _dump(cloudpickle.Pickler, (function, choices), file)
    imported = {name for code in fingerprint.codes for name in _imports(code)}
    modules, libraries, text = _find_modules(fingerprint.modules | imported)
    sources = _sources(fingerprint.codes)
    own_lines = (line for lines in sources.values() for line in lines.values())
    for problem in (
        *_ignored_return(function),
        *_changed_constants(set(modules)),
        *_missing_variables("".join([text, *own_lines]), variables),
    ):
        warn(f"warning: {problem}")
    sent = dict(_walk(files))
    for name, source in modules.items():
        sent.update(_walk(source, only_python=name not in _packages(source)))
    for name, path in sorted(sent.items()):
        digest.update(fingerprint.of([name, _digest_of(path)]))
    # Workers need neither cloudpickle nor the same version of this module.
    for name in ("_preload.py", "_trial.py"):
        sent[f"{FOLDER}/{name}"] = Path(__file__).with_name(name)
    for path in Path(cloudpickle.__path__[0]).glob("*.py"):
        sent[f"{FOLDER}/cloudpickle/{path.name}"] = path
    for name, path in sent.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).symlink_to(path.absolute())
    names = {name for code in fingerprint.codes for name in code.co_names}
    uses_environment = any(w in names or w in text for w in ("environ", "putenv"))
    plan = {
        "python": PYTHON,
        "metrics": metrics,
        "modules": sorted(modules),
        "first_imports": list(_first_imports(function)),
        # Code that sets variables may have to do so before an import.
        "libraries": [] if uses_environment else sorted(libraries),
        "uses_environment": uses_environment,
        "reads_trial_variables": "BONFIRE_" in text,
        "sources": sources,
    }
    (own / "plan.json").write_text(json.dumps(plan), "utf-8")
    return digest.hexdigest()


def _ignored_return(function: Callable[..., object]) -> Iterator[str]:
    if not inspect.isgeneratorfunction(function):
        return
    code = getattr(getattr(function, "func", function), "__code__", None)
    is_none = False
    for step in dis.get_instructions(code) if code else ():
        if step.opname.endswith("_CONST") or step.opname.startswith("LOAD_"):
            is_none = step.opname.endswith("_CONST") and step.argval is None
        if step.opname in ("RETURN_VALUE", "RETURN_CONST") and not is_none:
            yield "the function yields, so what it returns does not count; yield that value"
            return


def _changed_constants(own: set[str]) -> Iterator[str]:
    """Names in the user's modules whose value is no longer the literal in the file."""
    for name, module in list(sys.modules.items()):
        if name.split(".")[0] not in own:
            continue
        try:
            tree = ast.parse(Path(module.__file__ or "").read_bytes())
        except (AttributeError, OSError, SyntaxError, ValueError):
            continue
        names = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
        assigned = [node.id for node in names if isinstance(node.ctx, ast.Store)]
        for node in tree.body:
            if not isinstance(node, (ast.Assign, ast.AnnAssign)):
                continue
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            if not isinstance(target, ast.Name) or assigned.count(target.id) != 1:
                continue
            try:
                written = ast.literal_eval(node.value) if node.value else {}
            except (ValueError, TypeError):
                continue
            if isinstance(written, (dict, list, set)) and not written:
                continue  # a cache or a registry
            if repr(vars(module).get(target.id, written)) != repr(written):
                yield (
                    f"{name}.{target.id} was changed, but trials get the value in the file, "
                    f"{written!r:.60}; set it inside the function"
                )


def _missing_variables(code: str, passed: set[str]) -> Iterator[str]:
    read = re.findall(
        r"""(?:environ\.get\(|getenv\(|environ\[)["'](\w+)["'](?!\] *=[^=])""", code
    )
    for name in sorted(set(read) & os.environ.keys() - passed - {"PATH", "HOME"}):
        if not name.startswith("BONFIRE_"):
            yield f'trials may not get the variable {name}; pass it with spec={{"env": ["{name}"]}}'


def _dump(base: Any, value: object, file: io.BufferedWriter) -> None:
    """cloudpickle leaves the file names out of code, but tracebacks need them."""

    def reduce(pickler: Any, part: object) -> Any:
        if isinstance(part, CodeType):
            return marshal.loads, (marshal.dumps(part),)
        return base.reducer_override(pickler, part)

    type("Pickler", (base,), {"reducer_override": reduce})(file, protocol=5).dump(value)


def name_files(files: Iterable[str | os.PathLike[str]]) -> dict[str, Path]:
    """Paths below the current folder stay as they are. Others keep their last part."""
    found = {}
    for entry in files:
        path = Path(os.path.abspath(entry))
        if not path.exists():
            raise FileNotFoundError(f"files: there is no {path}")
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


def _first_imports(function: object) -> Iterator[tuple[str, Any]]:
    """The imports with which a function begins: each module, and the names taken from it.

    Later imports may depend on what the function has done, as in `config.lr = lr; import train`.
    """
    code = getattr(getattr(function, "func", function), "__code__", None)
    values: list[Any] = []
    for step in dis.get_instructions(code) if code else ():
        # The two values before an import are its number of dots and its names.
        if step.opname == "IMPORT_NAME" and values[-2] == 0:
            yield step.argval, values[-1]
        elif step.opname in _AROUND_IMPORTS:
            values.append(step.argval)
        else:
            return


def _find_modules(names: set[str]) -> tuple[dict[str, dict[str, Path]], set[str], str]:
    """The user's own modules that these lead to, the installed ones, and the text of the former."""
    modules: dict[str, dict[str, Path]] = {}
    libraries, text, waiting = set(), "", sorted(filter(None, names))
    while waiting:
        name = waiting.pop()
        top = name.split(".")[0]
        if top in modules or name in libraries or top in ("bonfire", "__main__"):
            continue
        path = _own_path(top)
        if path is None:
            libraries.add(name)
            continue
        modules[top] = {path.name: path}
        for _, file in _walk(modules[top], only_python=True):
            with suppress(SyntaxError, ValueError):
                source = file.read_bytes()
                text += source.decode(errors="replace")
                for node in ast.walk(ast.parse(source)):
                    if isinstance(node, ast.Import):
                        waiting += [alias.name for alias in node.names]
                    elif isinstance(node, ast.ImportFrom) and not node.level:
                        waiting.append(node.module or "")
    return modules, libraries, text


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


def _sources(codes: list[CodeType]) -> dict[str, dict[int, str]]:
    """The lines for tracebacks. The rest of a cell or script is not sent."""
    found: dict[str, dict[int, str]] = {}
    for code in codes:
        lines = found.setdefault(code.co_filename, {})
        starts: Any = dis.findlinestarts(code)
        last = max((number or 0 for _, number in starts), default=0)
        for number in range(code.co_firstlineno, last + 1):
            lines[number] = linecache.getline(code.co_filename, number) or "\n"
    return found
