"""Puts a function and what it needs into a folder, which becomes the files of a sweep."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .._client._inputs import Inputs
from .._client._space import Choices
from .._runner import _payload
from . import _pickling, _secrets, _stored
from ._fingerprint import Fingerprint
from ._layout import Layout
from ._needs import ADVICE, PYTHON, CannotSend, Needs

__all__ = ["FOLDER", "PYTHON", "SCRIPT", "CannotSend", "Packed", "identify", "pack"]

# The worker knows these two names.
FOLDER = ".bonfire-function"
SCRIPT = f"{FOLDER}/{_payload.MAIN}.py"
# Workers need neither cloudpickle nor the same version of this module.
_PACKAGE = "bonfire_function"
_START = f"from {_PACKAGE}._preload import start\n\nstart(globals())\n"
# The command uploads at most 512 MiB. On one machine, each slot unpacks what is uploaded, so it pays earlier not to.
_UPLOADED_BYTES_MAX = 511 << 20
_LOCAL_BYTES_MIN = 16 << 20
_LOGGERS = {"log_metric", "log_metrics", "add_scalar", "Callback"}


@dataclass
class Packed:
    digest: str
    """Of all that is sent."""
    parts: dict[str, str]
    """Digests by names for messages, such as "the variable x"."""
    files: list[str]
    """For the spec."""
    settings: dict[str, Any]
    """Further ones for the spec, by their paths."""
    inputs: Inputs
    may_resume: bool
    """Whether it may load a checkpoint."""
    variables: str = ""
    """The name of the folder with its large variables, if it has one; see `_stored.py`."""


def pack(
    folder: Path,
    function: Callable[..., object],
    choices: Choices,
    metrics: list[str],
    files: Iterable[str | os.PathLike[str]],
    content: Mapping[str, Any],
    warn: Callable[[str], None],
    *,
    nested: Mapping[str, list[str]] | None = None,
    local: tuple[Path, ExitStack] | None = None,
    journals: Path | None = None,
) -> Packed:
    """content: the spec so far. nested: for parameters inside an argument, the keys that lead to them.

    local: unless trials run on a fleet or a pool, the data directory, and what is closed after the sweep.
    journals: see `_inputs.journals`.
    """
    if _payload.is_trial():
        raise RuntimeError(
            'a trial has called bonfire.tune; put the call below if __name__ == "__main__":'
        )
    needs = Needs(function, choices, Layout(files))
    needs.check()
    variables = _secrets.settings(needs.missing_variables(content), content)
    needs.layout.add_empty_folders(needs.texts)
    own = folder / FOLDER
    _link_code(own)
    listed, plan = needs.layout.link(folder, FOLDER)
    # A coordinator that is already running may have workers on other machines.
    is_local = local is not None and not (local[0] / "address").exists()
    is_same_python = is_local and not {"setup", "image", "env"} & content.keys()
    counting, settings = _count_returned(needs, metrics, content)
    content = {**content, **variables}
    settings |= variables | _secrets.settings(needs.secrets, content)
    plan |= needs.plan(is_same_python)
    plan |= {"metrics": metrics, "nested": nested or {}, **counting}
    # A container has its own files, also under the same paths.
    plan["journals"] = (
        platform.node(),
        "" if "image" in content else str(journals or ""),
    )
    identity = _identity(needs, metrics, nested, content.get("env", ()))
    may_resume = bool(needs.names & {"resume", "Callback", "ckpt_path"})
    packed = Packed(
        *identity, listed, settings, needs.inputs(content.get("env", ())), may_resume
    )
    arrays = needs.dump(own / _payload.PICKLE, is_local and "image" not in content)
    size = _pickling.size_of(arrays, own)
    room = _UPLOADED_BYTES_MAX - sum(p.stat().st_size for p in needs.layout.sent())
    fits = size <= max(room, _LOCAL_BYTES_MIN)
    # Also if they are uploaded: the call may continue a sweep that began without a running coordinator.
    if local and size > _LOCAL_BYTES_MIN and "image" not in content:
        data, resources = local
        packed.variables = packed.digest[:32]
        storing = _stored.store(data, packed.variables, arrays, own)
        stored = resources.enter_context(storing)
    if packed.variables and (is_local or not fits):
        plan["stored"] = str(stored)
        (own / _payload.PICKLE).unlink()
    elif fits:
        _pickling.write_arrays(arrays, own)
    else:
        raise CannotSend(_too_large(size, needs.fingerprint))
    # With a line for each line of the function, `trial diff` shows what has changed.
    (own / "plan.json").write_text(json.dumps(plan, indent=1), "utf-8")
    for problem in needs.problems(content, counting):
        warn(f"warning: {problem}")
    return packed


def identify(
    function: Callable[..., object],
    choices: Choices,
    metrics: list[str],
    files: Iterable[str | os.PathLike[str]],
) -> tuple[str, dict[str, str], Inputs]:
    """`digest`, `parts` and `inputs` of `Packed`, for a function that is not sent, and so may use anything."""
    needs = Needs(function, choices, Layout(files), is_lenient=True)
    reads_environment = needs.names & {"environ", "getenv"}
    identity = _identity(needs, metrics, None, os.environ if reads_environment else ())
    return (*identity, needs.inputs(()))


def _identity(
    needs: Needs,
    metrics: list[str],
    nested: Mapping[str, list[str]] | None,
    passed: Iterable[str],
) -> tuple[str, dict[str, str]]:
    parts = needs.parts(passed) | {"the goal": repr(metrics).encode()}
    parts |= {"the nesting of the space": repr(nested).encode()} if nested else {}
    named = {
        name: hashlib.sha256(part).hexdigest()[:16] for name, part in parts.items()
    }
    whole = needs.digest + json.dumps(named, sort_keys=True).encode()
    return hashlib.sha256(whole).hexdigest(), named


def _too_large(size: int, fingerprint: Fingerprint) -> str:
    largest = [(p, n) for p, n in fingerprint.sizes.most_common(3) if n * 20 > size]
    named = ", ".join(f"{part} has {count >> 20} MiB" for part, count in largest)
    return (
        f"the function and its variables have {size >> 20} MiB, but a fleet, a pool or a container gets "
        f"at most 512 MiB with its files: {named or 'no single one is large'}. "
        f'Load the data inside the function, for example with spec={{"data.files": ...}}, {ADVICE}'
    )


def _link_code(own: Path) -> None:
    cloudpickle = Path(sys.modules["cloudpickle"].__path__[0])
    ours = Path(_payload.__file__).parent.glob("_[a-z]*.py")
    for name, paths in ((_PACKAGE, ours), ("cloudpickle", cloudpickle.glob("*.py"))):
        (own / name).mkdir(parents=True)
        for path in paths:
            (own / name / path.name).symlink_to(path.absolute())
    (own / _PACKAGE / "__init__.py").touch()
    (own.parent / SCRIPT).write_text(_START, "utf-8")


def _count_returned(
    needs: Needs, metrics: list[str], content: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Makes the returned value count, if the function may also log the objective. See `_values.Returned`.

    Returns what to add to the plan and to the spec.
    """
    search = content.get("search", {})
    objectives = search.get("objectives") or [search.get("objective", {})]
    goals = {name: one.get("goal") for name, one in zip(metrics, objectives)}
    has_module = "bonfire" in needs.names or "bonfire" in needs.fingerprint.modules
    logs = needs.names & _LOGGERS or (
        "log" in needs.names and (has_module or "bonfire" in needs.modules.text)
    )
    scheduler = search.get("scheduler", {}).get("kind", "none")
    if "value" in objectives[0] or scheduler == "wilcoxon":
        logged = "chosen"
    elif not (logs and needs.returns_number()):
        logged = "unexpected"
    elif (
        len(objectives) == 1
        and "stop_at" not in objectives[0]
        and "metrics." not in str(search.get("require"))
    ):
        logged = "precede"
    else:
        logged = "renamed" if scheduler == "none" else "compete"
    settings = {"search.objective.value": "last"} if logged == "precede" else {}
    unit = search.get("scheduler", {}).get("unit", "epoch")
    # Values that MLflow, a callback or a pattern reports may not pass the runner.
    has_other_source = needs.names & _LOGGERS or "metrics" in content
    is_judged = scheduler not in ("none", "wilcoxon") and not has_other_source
    return {
        "logged": logged,
        "goals": goals,
        "unit": unit if is_judged else None,
    }, settings
