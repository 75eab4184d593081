"""The command of a function's trials. `bonfire.tune` sends this file with the function.

With --preload, it loads the function once, and forks for each trial that the executor asks for
(see preloader.rs). Without, as in a container, it is the trial itself.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import json
import os
import select
import shutil
import signal
import sys
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

import bonfire

from . import _mirror, _payload, _trial, _values

# The function's folder.
HERE = Path(__file__).absolute().parents[1]
_SCRIPT = str(HERE / f"{_payload.MAIN}.py")
# In a trial, this variable has the root of its mirror.
_ROOT = "BONFIRE_MIRROR"
# How much is loaded before the fork. If that proves unsafe, the process starts again with less.
NOTHING, LIBRARIES, EVERYTHING = range(3)
_OF_TRIAL = ("BONFIRE_", "MLFLOW_RUN_ID")
_GPU_FILES = ("/dev/nvidia", "/dev/kfd", "/dev/dri", "/dev/dxg")
# These threads are prepared for a fork.
_SAFE_THREADS = ("jemalloc_bg_thd",)


def start(main: dict[str, Any]) -> None:
    """main: the variables of the script that was started."""
    plan = json.loads((HERE / "plan.json").read_text("utf-8"))
    version = "{}.{}".format(*sys.version_info)
    if version != plan["python"]:
        sys.exit(
            f"the function needs Python {plan['python']}, "
            f"but python3 on {os.uname().nodename} is {version}"
        )
    if _ROOT in os.environ:
        _start_again(plan, main, Path(os.environ[_ROOT]))
        return
    # Otherwise a set of texts would have another order in each slot.
    if "PYTHONHASHSEED" not in os.environ:
        variables = {**os.environ, "PYTHONHASHSEED": plan["hash_seed"]}
        os.execve(sys.executable, [sys.executable, _SCRIPT, *sys.argv[1:]], variables)
    differences = list(_payload.differences(plan))
    payload = None
    if "--preload" in sys.argv:
        preloader = _Preloader(plan)
        payload = preloader.serve()
        mirror = _enter_mirror(plan, preloader.work)
        preloader.follow(mirror)
    else:
        link = Path(os.environ["BONFIRE_METRICS"]).with_name("work")
        mirror = _enter_mirror(
            plan, link.readlink() if link.is_symlink() else Path.cwd()
        )
    if plan["outside"] and mirror.work.is_symlink():
        names = ", ".join(plan["outside"])
        text = f"in this container, files= from outside the current folder are only in it, as {names}"
        differences.append(("files-outside", text))
    for topic, text in differences:
        _values.warn(topic, text)
    _trial.run(plan, lambda: payload or _payload.load(plan, HERE, mirror.root), mirror)


def _enter_mirror(plan: dict[str, Any], work: Path) -> _mirror.Mirror:
    mirror = _mirror.Mirror(work, plan, HERE)
    os.chdir(mirror.work)
    os.environ[_ROOT] = str(mirror.root)
    # For `python -m`, with which libraries start `__main__` again.
    path = [os.environ.get("PYTHONPATH"), str(HERE)]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, path))
    return mirror


def _start_again(plan: dict[str, Any], main: dict[str, Any], root: Path) -> None:
    """In a process that a trial has started in place of the user's script."""
    if main["__name__"] == "__main__":
        # As Lightning does for each further device. The first process reports.
        vars(bonfire)["_is_first"] = lambda: False
        _trial.run(plan, lambda: _payload.load(plan, HERE, root), None)
    # multiprocessing only needs the functions and classes.
    _payload.load(plan, HERE, root)
    main.update(vars(sys.modules["__main__"]))


def _open_files() -> dict[str, str]:
    found = {}
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            found[number] = os.readlink(f"/proc/self/fd/{number}")
    return found


def _fork() -> int:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about threads, which `_fork_problem` checks
        return os.fork()


def _fork_problem() -> str | None:
    """What this process has done that its forks could not continue."""
    if any(path.startswith(_GPU_FILES) for path in _open_files().values()):
        return "uses a GPU"
    # Some libraries, such as OpenBLAS, end their threads before a fork.
    pid = _fork()
    if pid == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    names = []
    for thread in Path("/proc/self/task").iterdir():
        with suppress(OSError):
            names.append((thread / "comm").read_text().strip())
    if len([name for name in names if name not in _SAFE_THREADS]) > 1:
        return "starts threads"
    return None


