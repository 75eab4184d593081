"""Finds, before the first trial, what would differ from a direct call."""

from __future__ import annotations

import dis
import linecache
import os
import re
import sys
import warnings
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import CodeType, FunctionType

from ._fingerprint import IN_CODE, Fingerprint
from ._layout import Layout, is_sent
from ._pickling import CACHED

_NAMED_MAX = 10
_WRITES = re.compile(r"""["'][wax][bt]?["']|\.write|save|dump\(|\.to_\w+\(""")
# With these, code would not fail if a folder is missing.
_LISTS_FOLDERS = {"glob", "iglob", "rglob", "listdir", "scandir", "iterdir", "walk"}
_ADDS = ("append", "extend", "add")
_PROBES = {"exists", "isfile", "is_file"}
_OF_MACHINE = re.compile(
    r"PATH|PYTHONPATH|HOME|USER|HOSTNAME|PWD|TMPDIR|WORLD_SIZE|\w*(RANK|_HOME|_THREADS|_VISIBLE_DEVICES)"
    r"|(BONFIRE|LD|LOCAL|MASTER|NCCL|SLURM|XDG)_\w+"
)
IGNORED_RETURN = (
    "the function yields, so its best yielded value counts, and what it returns does not count; "
    "to rank trials by the returned value, such as a mean of folds, replace each yield with bonfire.log(value=...)"
)


def returns_value(code: CodeType | None) -> bool:
    """Whether it has a `return` with anything but None."""
    is_none = False
    for step in dis.get_instructions(code) if code else ():
        if step.opname.startswith("LOAD_") or step.opname == "RETURN_CONST":
            # The instruction that loads None differs between versions, but its argument does not.
            is_none = step.arg is not None and step.argval is None
        if step.opname in ("RETURN_VALUE", "RETURN_CONST") and not is_none:
            return True
    return False


_READ = r"(?:environ\.get\(|getenv\(|environ\[)"


def is_secret(variable: str) -> bool:
    return bool(re.search("TOKEN|SECRET|PASSW|_KEY", variable.upper()))


def missing_variables(code: str, passed: set[str]) -> list[str]:
    """The variables of this shell that the code reads, unless they describe a machine or a process."""
    read = re.findall(rf"""{_READ}["'](\w+)["'](?!\] *=[^=])""", code)
    if re.search(rf"{_READ}\w", code):  # the name is in a Python variable
        read += re.findall(r"""["']([A-Z][A-Z0-9_]+)["'](?!\] *=[^=])""", code)
    names = sorted(set(read) & os.environ.keys() - passed)
    return [name for name in names if not _OF_MACHINE.fullmatch(name)]


def filled_caches(changed: set[str]) -> Iterator[str]:
    """changed: the modules with changes. A cache in one may have results from before these."""
    for module in sorted(changed):
        for name, value in vars(sys.modules[module]).items():
            if type(value) is CACHED and value.cache_info().currsize:
                yield (
                    f"trials compute {module}.{name} again, but its cache here may be from before you changed {module}; "
                    f"{name}.cache_clear() makes them equal"
                )


def frozen_values(parts: Iterable[str]) -> Iterator[str]:
    """Variables of the script with a value of `bonfire` that is another one in each trial."""
    script = vars(sys.modules["__main__"]).get("__file__")
    # A notebook has its cells there.
    files = [script] if script else list(linecache.cache)
    text = "".join(line for file in files for line in linecache.getlines(file))
    imported = " ".join(
        re.findall(r"^from bonfire import (\([^)]*|.*)", text, re.MULTILINE)
    )
    for name in ("seed", "resume", "data"):
        copies = re.findall(rf"^(\w+) = bonfire\.{name}\b", text, re.MULTILINE)
        copies += [
            new or name for new in re.findall(rf"\b{name}\b(?: as (\w+))?", imported)
        ]
        for copy in sorted(set(copies)):
            if f"the variable {copy}" in parts:
                yield f"{copy} has the same value in all trials; write bonfire.{name} inside the function"


def lost_changes(
    code: CodeType | None, variables: Mapping[str, object]
) -> Iterator[str]:
    """Global variables in which the function collects results, as with `results.append(x)` or `global best`."""
    steps = list(dis.get_instructions(code)) if code else []
    names = {step.argval for step in steps if step.opname == "STORE_GLOBAL"}
    for index, call in enumerate(steps[1:]):
        load = steps[index]
        is_adding = call.opname in ("LOAD_METHOD", "LOAD_ATTR") and call.argval in _ADDS
        if load.opname == "LOAD_GLOBAL" and is_adding:
            names |= (
                {load.argval}
                if isinstance(variables.get(load.argval), (list, set))
                else set()
            )
    for name in sorted(names):
        yield (
            f"each trial changes its own copy of {name}, which neither this process nor other trials see; "
            "return, log or save what you need, or pass in_process=True"
        )


