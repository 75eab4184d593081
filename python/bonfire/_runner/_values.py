"""Reports what a function returns or yields. `bonfire.tune` sends this file with the function."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

import bonfire

from ._ending import Stopped

Line = dict[str, Any]


def metrics_of(result: Any, names: list[str]) -> dict[str, Any]:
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


class Returned:
    """Makes the returned value count, although the function may log the objective before.

    plan["logged"] says what becomes of such values:
    - "precede": the sweep takes the last value, so they only count for early stopping.
    - "renamed": the sweep must take the best value, so they get another name.
    - "compete", "unexpected": they count, with a warning if one is better than the returned value.
    - "chosen": the user has said what counts.
    """

    def __init__(self, plan: dict[str, Any]) -> None:
        self.names, self.logged = plan["metrics"], plan["logged"]
        self.sign = -1 if plan["goals"].get(self.names[0]) == "maximize" else 1
        self.unit = plan["unit"]
        self.write = bonfire._write
        # The lines with the last and the best value, and that of a checkpoint which has no value yet.
        self.last: Line | None = None
        self.best: Line | None = None
        self.early: Line | None = None
        # Links to the checkpoints of these, because the worker deletes each one that it has stored.
        self.early_copy: Path | None = None
        self.best_copy: Path | None = None
        self.is_best_newest = False
        vars(bonfire)["_write"] = self._watch
        self.is_decisive = self.logged in ("precede", "renamed")

    def end(self) -> None:
        vars(bonfire)["_write"] = self.write

    def check_scheduler(self) -> None:
        """After a plain function: warns if the scheduler has had nothing to compare."""
        has_only_steps = (
            self.last and "step" in self.last and bonfire._last_epoch is None
        )
        if self.unit == "epoch" and has_only_steps:
            bonfire._warn(
                "steps-without-epochs",
                "the scheduler counts epochs, but the function logs only steps, so no trial is stopped early; "
                'log epoch= too, or set unit: step, as in scheduler={"kind": "auto", "unit": "step", "max": STEPS}',
            )
        elif self.unit and not self.last and self.logged == "unexpected":
            bonfire._warn(
                "scheduler-without-values",
                "the function reports no value before it returns, so the scheduler cannot stop it early; "
                f"yield or log {self.names[0]} after each {self.unit}",
            )

    def report(self, result: Any) -> None:
        if result is None and not (self.best and self.is_decisive):
            return
        # Without a result, the best value counts, as for any program.
        found = metrics_of(self.best if result is None else result, self.names)
        found = {name: found[name] for name in self.names} if result is None else found
        # It belongs to the last epoch that the function has named, and to its checkpoint.
        last = {"epoch": bonfire._last_epoch} if bonfire._last_epoch else {}
        is_best = self.best and self.best[self.names[0]] == found[self.names[0]]
        needs_copy = is_best and self.best_copy and not self.is_best_newest
        bonfire.log(**{**last, **found})
        name = self.names[0]
        is_beaten = self.best and (self.best[name] - found[name]) * self.sign < 0
        if is_beaten and self.logged in ("compete", "unexpected"):
            bonfire._warn(
                "logged-value",
                f"a logged {name} counts, because it is better than the returned one; log it under another name",
            )
        # The last checkpoint counts with the last value, but this value is that of an earlier one.
        if needs_copy:
            self.write({"checkpoint": str(self.best_copy)})
        # It has only saved and returned, so its checkpoint came before any value.
        elif self.early_copy and not self.last and not last:
            self.write({"checkpoint": str(self.early_copy)})

    def _watch(self, line: Line) -> None:
        if "checkpoint" in line:
            self._note_checkpoint(line)
        elif self.names[0] in line:
            self._note_value(line)
        if self.logged == "renamed":
            line = {f"logged.{k}" if k in self.names else k: v for k, v in line.items()}
        self.write(line)

    def _note_value(self, line: Line) -> None:
        name, self.last = self.names[0], line
        is_saved = self.early is not None and _is_same_place(self.early, line)
        copy, self.early, self.early_copy = self.early_copy, None, None
        best = self.best[name] * self.sign if self.best else float("inf")
        if line[name] * self.sign < best:
            _remove(self.best_copy)
            self.best, self.is_best_newest = line, is_saved
            self.best_copy = copy if is_saved else None
        if copy != self.best_copy:
            _remove(copy)

    def _note_checkpoint(self, line: Line) -> None:
        _remove(self.early_copy)
        self.early, self.early_copy, self.is_best_newest = None, None, False
        has_place = bool(line.keys() & {"epoch", "step"})
        may_be_result = self.last is None and not has_place
        if "shard" in line or not (self.is_decisive or may_be_result):
            return
        if self.last is None or (has_place and not _is_same_place(line, self.last)):
            self.early, self.early_copy = line, _second_name(Path(line["checkpoint"]))
        elif self.last is self.best and self.best_copy is None:
            self.best_copy = _second_name(Path(line["checkpoint"]))
            self.is_best_newest = True


def _is_same_place(one: Line, other: Line) -> bool:
    return any(key in one and one[key] == other.get(key) for key in ("epoch", "step"))


def _second_name(saved: Path) -> Path | None:
    """For what `bonfire.save` has copied, and the files beside it."""
    folder = saved.parent.with_name(f"{saved.parent.name}-best")
    try:
        shutil.copytree(saved.parent, folder, copy_function=os.link)
    except OSError:
        return None
    return folder / saved.name


def _remove(copy: Path | None) -> None:
    if copy:
        shutil.rmtree(copy.parent, ignore_errors=True)


class Epochs:
    """Reports a value for each yield. What was logged or saved without a position belongs to the next."""

    def __init__(self, names: list[str]) -> None:
        self.names = names
        self.count = 0
        self.held: list[Line] = []
        self.write = bonfire._write
        # The frame and the line of the last yield.
        self.yielded: tuple[FrameType, int] | None = None
        self.saves_first = False

    def report(self, values: Any) -> None:
        self._count_from_checkpoint()
        vars(bonfire)["_write"] = self._hold
        saved: list[int] = []
        try:
            for value in values:
                metrics = metrics_of(value, self.names)
                self.count += 1
                self._note_yield(values)
                saves = self._take_saves()
                self._release(self.count)
                bonfire.log(**{**metrics, "epoch": self.count})
                self.held = saves
                self._release(self.count)
                saved += [self.count] if saves else []
            # It has saved between all yields and after the last one, but not before the first.
            if (
                saved
                and saved == [*range(2, self.count + 1)]
                and any("checkpoint" in one for one in self.held)
            ):
                raise RuntimeError(
                    "the function saves after its yield, so each checkpoint would have the value of the next epoch; save before the yield"
                )
        except Stopped:
            values.close()
            # These weights are not those of the last yield.
            self._take_saves()
            raise
        finally:
            values.close()
            self._release(self.count)

    def _count_from_checkpoint(self) -> None:
        """A function that never looks at `bonfire.resume` begins again with its first epoch."""
        first = bonfire._plan.get("from_epoch", 0)

        def read(module: ModuleType) -> Any:
            self.count = self.count or first
            return vars(module)["resume"]

        bonfire.__class__ = type("module", (ModuleType,), {"resume": property(read)})

    def _note_yield(self, generator: Any) -> None:
        while hasattr(generator.gi_yieldfrom, "gi_frame"):
            generator = generator.gi_yieldfrom
        self.yielded = generator.gi_frame, generator.gi_frame.f_lineno

    def _hold(self, line: Line) -> None:
        if "checkpoint" in line and line.get("epoch") in (self.count, self.count - 1):
            line = self._renumber(line)
        if line.keys() & {"epoch", "step", "shard"}:
            # A later checkpoint must not be followed by an earlier one.
            for earlier in self._take_saves() if "checkpoint" in line else ():
                self.write({**earlier, "epoch": self.count})
            self.write(line)
            return
        if any(line.keys() & held.keys() for held in self.held):
            self._release(None)
        self.held.append(line)

    def _renumber(self, line: Line) -> Line:
        """For a checkpoint of a loop that may count from 0, while yields count from 1.

        With epoch=1 after the first yield, it is either that of the first epoch, or that of the second
        in such a loop. In the latter case, the loop has gone back to a line above its yield.
        """
        self.saves_first |= self.yielded is None
        is_after = self.yielded and self.yielded[0].f_lineno > self.yielded[1]
        if line["epoch"] < self.count or (is_after and not self.saves_first):
            return {**line, "epoch": self.count}
        if line.keys() & {"step", "shard"}:
            return {**line, "epoch": self.count + 1}
        return {key: value for key, value in line.items() if key != "epoch"}

    def _take_saves(self) -> list[Line]:
        saves = [line for line in self.held if "checkpoint" in line]
        self.held = [line for line in self.held if "checkpoint" not in line]
        return saves

    def _release(self, epoch: int | None) -> None:
        for line in self.held:
            self.write({**line, "epoch": epoch} if epoch else line)
        self.held = []
