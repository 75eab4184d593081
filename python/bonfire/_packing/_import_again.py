"""Imports the user's modules in another process, with a copy of the files, to learn what an import gives.

An import may do anything. So that process cannot destroy the user's files, and does not take for ever or outlive the call.
"""

from __future__ import annotations

import importlib
import json
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

from .._client._command import at_our_end
from .._client._progress import Progress
from .._runner import _payload
from .._runner._mirror import at
from .._runner._payload import Place
from ._layout import Layout

_START = "import json, sys; sys.path[:] = json.loads(sys.argv[1]); import bonfire._packing._import_again as i; i.answer()"
_SILENT_SECONDS = 20
_SECONDS_MAX = 600
_ADVICE = "move that into a function"


def ask(
    modules: list[str], layout: Layout, arguments: list[str]
) -> tuple[list[str], dict[Place, str], list[str]]:
    """Returns the modules that could be imported, the mark of each place in them, and warnings."""
    tops = ", ".join(sorted({name.split(".")[0] for name in modules}))
    with tempfile.TemporaryDirectory(prefix="bonfire-") as temporary:
        folder = Path(temporary).resolve()
        root = folder / "root"
        layout.copy(root)
        (folder / "question").write_text(json.dumps([modules, arguments]), "utf-8")
        path = [str(at(root, place)) for place in layout.import_path()]
        path += [*map(os.path.abspath, sys.path), str(Path(__file__).parents[2])]
        command = [sys.executable, "-B", "-c", _START, json.dumps(path), str(folder)]
        ending = _run(command, at(root, layout.folder), tops)
        if not (folder / "answer").exists():
            raise ImportError(
                f"a new import of {tops} {ending}, and each trial would import it again; move its work into a function"
            )
        failed, marks, spared = pickle.loads((folder / "answer").read_bytes())
    problems = [
        f"an import of {name} overwrites or deletes {file}, and trials import it again; {_ADVICE}"
        for name, file in spared.items()
    ]
    problems += [
        f"the module {name} cannot be imported with the files that trials get ({error}); name what it reads in files="
        for name, error in failed.items()
    ]
    return [name for name in modules if name not in failed], marks, problems


def _run(command: list[str], folder: Path, names: str) -> str:
    """Returns how it has ended."""
    process = subprocess.Popen(
        command,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        preexec_fn=at_our_end(signal.SIGKILL),  # noqa: PLW1509, it only makes a system call
    )
    try:
        with suppress(subprocess.TimeoutExpired):
            process.wait(_SILENT_SECONDS)
        if process.returncode is None:
            Progress(quiet=False).note(
                f"note: tune is still importing {names} again, to find what you have changed; trials import them too. "
                f"If an import downloads or waits, {_ADVICE}, or pass in_process=True"
            )
        return f"ends with code {process.wait(_SECONDS_MAX - _SILENT_SECONDS)}"
    except subprocess.TimeoutExpired:
        return f"takes longer than {_SECONDS_MAX} s"
    finally:
        # Also what the import has started, such as a server.
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def answer() -> None:
    """The other process."""
    from ._state import marks_of

    folder = Path(sys.argv[2])
    root = folder / "root"
    modules, arguments = json.loads((folder / "question").read_text("utf-8"))
    _payload.become_main(arguments, root)
    guard, failed = _Guard(root), {}
    sys.addaudithook(guard.check)
    for name in modules:
        guard.module = name
        try:
            importlib.import_module(name)
        except BaseException as error:  # noqa: BLE001, argparse exits
            text = f"{type(error).__name__}: {error}"
            failed[name] = text.replace(str(root), "")
    marks = marks_of([name for name in modules if name not in failed], str(root))
    (folder / "new").write_bytes(pickle.dumps((failed, marks, guard.spared)))
    (folder / "new").rename(folder / "answer")
    os._exit(0)  # without waiting for threads of the modules


class _Guard:
    """Refuses to let Python code empty, replace or delete what existed outside the copy."""

    def __init__(self, root: Path) -> None:
        # By the clock of files, which lags a little.
        self.root, self.began = root, root.with_name("question").stat().st_mtime
        self.module = ""
        self.spared: dict[str, str] = {}
        """By the module that was being imported."""

    def check(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
            self._unshare(arguments[0])
            targets = arguments[:1] if arguments[2] & os.O_TRUNC else ()
        elif event in ("os.remove", "os.truncate", "shutil.rmtree"):
            targets = arguments[:1]
        else:
            targets = arguments[:2] if event == "os.rename" else ()
        for target in targets:
            if not isinstance(target, int) and self._is_users(_absolute(target)):
                self.spared[self.module] = str(_absolute(target))
                raise PermissionError(f"tune does not let it change {target}")

    def _unshare(self, target: Any) -> None:
        """In the copy, large files are links to the user's."""
        path = None if isinstance(target, int) else _absolute(target)
        if path and path.is_relative_to(self.root) and os.path.islink(path):
            original = os.path.realpath(path)
            if os.path.isfile(original) and not original.startswith(f"{self.root}/"):
                path.unlink()
                shutil.copyfile(original, path)

    def _is_users(self, path: Path) -> bool:
        # Libraries keep their caches and locks in hidden folders.
        is_cache = any(p.startswith(".") or p == "__pycache__" for p in path.parts[:-1])
        if is_cache or path.is_relative_to(self.root):
            return False
        with suppress(OSError):
            is_kept = path.is_dir() or (path.is_file() and path.stat().st_size > 0)
            return is_kept and path.stat().st_mtime <= self.began
        return False


def _absolute(path: Any) -> Path:
    return Path(os.path.abspath(os.fsdecode(path)))
