"""Lets the worker ask each Python process of a trial for its stacks.

On SIGURG, faulthandler writes them to a file, which the worker finds among the open files of the
process. Processes that do not handle this signal ignore it.
"""

import faulthandler
import os
import signal
import sys
from importlib.machinery import PathFinder

_files: "list[int]" = []


def _register() -> None:
    """Give this process a file of its own."""
    try:
        folder = os.path.dirname(os.environ["BONFIRE_METRICS"])
        path = os.path.join(folder, f"bonfire-stacks-{os.getpid()}")
        _files.append(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600))
        os.unlink(path)
        faulthandler.register(signal.SIGURG, file=_files[-1], all_threads=True)
    except (KeyError, OSError, RuntimeError):
        pass  # the program must run all the same


def _run_hidden_module() -> None:
    """Run the module of the same name that Python would have run without this one."""
    here = os.path.dirname(os.path.abspath(__file__))
    paths = [os.path.abspath(path) for path in sys.path]
    later = paths[paths.index(here) + 1 :] if here in paths else []
    spec = PathFinder.find_spec("sitecustomize", [p for p in later if p != here])
    if spec and spec.loader:
        from importlib.util import module_from_spec

        sys.modules["sitecustomize"] = module = module_from_spec(spec)
        spec.loader.exec_module(module)


_register()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_register)
if "BONFIRE_PROJECT" in os.environ and sys.hexversion >= 0x03070000:
    __import__("bonfire_editable").install(os.environ["BONFIRE_PROJECT"], is_edited=True)
if sys.hexversion >= 0x03070000:
    __import__("bonfire_packages")
if "BONFIRE_OBSERVE" in os.environ and sys.hexversion >= 0x03070000:
    __import__("bonfire_observe")
if "BONFIRE_THREADS" in os.environ and sys.hexversion >= 0x03070000:
    __import__("bonfire_threads")
if "BONFIRE_GPUS" in os.environ and sys.hexversion >= 0x03090000:
    __import__("bonfire_gpus")
if "BONFIRE_RESUME" in os.environ and sys.hexversion >= 0x03070000:
    __import__("bonfire_restored_paths")
if "BONFIRE_STOP" in os.environ and sys.hexversion >= 0x03070000:
    __import__("bonfire_torchrun")
if ("BONFIRE_SURVEY" in os.environ or "BONFIRE_REHEARSAL" in os.environ) and sys.hexversion >= 0x03080000:
    __import__("bonfire_survey")
# Its pauses must follow the notes of the survey, since the kill comes within a pause.
if "BONFIRE_REHEARSAL" in os.environ and sys.hexversion >= 0x03080000:
    __import__("bonfire_rehearsal")
if "BONFIRE_PARAMS" in os.environ and sys.hexversion >= 0x03080000:
    __import__("bonfire_wandb").follow_trial()
# Before Python 3.10, only a command shows its name here, and not a module.
_arguments = getattr(sys, "orig_argv", getattr(sys, "argv", [])[:1])
if "PET_NNODES" in os.environ and any("accelerate" in word for word in _arguments):
    __import__("bonfire_accelerate_launch")
_run_hidden_module()
