"""Runs the trials of `tune` in the calling process. To the coordinator they are external: this process asks for each, and tells its values."""

from __future__ import annotations

import bdb
import inspect
import math
import os
import re
import tempfile
import time
import zipfile
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import bonfire

from .._client._earlier import Spec, digest
from .._client._inputs import journals
from .._client._results import CHECKPOINT
from .._client._running import Document, Run
from .._client._space import Space, arguments_of, paths_of
from .._packing._differences import IGNORED_RETURN, returns_value
from .._runner._opened import watch
from .._runner._trial import _seed, nest
from .._runner._values import metrics_of

_KEPT = {"kind", "version", "name", "search", "tracking", "description", "notify"}
_SCHEDULERS_WITH_RUNGS = {"auto", "asha", "hyperband", "pasha", "bohb"}
_METRIC = re.compile(r"(?<![\w.])metrics\.((?:\w|\.(?=\w)|\[\d+\])+)")
_ASK_PAUSE_SECONDS = 0.05
_REASON_CHARS_MAX = 500


class _Stopped(BaseException):
    """Ends a function whose trial is stopped early. Like a signal, it is no Exception."""


def external_spec(spec: Spec, warn: Callable[[str], None]) -> Spec:
    """Without the settings for workers, so that a call needs no other change to run here."""
    train = spec.get("train", {})
    ignored = [f"train.{key}" for key in train.keys() - {"epochs", "seed"}]
    for key in spec.keys() - _KEPT - {"train"}:
        is_group = isinstance(spec[key], Mapping) and key != "env"
        ignored += [f"{key}.{inner}" for inner in spec[key]] if is_group else [key]
    search = dict(spec["search"])
    if search.pop("confirm", None):
        ignored.append("search.confirm")
    if ignored:
        warn(f"warning: in_process=True ignores {', '.join(sorted(ignored))}")
    if limit := dict(search.pop("limit", {})):
        limit.pop("parallel", None)
        search.update({"limit": limit} if limit else {})
    kind = search.get("scheduler", {}).get("kind")
    if kind in _SCHEDULERS_WITH_RUNGS and "epochs" in train:
        search["scheduler"] = {"max": train["epochs"], **search["scheduler"]}
    kept = {key: value for key, value in spec.items() if key in _KEPT}
    # A trial in a debugger has no deadline.
    return {**kept, "search": search, "trials": "external", "limits": {"time": "none"}}


def _copy(value: Any) -> Any:
    """The function may change a list among its choices. Other objects keep their identity."""
    if type(value) is dict:
        return {key: _copy(item) for key, item in value.items()}
    if type(value) is list:
        return list(map(_copy, value))
    return set(value) if type(value) is set else value


class Trials:
    """spec: the one with `train`, from which `external_spec` was made."""

    def __init__(
        self, run: Run, function: Callable[..., object], space: Space, spec: Spec
    ) -> None:
        self.run, self.function, self.space = run, function, space
        self.train = spec.get("train", {})
        search = spec["search"]
        objectives = search.get("objectives") or [search["objective"]]
        self.objectives = [objective["metric"] for objective in objectives]
        self.sign = -1 if objectives[0]["goal"] == "maximize" else 1
        required = _METRIC.findall(str(search.get("require")))
        self.others = {*self.objectives[1:], *required}
        """The metrics that are told besides the value."""
        self.stops_early = search.get("scheduler", {}).get("kind", "none") != "none"
        self._warned: set[str] = set()

    def run_all(self) -> Document:
        """The sweep at its end. An exception or an interrupt pauses it."""
        run, name = self.run, str(self.run.name)
        # With the same number, a later call gets the trial that this one has left unfinished.
        request = f"--request={int(digest(name)[:12], 16)}"
        try:
            while not run.is_over():
                given = run.connection.read("trial", "ask", name, request)
                if given["trial"]:
                    with tempfile.TemporaryDirectory(prefix="bonfire-") as folder:
                        _Trial(self, given, Path(folder)).run()
                    if run.latest:
                        run.progress.show(run.latest)
                elif given["state"] == "running":
                    time.sleep(_ASK_PAUSE_SECONDS)
                else:
                    break
            return run.wait(run.progress)
        except BaseException:
            with suppress(RuntimeError, LookupError):  # it has ended
                run.connection.read("sweep", "pause", name)
                run.progress.note(run.how_to_continue())
            run.stop()
            raise

    def warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            self.run.progress.warn(f"warning: {text}")


