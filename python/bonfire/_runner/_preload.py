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

from . import _mirror, _opened, _payload, _trial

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
_NAME = Path("/proc/self/comm")
# The worker does not count processes of this name as those of a trial.
_SPARE_NAME = b"bonfire-spare"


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
        bonfire._warn(topic, text)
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
    _opened.watch_trial(plan)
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


def _rename(name: bytes) -> None:
    with suppress(OSError):
        _NAME.write_bytes(name)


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


class _Spare:
    """The process of the next trial. It is forked while the present one runs, since that takes as long as a short trial.

    Until it starts, it has a process in the middle as its parent. When that ends, it becomes a child of the executor.
    """

    def __init__(self) -> None:
        requests, answers, release = os.pipe(), os.pipe(), os.pipe()
        self._middle = _fork()
        self.is_this_process = self._middle == 0
        ours, theirs = (
            (requests[1], answers[0], release[1]),
            (requests[0], answers[1], release[0]),
        )
        if self.is_this_process:
            ours, theirs = theirs, ours
        for number in theirs:
            os.close(number)
        self._requests, self._answers, self._release = ours
        if not self.is_this_process:
            return
        self._name = _NAME.read_bytes().rstrip(b"\n")
        _rename(_SPARE_NAME)
        if _fork() != 0:
            os.close(self._requests)
            os.close(self._answers)
            os.read(self._release, 1)
            os._exit(0)

    def wait(self) -> dict[str, Any]:
        """In the new process: the request for its trial."""
        os.close(self._release)
        # A rehearsal copies the pages that the start of a trial writes to.
        importlib.reload(bonfire)
        _trial._seed(None)
        with open(self._requests, "rb") as file:
            line = file.readline()
        if not line:
            os._exit(0)
        request: dict[str, Any] = json.loads(line)
        output = os.open(request["output"], os.O_WRONLY)
        os.sched_setaffinity(0, request["cores"])
        os.setpgid(0, 0)
        _rename(self._name)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.write(self._answers, b"%d\n" % os.getpid())
        os.close(output)
        os.close(self._answers)
        return request

    def start(self, request: dict[str, Any]) -> bytes:
        """The line with the id of the process; empty if that has ended."""
        with suppress(BrokenPipeError), open(self._requests, "wb") as file:
            file.write(json.dumps(request).encode() + b"\n")
        return self._let_go()

    def discard(self) -> None:
        os.close(self._requests)
        self._let_go()

    def _let_go(self) -> bytes:
        answer = os.read(self._answers, 32)
        os.close(self._answers)
        os.close(self._release)
        os.waitpid(self._middle, 0)
        return answer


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
        request: dict[str, Any] | None = None
        while True:
            # Otherwise the collector would make each fork copy the pages of all objects.
            gc.freeze()
            spare = _Spare()
            if spare.is_this_process:
                os.close(self.socket)
                os.close(self.null)
                self._enter(spare.wait())
                return payload
            is_second_try = request is not None
            if request is None:
                select.select([self.socket], [], [])
                if learned := self._read_learned():
                    spare.discard()
                    self._import(learned)
                    continue
                request = self._read_request()
            request["cores"] = request["cores"] or [*os.sched_getaffinity(os.getppid())]
            os.sched_setaffinity(0, request["cores"])
            # The log of a trial ends when nobody has it open.
            os.dup2(self.null, 1)
            os.dup2(self.null, 2)
            if answer := spare.start(request):
                os.write(self.socket, answer)
                request = None
            # One spare may have been killed while it waited, but not two in a row.
            elif is_second_try:
                sys.exit("cannot fork")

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
        _opened.watch_loading(self.plan, HERE.parent)
        try:
            payload = _payload.load(self.plan, HERE, self.root)
            with suppress(ModuleNotFoundError):  # the function may do without it
                for module, names in self.plan["first_imports"]:
                    __import__(module, fromlist=names)
        except BaseException as error:  # noqa: BLE001, a real error comes again in the trial
            problem = f"raises {type(error).__name__} outside a trial"
        _opened.watch.is_on = False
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

    def _read_learned(self) -> list[str]:
        """Libraries import parts of themselves late, as PyTorch does for the first optimiser."""
        if self.level == NOTHING or not self.learned.exists():
            return []
        names = self.learned.read_text("utf-8").split()
        self.learned.unlink()
        tried = self.plan.setdefault("tried", set())
        new = [name for name in names if name not in tried]
        tried.update(new)
        return new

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