def changed_libraries(libraries: set[str], names: set[str]) -> Iterator[str]:
    """names: those in the code of the function."""
    main, advice = vars(sys.modules["__main__"]), "do that inside the function"
    tops = {name.split(".")[0] for name in libraries} - {"sys", "__main__"}
    for name, module in sorted(sys.modules.copy().items()):
        if name.split(".")[0] not in tops:
            continue
        owners = {name: getattr(module, "__dict__", {})}
        for key, value in list(owners[name].items()):
            if issubclass(type(value), type) and vars(value).get("__module__") == name:
                owners[f"{name}.{key}"] = vars(value)
        for owner, members in owners.items():
            for key, value in list(members.items()):
                if type(value) is FunctionType and value.__globals__ is main:
                    yield f"the script has set {owner}.{key}, but trials have the library as it is installed; {advice}"
    errors = {
        getattr(one[2], "__name__", "") for one in warnings.filters if one[0] == "error"
    }
    caught = {name for name in names if name.endswith("Warning")}
    is_caught = errors & caught or (caught and "Warning" in errors)
    if is_caught and not names & {"filterwarnings", "simplefilter"}:
        yield f"the script has turned warnings into errors, but trials have not; {advice}"


def wrong_devices(fingerprint: Fingerprint, has_gpu: bool) -> Iterator[str]:
    """Variables are sent with their values, so a device that was chosen here stays."""
    advice = "choose the device inside the function"
    texts = fingerprint.texts
    if has_gpu:
        for part in _variables(texts.get("cpu", ())):
            yield f'{part} has the device "cpu", also in trials with a GPU; {advice}'
        for part, is_on in fingerprint.switches.items():
            words = set(re.split(r"[\W_]+", part.lower()))
            if words & {"cuda", "gpu"} and is_on == ("no" in words):
                yield f"{part} is {is_on}, also in trials with a GPU; {advice}"
        return
    for text in filter(re.compile(r"cuda(:\d+)?").fullmatch, texts):
        for part in _variables(texts[text]):
            yield f'{part} has the device "{text}", but trials have no GPU; pass gpu=1'


def _variables(parts: Iterable[str]) -> list[str]:
    """Defaults and bound arguments count, too."""
    return sorted(set(parts) - {IN_CODE, "the choices"})


def missing_files(
    texts: set[str], names: set[str], code: str, layout: Layout
) -> Iterator[str]:
    """texts, names, code: all that the function and its modules have."""
    # argparse has the name of the script.
    sent = layout.sent() | {Path(os.path.abspath(name)) for name in sys.argv[:1]}
    above = {folder for path in sent for folder in path.parents} | layout.folders
    # A module may look beside its own file.
    bases = [layout.folder, *{f.parent for m in layout.modules.values() for f in m}]
    missing = set()
    for text in texts:
        # Of a pattern or a format, the folder is known.
        start, *rest = re.split(r"[*?{%]", text, maxsplit=1)
        name = os.path.dirname(start) if rest else text
        if not name.strip("./ ") or os.path.isabs(name):
            continue
        # f"parts/{i}.csv" has the text "parts/".
        is_probed = (rest or text.endswith("/")) and names & _PROBES
        searches = is_probed or names & _LISTS_FOLDERS
        for base in bases if "__file__" in names else bases[:1]:
            path = Path(os.path.abspath(base / name))
            if os.path.isfile(path) and path not in sent:
                is_missing = not is_output(text, code)
            elif searches and path not in above:
                is_missing = (
                    os.path.isdir(path) and is_sent(path) and any(path.iterdir())
                )
            else:
                is_missing = False
            if is_missing:
                missing.add(os.path.relpath(path))
    if missing:
        shown = ", ".join(sorted(missing)[:_NAMED_MAX])
        yield f"trials do not get {shown}; name in files= what the function reads"
    for entry in layout.entries:
        if layout.folder.is_relative_to(entry) and (entry / ".gitignore").exists():
            name = os.path.relpath(entry / ".gitignore")
            yield f"trials do not get what {name} lists, unless files= names it, too"
    for folder in sorted(layout.folders):
        if "load_dotenv" in names and (folder / ".env").exists():
            name = os.path.relpath(folder / ".env")
            yield f'{name} is not sent; pass its variables with spec={{"secrets": [...]}}'


def missing_folders(
    texts: set[str], names: set[str], code: str, layout: Layout
) -> Iterator[str]:
    """Folders with files, into which the function may write. An empty copy could pass for an empty dataset."""
    if names & {"mkdir", "makedirs"} or not _WRITES.search(code):
        return
    relative = (text for text in texts if not os.path.isabs(text))
    for folder in layout.unsent_folders(relative)[:_NAMED_MAX]:
        name = os.path.relpath(folder)
        yield (
            f"trials do not get the folder {name}; to write there, "
            f"call os.makedirs({name!r}, exist_ok=True) inside the function"
        )


def is_output(name: str, code: str) -> bool:
    """Whether the first line that names a file writes it. Then it is only here because of an earlier call."""
    first = re.search(rf"""^.*["']{re.escape(name)}["'].*""", code, re.MULTILINE)
    return bool(first and _WRITES.search(first[0]))
