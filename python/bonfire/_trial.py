"""Calls the function in the process of a trial. `bonfire.tune` sends this file with the function."""

from __future__ import annotations

import atexit
import importlib
import inspect
import linecache
import os
import random
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import ModuleType
from typing import Any, NoReturn

import bonfire


def run(plan: dict[str, Any], load: Callable[[], Any]) -> NoReturn:
    """load returns the function, and for each list in the space its labels and their objects."""
    earlier = set(sys.modules)
    code: object = 0
    try:
        _adapt_lightning()
        if "BONFIRE_OBSERVE" in os.environ:
            importlib.import_module("bonfire_observe")
        function, choices = load()
        arguments = dict(bonfire.params)
        for name in arguments.keys() & choices.keys():
            arguments[name] = choices[name][choice_key(arguments[name])]
        bonfire.params.update(arguments)
        _seed(bonfire.seed)
        result = function(**arguments)
        if inspect.isgenerator(result):
            _Epochs(plan["metrics"]).report(result)
        # After a request to stop, it is not the value of a whole training.
        elif result is not None and not (bonfire._stop and bonfire._stop.exists()):
            _report_result(_metrics(result, plan["metrics"]))
    except SystemExit as ending:
        code = ending.code or 0
    except BaseException as error:  # noqa: BLE001
        _print_traceback(error, plan["sources"])
        code = 1
    if "learned" in plan:
        _note_imports(plan, earlier)
    _exit(code)


def choice_key(label: Any) -> tuple[bool, Any]:
    """In a dictionary, True would be the same key as 1."""
    return isinstance(label, bool), label


def _adapt_lightning() -> None:
    """Does what `sitecustomize` does for a program that continues."""
    if bonfire.resume and "bonfire_restored_paths" not in sys.modules:
        paths = importlib.import_module("bonfire_restored_paths")
        for name in sys.modules.keys() & set(paths._MODULES):
            paths._adapt(sys.modules[name])


def _seed(seed: object) -> None:
    """Forks would all continue the random numbers of the preloader, also in repeats."""
    number = seed % 2**32 if isinstance(seed, int) else random.getrandbits(32)
    random.seed(number)
    if "numpy" in sys.modules:
        importlib.import_module("numpy.random").seed(number)
    if "torch" in sys.modules:
        sys.modules["torch"].manual_seed(number)


def _metrics(result: Any, names: list[str]) -> dict[str, Any]:
    """What the function has returned or yielded, by name."""
    if isinstance(result, Mapping):
        found = dict(result)
    elif isinstance(result, (tuple, list)) and len(result) == len(names):
        found = dict(zip(names, result))
    else:
        found = {names[0]: result}
    for name in names:
        try:
            found[name] = float(found[name])
        except (KeyError, TypeError, ValueError, RuntimeError):
            raise TypeError(
                f"the function gave {result!r:.200}, but goal needs a number for "
                f"{', '.join(names)}; to name metrics, write goal={{'loss': 'minimize'}}"
            ) from None
    return found


def _report_result(metrics: dict[str, Any]) -> None:
    # It belongs to the last epoch that the function has named, and to its checkpoint.
    last = {"epoch": bonfire._last_epoch} if bonfire._last_epoch else {}
    bonfire.log(**{**last, **metrics})


class _Epochs:
    """Reports a value for each yield. What was logged or saved without a position belongs to the next."""

    def __init__(self, names: list[str]) -> None:
        self.names = names
        self.count = 0
        self.held: list[dict[str, Any]] = []
        self.write = bonfire._write

    def report(self, values: Iterable[Any]) -> None:
        self._count_from_checkpoint()
        vars(bonfire)["_write"] = self._hold
        try:
            for value in values:
                metrics = _metrics(value, self.names)
                self.count += 1
                saves = [line for line in self.held if "checkpoint" in line]
                self.held = [line for line in self.held if "checkpoint" not in line]
                self._release(self.count)
                bonfire.log(**{**metrics, "epoch": self.count})
                self.held = saves
                self._release(self.count)
        finally:
            self._release(self.count)

    def _count_from_checkpoint(self) -> None:
        """A function that never looks at `bonfire.resume` begins again with its first epoch."""
        first = bonfire._plan.get("from_epoch", 0)

        def read(module: ModuleType) -> Any:
            self.count = self.count or first
            return vars(module)["resume"]

        bonfire.__class__ = type("module", (ModuleType,), {"resume": property(read)})

    def _hold(self, line: dict[str, Any]) -> None:
        if line.keys() & {"epoch", "step", "shard"}:
            self.write(line)
            return
        if any(line.keys() & held.keys() for held in self.held):
            self._release(None)
        self.held.append(line)

    def _release(self, epoch: int | None) -> None:
        for line in self.held:
            self.write({**line, "epoch": epoch} if epoch else line)
        self.held = []


def _print_traceback(error: BaseException, sources: dict[str, dict[str, str]]) -> None:
    # The cells of a notebook are no files on this machine.
    for name, known in sources.items():
        count = max(map(int, known), default=0)
        lines = [known.get(str(number + 1), "\n") for number in range(count)]
        linecache.cache[name] = (0, None, lines, name)
    frames = error.__traceback__
    while frames and frames.tb_next and frames.tb_frame.f_code.co_filename == __file__:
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


def _exit(code: object) -> NoReturn:
    """Ends as Python does, but without unloading the modules, which takes longer than a short trial."""
    if not isinstance(code, int):
        print(code, file=sys.stderr)
        code = 1
    vars(threading)["_shutdown"]()
    atexit._run_exitfuncs()
    if "logging" in sys.modules:
        sys.modules["logging"].shutdown()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)
