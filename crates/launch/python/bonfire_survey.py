"""For `bonfire init -- COMMAND` and the rehearsal: notes the options, metrics and files of a script.

`crates/draft/src/survey.rs` reads the notes. All guesses are made beside that file.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import bonfire_training
import bonfire_wandb
from bonfire_imports import after_import, around, before_optimizer_step

_IS_INIT = "BONFIRE_SURVEY" in os.environ
_FOLDER = os.environ["BONFIRE_SURVEY" if _IS_INIT else "BONFIRE_REHEARSAL"]
_ATTEMPT = _FOLDER if _IS_INIT else os.path.dirname(os.environ.get("BONFIRE_METRICS", ""))
_WORK = os.path.join(os.path.realpath(os.path.join(_ATTEMPT, "work")), "")
_DEPTH_MAX, _SETTINGS_MAX = 4, 2000
_steps = _saves = 0
_saves_at_step: int | None = None
_output_bytes = _sampled_steps = 0
_optimizer: Any = None
_PID = os.getpid()
_known: set[tuple[str, str]] = set()


def _tell(**note: object) -> None:
    with suppress(OSError), open(f"{_FOLDER}/notes", "a", encoding="utf-8") as file:
        file.write(json.dumps(note, default=str) + "\n")


def _tell_once(kind: str, name: str) -> None:
    if (kind, name) not in _known:
        _known.add((kind, name))
        _tell(**{kind: name})


def _before(module: str, name: str, observe: Callable[..., object]) -> None:
    def call(function: Any, /, *arguments: Any, **options: Any) -> Any:
        with suppress(Exception):  # the script must run as it does by hand
            observe(*arguments, **options)
        return function(*arguments, **options)

    around(module, name, call)


def _after(module: str, name: str, observe: Callable[..., object]) -> None:
    """`observe` gets the result, and then the arguments."""

    def call(function: Any, /, *arguments: Any, **options: Any) -> Any:
        result = function(*arguments, **options)
        with suppress(Exception):
            observe(result, *arguments, **options)
        return result

    around(module, name, call)


def _output_size() -> int:
    """Only `init` has the output in a file."""
    with suppress(OSError):
        return os.stat(f"{_FOLDER}/output").st_size
    return 0


def _write(file: Any, is_weights: bool = False, is_emptied: bool = True, source: Any = None) -> None:
    global _saves, _sampled_steps
    path = os.path.abspath(os.fsdecode(file if isinstance(file, (str, bytes, os.PathLike)) else file.name))
    if "/__pycache__/" in path or (path.startswith(f"{_FOLDER}/") and not path.startswith(_WORK)):
        return
    # Large files are links to read-only views.
    if _IS_INIT and not source and path.startswith(_WORK) and os.path.islink(path):
        original = os.path.realpath(path)
        if not original.startswith(_WORK) and os.path.isfile(original):
            os.unlink(path)
            if not is_emptied:
                shutil.copyfile(original, path)
    _saves += is_weights
    # A forked child must not touch a GPU.
    if _sampled_steps < _steps and os.getpid() == _PID:
        _sampled_steps = _steps
        _tell(samples=[_steps, bonfire_training.samples(_optimizer)])
    source = source and os.path.abspath(os.fsdecode(source)).replace(_WORK, "", 1)
    _tell(
        write={
            "path": path.replace(_WORK, "", 1),
            "steps": _steps,
            "output_bytes": _output_size(),
            "is_weights": is_weights,
            "source": source,
        }
    )


def _on_audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.rename", "os.link") and not isinstance(arguments[0], int):
        with suppress(Exception):
            if event != "open":
                _write(arguments[1], source=arguments[0])
            elif arguments[2] & (os.O_WRONLY | os.O_RDWR):
                _write(arguments[0], is_emptied=bool(arguments[2] & os.O_TRUNC))
            elif (path := os.path.abspath(os.fsdecode(arguments[0]))).startswith(_WORK):
                _tell_once("read", path[len(_WORK) :])


def _flat(holder: Any, prefix: str = "", depth: int = 1) -> Iterator[tuple[str, Any]]:
    """The plain values of a map or an object, by dotted names."""
    items = holder if isinstance(holder, Mapping) else vars(holder)
    for name in list(items) if len(items) <= _SETTINGS_MAX else ():
        with suppress(Exception):  # a configuration may compute its values
            if name.startswith("_"):
                continue
            value = items[name]
            if value is None or isinstance(value, (int, str)) or (isinstance(value, float) and abs(value) < 1e300):
                yield prefix + name, value
            elif depth < _DEPTH_MAX and (isinstance(value, Mapping) or type(value).__name__.endswith("Namespace")):
                yield from _flat(value, f"{prefix}{name}.", depth + 1)


def _as_declared(action: Any, value: Any) -> Any:
    """An option without a value is False if it takes a truth value, and None if it takes a text."""
    if action.type is bool and value is None:
        return False
    is_text = action.type in (None, str) or (isinstance(action.type, type) and issubclass(action.type, os.PathLike))
    return None if value is False and is_text and action.nargs != 0 and not action.choices else value


def _note_argparse(parsed: Any, parser: Any, *_: Any, **__: Any) -> None:
    # The options of a launcher are not those of its script.
    if any(action.dest == "training_script" for action in parser._actions):
        return
    values = dict(_flat(parsed[0]))
    # Such an argument takes all options that follow it.
    is_early = any(action.nargs in ("...", "A...") for action in parser._actions)
    for action in (one for one in parser._actions if one.option_strings and one.dest in values):
        flags = sorted(action.option_strings, key=lambda flag: not flag.startswith("--"))
        way = "switch" if action.nargs == 0 else "option"
        _option(
            action.dest,
            _as_declared(action, values[action.dest]),
            way,
            flags,
            help=str(action.help or ""),
            is_early=is_early,
        )


def _note_click(_rest: Any, command: Any, context: Any, *_: Any) -> None:
    values = dict(_flat(context.params))
    for one in (one for one in command.params if one.name in values and one.opts[0].startswith("-")):
        flags = sorted(one.opts, key=lambda flag: not flag.startswith("--"))
        value = values[one.name]
        if one.type.name == "boolean":
            value = bool(value)
        elif one.default is False and value in (False, "False"):
            value = None
        _option(
            one.name,
            value,
            "switch" if one.is_flag else "option",
            flags,
            help=one.help or "",
        )


def _note_absl(_rest: Any, flags: Any, *_: Any, **__: Any) -> None:
    _options({flag.name: flag.value for flag in flags.get_key_flags_for_module("__main__")}, "_")


def _options(holder: Any, separator: str) -> None:
    for name, value in _flat(holder):
        _option(
            name,
            value,
            "switch" if isinstance(value, bool) else "option",
            ["--" + name.replace("_", separator)],
        )


def _option(name: str, value: Any, way: str, flags: list[str], **more: object) -> None:
    value = value[:200] if isinstance(value, str) else value
    _tell(setting={"name": name, "value": value, "way": way, "flags": flags, **more})


def _find_assignments() -> None:
    """With `name=value` in the command, the script's other settings are in the object that has these names."""
    given = {found[2]: found[1] for word in sys.argv[1:] if (found := re.match(r"(--|)([a-zA-Z][\w.]*)=", word))}

    def likeness(settings: Mapping[str, Any]) -> tuple[int, int, int]:
        """An object with the script's defaults has the same names, but not the command's values."""
        names = given.keys() & settings
        return (
            len(names),
            sum(f"{given[name]}{name}={settings[name]}" in sys.argv for name in names),
            len(settings),
        )

    frame: Any = sys._getframe()
    best: dict[str, Any] = {}
    while given and frame:
        holders = [frame.f_locals] if frame.f_locals is frame.f_globals else []
        own = getattr(frame.f_locals.get("self"), "__dict__", {})
        holders += [one for name, one in {**own, **frame.f_locals}.items() if re.search("args|cfg|conf|param", name)]
        for holder in holders:
            with suppress(Exception):
                best = max(best, dict(_flat(holder)), key=likeness)
        frame = frame.f_back
    if 2 * len(given.keys() & best) > len(given):
        for name, value in best.items():
            _option(name, value, "found", [max(given.values()) + name])


