"""Adapts a library when the program imports it. Each Python process of a trial loads this, so it imports little."""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_adapters: dict[str, list[Callable[[Any], None]]] = {}


def after_import(name: str, adapter: Callable[[Any], None]) -> None:
    """Calls `adapter` with the module: now, or as soon as the module has run."""
    _adapters.setdefault(name, []).append(adapter)
    # The preloader of a function has imported its libraries before.
    if name in sys.modules:
        _adapt(name, sys.modules[name])


def around(module: str, name: str, wrapper: Callable[..., Any]) -> None:
    """Lets `wrapper` get a function of a module, and the arguments of each call."""

    def adapt(owner: Any) -> None:
        from functools import wraps

        *classes, last = name.split(".")
        for part in classes:
            owner = getattr(owner, part)
        function = getattr(owner, last)
        setattr(owner, last, wraps(function)(lambda *arguments, **options: wrapper(function, *arguments, **options)))

    after_import(module, adapt)


def before_optimizer_step(hook: Callable[..., None]) -> None:
    """Calls `hook` with each optimiser of PyTorch that is about to make a step."""

    def adapt(module: Any) -> None:
        # torch.compile must not trace the hook.
        hide = getattr(sys.modules["torch"], "_disable_dynamo", lambda function: function)
        module.register_optimizer_step_pre_hook(hide(hook))

    after_import("torch.optim.optimizer", adapt)


def _adapt(name: str, module: object) -> None:
    for adapter in _adapters.pop(name, []):
        try:
            adapter(module)
        except AttributeError:
            # Other versions of the library may lack what is adapted. The program must run all the same.
            continue


class _Finder:
    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _adapters else None
        if spec is None or spec.loader is None:
            return None
        loader: Any = spec.loader
        run = loader.exec_module

        def exec_module(module: Any) -> None:
            run(module)
            # The loader of a zip file serves further modules.
            _adapt(module.__name__, module)

        loader.exec_module = exec_module
        return spec


sys.meta_path.insert(0, _Finder())
