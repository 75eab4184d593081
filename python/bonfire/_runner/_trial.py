"""Calls the function in the process of a trial. `bonfire.tune` sends this file with the function."""

from __future__ import annotations

import importlib
import inspect
import json
import linecache
import os
import random
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

import bonfire

from ._ending import Ending, Stopped
from ._mirror import ROOT, Mirror
from ._opened import note_named, watch_trial
from ._values import Epochs, Returned


def run(
    plan: dict[str, Any], load: Callable[[], Any], mirror: Mirror | None
) -> NoReturn:
    """load: see `_payload.load`. Further processes that the trial starts have no mirror of their own."""
    earlier, ending = set(sys.modules), Ending()
    code: object = 0
    try:
        try:
            _adapt_lightning(plan["folder"])
            if "BONFIRE_OBSERVE" in os.environ:
                importlib.import_module("bonfire_observe")
            watch_trial(plan)
            function, choices = load()
            _call(plan, function, choices, ending)
        finally:
            ending.is_running = False
            note_named(plan)
    except Stopped:
        code = 1
    except SystemExit as error:
        code = error.code or 0
    except BaseException as error:  # noqa: BLE001
        _print_traceback(error, plan["sources"])
        code = 1
    if "learned" in plan:
        _note_imports(plan, earlier)
    ending.exit(code, plan["has_finalizers"], mirror)


def _call(
    plan: dict[str, Any], function: Any, choices: dict[str, Any], ending: Ending
) -> None:
    arguments = dict(bonfire.params)
    for name in arguments.keys() & choices.keys():
        labelled = {choice_key(json.loads(k)): v for k, v in choices[name].items()}
        arguments[name] = labelled[choice_key(arguments[name])]
    bonfire.params.update(arguments)
    _seed(bonfire.seed)
    returned = Returned(plan)
    result = function(**nest(arguments, plan["nested"]))
    if inspect.isgenerator(result):
        # If `tune` has taken it for a plain function, its best value must also be the last.
        if plan["logged"] != "precede":
            returned.end()
        Epochs(plan["metrics"]).report(result)
        result = None
    else:
        returned.check_scheduler()
    returned.end()
    # After a request to stop, it is not the value of a whole training.
    if not (ending.is_signalled or (bonfire._stop and bonfire._stop.exists())):
        returned.report(result)


def nest(flat: Mapping[str, Any], paths: Mapping[str, list[str]]) -> dict[str, Any]:
    """The arguments of a nested space. paths: for the name of a parameter, the keys that lead to it."""
    found: dict[str, Any] = {}
    for name, value in flat.items():
        *above, key = paths.get(name, [name])
        inner = found
        for part in above:
            inner = inner.setdefault(part, {})
        inner[key] = value
    return found


def choice_key(label: Any) -> tuple[bool, Any]:
    """In a dictionary, True would be the same key as 1."""
    return isinstance(label, bool), label


def _adapt_lightning(folder: str) -> None:
    """Does what `sitecustomize` does for a program that continues."""
    if bonfire.resume:
        importlib.import_module("bonfire_restored_paths")
    if paths := sys.modules.get("bonfire_restored_paths"):
        # It knows an earlier working directory by its name.
        restored, moved = paths._restored, f"/{ROOT}{folder}/"
        known = os.path.join(os.sep, "work", "")
        vars(paths)["_restored"] = lambda path: restored(path.replace(moved, known))


def _seed(seed: object) -> None:
    """Forks would all continue the random numbers of the preloader, also in repeats."""
    number = seed % 2**32 if isinstance(seed, int) else random.getrandbits(32)
    random.seed(number)
    if "numpy" in sys.modules:
        importlib.import_module("numpy.random").seed(number)
    if "torch" in sys.modules:
        sys.modules["torch"].manual_seed(number)


def _print_traceback(error: BaseException, sources: dict[str, dict[str, str]]) -> None:
    # The cells of a notebook are no files on this machine.
    for name, known in sources.items():
        count = max(map(int, known), default=0)
        lines = [known.get(str(number + 1), "\n") for number in range(count)]
        linecache.cache[name] = (0, None, lines, name)
    frames = error.__traceback__
    ours = Path(__file__).parent
    while (
        frames
        and frames.tb_next
        and Path(frames.tb_frame.f_code.co_filename).parent == ours
    ):
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)


def _note_imports(plan: dict[str, Any], earlier: set[str]) -> None:
    """Tells the preloader which further parts of its libraries this trial has imported."""
    if plan["uses_environment"]:
        return  # it may set variables that an import reads
    packages = earlier - set(plan["modules"])
    new = [name for name in list(sys.modules) if name not in earlier]
    if names := [name for name in new if name.split(".")[0] in packages]:
        with suppress(OSError), open(plan["learned"], "a", encoding="utf-8") as file:
            file.write("\n".join(names) + "\n")