def _tell_weights(optimizer: Any) -> None:
    """Before the first step and after each save, so that a restart shows whether it has the saved weights."""
    global _saves_at_step
    # In a rehearsal, the hook knows which writes are checkpoints.
    earlier, _saves_at_step = (
        _saves_at_step,
        _saves + getattr(sys.modules.get("bonfire_hook"), "_writes", 0),
    )
    if earlier == _saves_at_step or os.environ.get("RANK", "0") != "0":
        return
    with suppress(Exception):  # the weights are only further evidence
        groups, torch = optimizer.param_groups, sys.modules["torch"]
        # A look at a sharded tensor would need all ranks.
        tensors = [one.data for group in groups for one in group["params"] if type(one.data) is torch.Tensor]
        numbers = [number for one in tensors[:: len(tensors) // 32 + 1] for number in one.flatten()[:32].tolist()]
        rates = [float(group.get("initial_lr", group["lr"])) for group in groups]
        _tell(weights={"steps": _steps - 1, "numbers": numbers, "rates": rates})


def _own_save(*_: object, **__: object) -> None:
    global _saves
    _saves += 1
    _tell(own_save=_steps)


def _step(optimizer: Any, *_: object) -> None:
    global _steps, _optimizer, _output_bytes
    if (size := _output_size()) > _output_bytes:
        _output_bytes = size
        _tell(step_after=[size, _steps])
    if rates := bonfire_training.rates(optimizer):
        _tell(rates=rates)
    _steps, _optimizer = _steps + 1, optimizer
    if _steps == 1:
        has_state = bool(getattr(optimizer, "state", None))
        _tell(
            first_step={
                "used": bonfire_training.used(optimizer),
                "has_state": has_state,
            }
        )
        with suppress(Exception):
            _find_assignments()
        cuda = sys.modules.get("torch.cuda")
        if cuda and cuda.is_initialized():
            _tell(gpus=int(os.environ.get("LOCAL_WORLD_SIZE", "1")))
    _tell_weights(optimizer)
    _tell(steps=_steps)
    # Here, a kill cuts no checkpoint short.
    if os.path.exists(f"{_FOLDER}/halt"):
        _tell(halted=True)
        time.sleep(60)


def _log(channel: str, values: Mapping[str, Any]) -> None:
    values = {name: one.item() if getattr(one, "shape", ()) == (1,) else one for name, one in values.items()}
    for name, value in bonfire_wandb.numbers(values):
        _tell(value=[channel, name, f"{value:.6g}", _steps])


def _read_variable(read: Any, variables: Any, name: Any) -> Any:
    value, frame = read(variables, name), sys._getframe(2)
    while frame.f_back and frame.f_code.co_name in ("get", "getenv", "__contains__"):
        frame = frame.f_back
    # Libraries look at many variables. Those that count for a trial are the project's, and a library's own.
    library = frame.f_globals.get("__name__", "").partition(".")[0].upper()
    is_named = name in frame.f_code.co_consts and os.path.abspath(frame.f_code.co_filename).startswith(_WORK)
    if isinstance(name, str) and ((is_named and frame.f_code.co_filename[0] != "<") or name.startswith(f"{library}_")):
        _tell_once("variable", name)
    return value


def _tell_variables(prefix: str) -> None:
    for name in os.environ:
        if name.startswith(prefix):
            _tell_once("variable", name)


def _settings(way: str, settings: Any) -> None:
    for name, value in _flat(settings):
        # W&B takes a dotted name for a setting of its own, which the script would not read.
        if (way, name) not in _known and (way != "wandb" or name in settings):
            _known.add((way, name))
            _option(name, value, way, [name])


before_optimizer_step(_step)
_before(
    "keras.src.callbacks.callback_list",
    "CallbackList.on_train_batch_begin",
    lambda callbacks, *_, **__: _step(callbacks.model.optimizer),
)
_before("torch.serialization", "save", lambda obj, f, *_, **__: _write(f, True))
_before(
    "safetensors",
    "serialize_file",
    lambda tensor_dict, filename, *_, **__: _write(filename, True),
)
_before(
    "h5py",
    "File.__init__",
    lambda _, name, mode="r", *__, **___: None if mode == "r" else _write(name, False, mode == "w"),
)
for _writer in ("torch.utils.tensorboard.writer", "tensorboardX.writer"):
    _before(
        _writer,
        "SummaryWriter.add_scalar",
        lambda _, tag, scalar_value, *__, **___: _log("tensorboard", {tag: scalar_value}),
    )
    _before(
        _writer,
        "SummaryWriter.add_scalars",
        lambda _, main_tag, tag_scalar_dict, *__, **___: _log(
            "tensorboard",
            {f"{main_tag}/{tag}": value for tag, value in tag_scalar_dict.items()},
        ),
    )
_before(
    "mlflow.tracking.client",
    "MlflowClient.log_metric",
    lambda _, run_id, key, value, *__, **___: _log("mlflow", {key: value}),
)
_before(
    "mlflow.tracking.client",
    "MlflowClient.log_batch",
    lambda _, run_id, metrics=(), *__, **___: _log("mlflow", {one.key: one.value for one in metrics}),
)
_before("bonfire", "log", lambda **values: _log("bonfire", values))
_before("bonfire", "save", _own_save)
_before(
    "hydra.core.utils",
    "run_job",
    lambda *_, config, **__: _settings("assignment", config),
)
bonfire_wandb.on_log(lambda values, _: _log("wandb", values))
bonfire_wandb.on_read(lambda settings: _settings("wandb", settings))
_after("argparse", "ArgumentParser.parse_known_args", _note_argparse)
_after("click.core", "Command.parse_args", _note_click)
_after("absl.flags._flagvalues", "FlagValues.__call__", _note_absl)
_after("tyro", "cli", lambda parsed, *_, **__: _options(parsed, "-"))
around("os", "_Environ.__getitem__", _read_variable)
# PyTorch reads some of its variables only when it loads a checkpoint, or outside Python.
after_import("torch", lambda _: _tell_variables("TORCH_"))
_tell(folder=_WORK)
sys.addaudithook(_on_audit)