class _Preloader:
    def __init__(self, plan: dict[str, Any]) -> None:
        self.plan = plan
        self.level = int(sys.argv[-1]) if sys.argv[-1] != "--preload" else EVERYTHING
        self.variables = dict(os.environ)
        self.files = HERE.with_name("files")
        # Modules are imported from a mirror here, and keep its path. For a trial, it becomes a link to that one's.
        self.root = HERE.with_name(_mirror.ROOT)
        self.folders: list[Path] = []
        self.work = Path()
        self.learned = HERE.with_name("imported")
        # Imported modules must not read the requests.
        self.socket = os.dup(0)
        self.null = os.open(os.devnull, os.O_RDWR)
        os.dup2(self.null, 0)

    def serve(self) -> Any:
        """Returns only in the process of a trial: the function, if it is loaded."""
        payload = self._preload()
        while True:
            # Otherwise the collector would make each fork copy the pages of all objects.
            gc.freeze()
            select.select([self.socket], [], [])
            self._import_learned()
            request = self._read_request()
            os.sched_setaffinity(
                0, request["cores"] or os.sched_getaffinity(os.getppid())
            )
            # The log of a trial ends when nobody has it open.
            os.dup2(self.null, 1)
            os.dup2(self.null, 2)
            if self._fork_trial(request):
                return payload

    def follow(self, mirror: _mirror.Mirror) -> None:
        """Makes the paths that the modules have kept lead into the trial's folders."""
        self.root.unlink(missing_ok=True)
        self.root.symlink_to(mirror.root)
        for folder in self.folders:
            folder.mkdir(parents=True, exist_ok=True)

    def _preload(self) -> Any:
        # A module that reads these while it is imported would keep those of one trial.
        for name in ("params", "seed", "resume", "data", "_plan", "_metrics"):
            delattr(bonfire, name)
        for name in list(os.environ):
            if name.startswith(_OF_TRIAL) and name != "BONFIRE_METRICS":
                del os.environ[name]
        self.inherited = dict(os.environ)
        # With this, torch.cuda.is_available() does not start CUDA.
        os.environ.setdefault("PYTORCH_NVML_BASED_CUDA_CHECK", "1")
        payload = self._load_function() if self.level == EVERYTHING else None
        if self.level > NOTHING:
            self._import(self.plan["libraries"])
        return payload

    def _load_function(self) -> Any:
        if self.plan["reads_trial_variables"]:
            self._restart("reads the variables of its trial")
        if self.plan["has_exit_handlers"]:
            self._restart("may register a function for its exit")
        # A copy, because later trials get `files`.
        work = _mirror.at(self.root, self.plan["folder"])
        shutil.copytree(self.files, work, symlinks=True)
        _mirror.complete(self.root, self.plan, HERE)
        os.chdir(work)
        opened, listed = _open_files(), self._list_files()
        payload, problem = None, None
        try:
            payload = _payload.load(self.plan, HERE, self.root)
            with suppress(ModuleNotFoundError):  # the function may do without it
                for module, names in self.plan["first_imports"]:
                    __import__(module, fromlist=names)
        except BaseException as error:  # noqa: BLE001, a real error comes again in the trial
            problem = f"raises {type(error).__name__} outside a trial"
        for number, path in _open_files().items():
            # Forks would share the position in a file, or the answers of a server.
            is_shared = path.startswith("socket:") or os.path.isfile(path)
            is_mapped = os.path.basename(path) == _payload.ARRAYS
            if number not in opened and is_shared and not is_mapped:
                problem = f"keeps {os.path.basename(path)} open"
        for written, _ in self._list_files() - listed:
            if written.is_dir():
                self.folders.append(written)
            else:
                problem = f"writes {written.name}"
        os.chdir(HERE.parent)
        shutil.rmtree(self.root)
        if problem:
            self._restart(problem)
        return payload

    def _list_files(self) -> set[tuple[Path, int]]:
        """Files with the time of their last change, and folders."""
        paths = (
            path for path in self.root.rglob("*") if "__pycache__" not in path.parts
        )
        return {(p, 0 if p.is_dir() else p.lstat().st_mtime_ns) for p in paths}

    def _import(self, modules: list[str]) -> None:
        for name in modules:
            with suppress(Exception):  # the trial gets the error if it needs the module
                importlib.import_module(name)
        if problem := _fork_problem():
            self._restart(problem)

    def _import_learned(self) -> None:
        """Libraries import parts of themselves late, as PyTorch does for the first optimiser."""
        if self.level > NOTHING and self.learned.exists():
            names = self.learned.read_text("utf-8").split()
            self.learned.unlink()
            tried = self.plan.setdefault("tried", set())
            if new := [name for name in names if name not in tried]:
                tried.update(new)
                self._import(new)

    def _restart(self, problem: str) -> NoReturn:
        what = "the function" if self.level == EVERYTHING else "its libraries"
        print(
            f"bonfire: each trial loads {what} again, because loading {problem}",
            file=sys.stderr,
            flush=True,
        )
        os.dup2(self.socket, 0)
        arguments = [sys.executable, _SCRIPT, "--preload", str(self.level - 1)]
        os.execve(sys.executable, arguments, self.variables)

    def _read_request(self) -> dict[str, Any]:
        line = b""
        while not line.endswith(b"\n"):
            more = os.read(self.socket, 1 << 16)
            if not more:
                # The executor is gone.
                shutil.rmtree(HERE.parent, ignore_errors=True)
                os.killpg(0, signal.SIGKILL)
            line += more
        return dict(json.loads(line))

    def _fork_trial(self, request: dict[str, Any]) -> bool:
        """True in the process of the trial."""
        output = os.open(request["output"], os.O_WRONLY)
        reader, writer = os.pipe()
        middle = _fork()
        if middle == 0:
            pid = _fork()
            if pid != 0:
                os.write(writer, b"%d\n" % pid)
                os._exit(0)
            os.setpgid(0, 0)
            os.dup2(output, 1)
            os.dup2(output, 2)
            for number in (output, reader, writer, self.socket, self.null):
                os.close(number)
            self._enter(request)
            return True
        os.close(output)
        os.close(writer)
        # From now on, the trial is a child of the executor.
        os.waitpid(middle, 0)
        answer = os.read(reader, 32)
        os.close(reader)
        if not answer:
            sys.exit("cannot fork")
        os.write(self.socket, answer)
        return False

    def _enter(self, request: dict[str, Any]) -> None:
        self.work = Path(request["folder"])
        # What the imports have changed stays.
        for name in (
            self.inherited.keys() - request["variables"].keys() - {"PYTHONHASHSEED"}
        ):
            os.environ.pop(name, None)
        for name, value in request["variables"].items():
            if self.inherited.get(name) != value:
                os.environ[name] = value
        atexit._clear()  # they would delete what later trials need
        importlib.reload(sys.modules["bonfire"])
        if self.level > NOTHING:
            self.plan["learned"] = str(self.learned)