class _Trial:
    """One call of the function. given: the answer of `trial ask`."""

    def __init__(self, trials: Trials, given: Document, folder: Path) -> None:
        self.trials, self.given = trials, given
        self.is_generator = False
        self.metrics: dict[str, float] = {}
        """The last value of each."""
        self.count = 0
        self.last: tuple[dict[str, Any], float] | None = None
        """The position and the number of the last value."""
        self.untold: list[tuple[int, dict[str, float]]] = []
        """What a plain function has logged. It only counts if the function returns nothing."""
        self.latest_save, self.best_save = folder / "latest", folder / "best"
        self.save_awaits_value = self.has_uploaded = False
        self.best_saved: float | None = None

    def run(self) -> None:
        space = self.trials.space
        flat = _copy(arguments_of(self.given["parameters"], space.choices, []))
        try:
            with self._as_trial(flat):
                arguments = nest(flat, paths_of(flat, space.groups))
                result = self.trials.function(**arguments)
                if inspect.isgenerator(result):
                    if returns_value(result.gi_code):
                        self.trials.warn_once(IGNORED_RETURN)
                    self._iterate(result)
                    result = None
            self._finish(result)
        except _Stopped:
            self._upload_rest()
        except bdb.BdbQuit:
            raise  # like an interrupt
        except Exception as error:
            with suppress(RuntimeError, LookupError):  # the first error matters more
                self._fail(f"{type(error).__name__}: {error}")
            raise

    @contextmanager
    def _as_trial(self, parameters: dict[str, Any]) -> Iterator[None]:
        """The names of the module `bonfire` mean what they do on a worker."""
        train = self.trials.train
        seed = parameters.get("seed")
        seed = seed if type(seed) is int and seed >= 0 else train.get("seed", 17)
        plan = {"epochs": train.get("epochs")}
        own = {"seed": seed, "_plan": plan, "_write": self._log, "_save": self._save}
        before = {name: getattr(bonfire, name) for name in own}
        earlier = dict(bonfire._params)
        vars(bonfire).update(own)
        bonfire._params.update(parameters)
        try:
            _seed(seed)
            if folder := journals(self.trials.run.connection):
                watch.start(self.latest_save.parent, folder)
                watch.write_to(str(folder / str(self.trials.run.name)))
            yield
        finally:
            watch.stop()
            vars(bonfire).update(before)
            bonfire._params.clear()
            bonfire._params.update(earlier)

    def _iterate(self, values: Generator[Any, Any, Any]) -> None:
        self.is_generator = True
        with closing(values):
            for value in values:
                self._note(metrics_of(value, self.trials.objectives))
                self._evaluate({})

    def _log(self, line: dict[str, Any]) -> None:
        position = {key: line[key] for key in line.keys() & {"epoch", "step"}}
        self._note({key: line[key] for key in line.keys() - position.keys()})
        if self.trials.objectives[0] in line and not self.is_generator:
            self._evaluate(position)

    def _note(self, metrics: Mapping[str, Any]) -> None:
        for name, value in metrics.items():
            if name in self.trials.others or name == self.trials.objectives[0]:
                self.metrics[name] = float(value)
            else:
                self.trials.warn_once(
                    f"{name} is not stored: in_process=True keeps only the metrics of goal and require"
                )

    def _evaluate(self, position: dict[str, Any]) -> None:
        """The objective has a new value."""
        self.count = max(self.count + 1, int(position.get("epoch", 0)))
        value, answer = self.metrics[self.trials.objectives[0]], {}
        is_kept = math.isfinite(value)
        if is_kept and self._tells_at_once():
            # A trial that begins again keeps the values of its first start.
            answer = self._tell(self.metrics, f"--at={self.count}")
            is_kept = answer["kept"]
        elif is_kept:
            self.untold.append((self.count, dict(self.metrics)))
        self.last = (position, value if is_kept else math.nan)
        if self.save_awaits_value:
            self._rate_save(self.last[1])
        if answer.get("continue") is False:
            raise _Stopped

    def _tells_at_once(self) -> bool:
        return self.is_generator or self.trials.stops_early

    def _finish(self, result: object) -> None:
        objective, sign = self.trials.objectives[0], self.trials.sign
        if result is not None:
            self._note(metrics_of(result, self.trials.objectives))
            self.untold = []
            # As on a worker, the last checkpoint goes with the returned value, unless an earlier one has that value.
            loss, saved = sign * self.metrics[objective], self.best_saved
            is_earlier = saved is not None and (
                saved == loss or (saved < loss and self._tells_at_once())
            )
            self._upload(self.best_save if is_earlier else self.latest_save)
        for at, metrics in self.untold:
            self._tell(metrics, f"--at={at}")
        self._upload_rest()
        value = self.metrics.get(objective)
        if value is None:
            raise TypeError(f"the function has not returned or logged {objective}")
        if not math.isfinite(value):
            self._fail(f"{objective} is {value}")
            return
        self._tell(self.metrics)
        was_told = result is not None and self.count and self._tells_at_once()
        if was_told and sign * self._stored()["value"] < sign * value:
            self.trials.warn_once(
                f"with a scheduler and in_process=True, the best logged {objective} counts, not the returned one"
            )

    def _tell(self, metrics: dict[str, float], *options: str) -> Document:
        others = [
            f"--metric={name}={value!r}"
            for name, value in metrics.items()
            if name in self.trials.others and math.isfinite(value)
        ]
        value = metrics[self.trials.objectives[0]]
        return self._report(f"--value={value!r}", *others, *options)

    def _fail(self, reason: str) -> None:
        self._upload_rest()
        reason = reason.replace("\0", "")[:_REASON_CHARS_MAX]
        self._report("--failed", f"--reason={reason}")

    def _report(self, *options: str) -> Document:
        trial, attempt = self.given["trial"], f"--attempt={self.given['attempt']}"
        return dict(self._read("trial", "tell", trial, attempt, *options))

    def _save(
        self, source: Path, position: Mapping[str, Any], *_: Any, **__: Any
    ) -> None:
        # A checkpoint is no input, even if compiled code such as torch.save has written it unseen.
        watch.ignore([os.path.abspath(source)])
        new = self.latest_save.with_name("new")
        with zipfile.ZipFile(new, "w", strict_timestamps=False) as archive:
            archive.write(source, "checkpoint")
            for folder, folders, files in os.walk(source, followlinks=True):
                for path in (Path(folder, name) for name in [*folders, *files]):
                    archive.write(path, Path("checkpoint", path.relative_to(source)))
        new.replace(self.latest_save)
        self.save_awaits_value = True
        # In a generator, it belongs to the next yield. Otherwise to the last value, unless it names a later position.
        last = None if self.is_generator else self.last
        if last and position.items() <= last[0].items():
            self._rate_save(last[1])

    def _rate_save(self, value: float) -> None:
        """The latest save has this value."""
        self.save_awaits_value = False
        loss = self.trials.sign * value
        if math.isnan(loss) or (
            self.best_saved is not None and loss >= self.best_saved
        ):
            return
        if self.best_saved is None and self._tells_at_once():
            stored = self._stored()
            # An earlier start of this trial has saved, and has had a better value.
            if stored["artifacts"] and self.trials.sign * stored["value"] < loss:
                self.best_saved = self.trials.sign * stored["value"]
                self.has_uploaded = True
                return
        self.best_saved = loss
        self.best_save.unlink(missing_ok=True)
        os.link(self.latest_save, self.best_save)
        if self._tells_at_once():
            self._upload(self.best_save)

    def _upload_rest(self) -> None:
        if self.has_uploaded or not self.latest_save.exists():
            return
        if self.best_save.exists():
            self._upload(self.best_save)
        elif not self._stored()["artifacts"]:
            self._upload(self.latest_save)

    def _upload(self, file: Path) -> None:
        if file.exists():
            trial, name = self.given["trial"], f"--name={CHECKPOINT}"
            self._read("trial", "artifact", "add", trial, str(file), name)
            self.has_uploaded = True

    def _stored(self) -> Document:
        return dict(self._read("trial", "show", self.given["trial"]))

    def _read(self, *arguments: str) -> Any:
        return self.trials.run.connection.read(*arguments)
