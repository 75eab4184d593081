"""For `bonfire init -- COMMAND`: notes the options, metrics and files of a script.

`cli/src/sweep/init/survey.rs` reads the notes. All guesses are made beside that file.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import bonfire_wandb
from bonfire_imports import after_import, around

_FOLDER = os.environ["BONFIRE_SURVEY"]
_WORK = os.path.join(_FOLDER, "work", "")
_DEPTH_MAX, _SETTINGS_MAX = 4, 2000
_steps, _has_written = 0, False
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


def _write(file: Any, is_weights: bool = False, is_emptied: bool = True, source: Any = None) -> None:
    global _has_written
    path = os.path.abspath(os.fsdecode(file if isinstance(file, (str, bytes, os.PathLike)) else file.name))
    if path == f"{_FOLDER}/notes":
        return
    # Large files are links to read-only views.
    if not source and path.startswith(_WORK) and os.path.islink(path):
        original = os.path.realpath(path)
        if not original.startswith(_WORK) and os.path.isfile(original):
            os.unlink(path)
            if not is_emptied:
                shutil.copyfile(original, path)
    _has_written = True
    source = source and os.path.abspath(os.fsdecode(source)).replace(_WORK, "", 1)
    _tell(write={"path": path.replace(_WORK, "", 1), "steps": _steps, "is_weights": is_weights, "source": source})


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


def _parse(parse: Any, parser: Any, *arguments: Any, **options: Any) -> Any:
    parsed = parse(parser, *arguments, **options)
    # The options of a launcher are not those of its script.
    with suppress(Exception):
        if not any(action.dest == "training_script" for action in parser._actions):
            values = dict(_flat(parsed[0]))
            for action in (one for one in parser._actions if one.option_strings and one.dest in values):
                flags = sorted(action.option_strings, key=lambda flag: not flag.startswith("--"))
                _option(action.dest, values[action.dest], "switch" if action.nargs == 0 else "option", flags)
    return parsed


def _option(name: str, value: Any, way: str, flags: list[str]) -> None:
    _tell(setting={"name": name, "value": value[:200] if isinstance(value, str) else value, "way": way, "flags": flags})


def _find_assignments() -> None:
    """With `name=value` in the command, the script's other settings are in the object that has these names."""
    given = {found[2]: found[1] for word in sys.argv[1:] if (found := re.match(r"(--|)([a-zA-Z][\w.]*)=", word))}
    frame: Any = sys._getframe()
    best: dict[str, Any] = {}
    while given and frame:
        holders = [frame.f_locals] if frame.f_locals is frame.f_globals else []
        own = getattr(frame.f_locals.get("self"), "__dict__", {})
        holders += [one for name, one in {**own, **frame.f_locals}.items() if re.search("args|cfg|conf|param", name)]
        for holder in holders:
            with suppress(Exception):
                best = max(best, dict(_flat(holder)), key=lambda found: (len(given.keys() & found), len(found)))
        frame = frame.f_back
    if 2 * len(given.keys() & best) > len(given):
        for name, value in best.items():
            _option(name, value, "found", [max(given.values()) + name])


def _step(rate: Callable[[], Any]) -> None:
    global _steps, _has_written
    _steps += 1
    if _steps == 1:
        with suppress(Exception):
            _tell(rate=float(f"{float(rate()):.6g}"))
        with suppress(Exception):
            _find_assignments()
        cuda = sys.modules.get("torch.cuda")
        if cuda and cuda.is_initialized():
            _tell(gpus=int(os.environ.get("LOCAL_WORLD_SIZE", "1")))
    if _has_written:
        _has_written = False
        _tell(steps=_steps)


def _adapt_optimizers(module: Any) -> None:
    hide = getattr(sys.modules["torch"], "_disable_dynamo", lambda function: function)
    module.register_optimizer_step_pre_hook(hide(lambda optimizer, *_: _step(lambda: optimizer.defaults["lr"])))


def _log(channel: str, values: Mapping[str, Any]) -> None:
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


after_import("torch.optim.optimizer", _adapt_optimizers)
_before(
    "keras.src.callbacks.callback_list",
    "CallbackList.on_train_batch_begin",
    lambda callbacks, *_, **__: _step(lambda: callbacks.model.optimizer.get_config()["learning_rate"]),
)
_before("torch.serialization", "save", lambda obj, f, *_, **__: _write(f, True))
_before("safetensors", "serialize_file", lambda tensor_dict, filename, *_, **__: _write(filename, True))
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
            "tensorboard", {f"{main_tag}/{tag}": value for tag, value in tag_scalar_dict.items()}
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
_before("bonfire", "save", lambda *_, **__: _tell(own_save=_steps))
_before("hydra.core.utils", "run_job", lambda *_, config, **__: _settings("assignment", config))
bonfire_wandb.on_log(lambda values, _: _log("wandb", values))
bonfire_wandb.on_read(lambda settings: _settings("wandb", settings))
around("argparse", "ArgumentParser.parse_known_args", _parse)
around("os", "_Environ.__getitem__", _read_variable)
# PyTorch reads some of its variables only when it loads a checkpoint, or outside Python.
after_import("torch", lambda _: _tell_variables("TORCH_"))
sys.addaudithook(_on_audit)
