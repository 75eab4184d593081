"""Decides which files are sent with a function, and where they lie. `_mirror.py` puts them back in a trial."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from .._runner._mirror import OUTSIDE, at

_NEVER_SENT = {".git", ".env", "__pycache__", ".ipynb_checkpoints"}
# A copy links to larger files.
_COPIED_BYTES_MAX = 64 << 20


class Layout:
    """All paths are absolute ones of this machine.

    files: as the user has named them.
    """

    def __init__(self, files: Iterable[str | os.PathLike[str]]) -> None:
        self.folder = Path.cwd()
        self.entries = [Path(os.path.abspath(entry)) for entry in files]
        for entry in self.entries:
            if not entry.exists():
                raise FileNotFoundError(f"files: there is no {entry}")
        self.folders = {*self.entries} - {e for e in self.entries if e.is_file()}
        self.files = {p for entry in self.entries for p in walk(entry, self.folders)}
        self.modules: dict[str, list[Path]] = {}
        self._places: list[Path] = []

    def add_modules(self, modules: Mapping[str, Path]) -> None:
        """A package comes with its data. A mere folder may have anything."""
        for name, path in modules.items():
            if name not in self.modules:
                is_whole = path.is_file() or (path / "__init__.py").exists()
                files = (
                    file for file in walk(path) if is_whole or file.suffix == ".py"
                )
                self.modules[name] = sorted(files)
                self._places.append(path)

    def add_empty_folders(self, texts: Iterable[str]) -> None:
        """A script often makes the folder for its results before it calls `tune`."""
        for folder in self.unsent_folders(texts):
            below: set[Path] = set()
            with suppress(OSError):
                if not any(walk(folder, below)):
                    self.folders |= below

    def unsent_folders(self, texts: Iterable[str]) -> list[Path]:
        """The folders of the project that these paths or formats lead into, and that trials lack."""
        starts = {re.split("[{%]", text)[0] for text in texts}
        names = filter(os.path.isdir, starts | set(map(os.path.dirname, starts)))
        own = (
            n for n in names if not os.path.isabs(n) or self.folder in Path(n).parents
        )
        folders = {self.folder, *self.folders, *(path.parent for path in self.sent())}
        present = folders.union(*(folder.parents for folder in folders))
        return sorted({Path(os.path.abspath(name)) for name in own} - present)

    def sent(self) -> set[Path]:
        return self.files.union(*self.modules.values())

    def anchors(self) -> list[Path]:
        """The files and folders that stand for the user's project."""
        script = vars(sys.modules["__main__"]).get("__file__")
        own = [self.folder, *self.entries, *self.import_path()]
        own += [Path(os.path.abspath(script)).parent] if script else []
        return [path for path in own if path != path.parent]

    def import_path(self) -> list[Path]:
        """Where trials look for the user's modules, in the order of this process."""
        listed = [Path(os.path.abspath(entry)) for entry in sys.path]
        needed = [path.parent for path in self._places]
        # Modules in `files` may be imported by a name that is computed.
        others = {f.parent for f in self.files if f.suffix == ".py"}
        others |= {folder.parent for folder in others}
        found = [path for path in listed if path in needed or path in others]
        return list(dict.fromkeys([*found, *needed, self.folder]))

    def has_outside(self) -> bool:
        return any(not path.is_relative_to(self.folder) for path in self.sent())

    def digests(self) -> dict[str, bytes]:
        """By names for messages."""
        found = {
            f"the file {os.path.relpath(path)}": _digest([path], path)
            for path in sorted(self.files)
        }
        for (name, files), path in zip(self.modules.items(), self._places):
            found[f"the module {name}"] = _digest(files, path)
        return found

    def link(self, folder: Path, own: str) -> tuple[list[str], dict[str, Any]]:
        """Fills the folder of the spec. Returns `files` for the spec, and what `_mirror.py` needs.

        own: the subfolder that trials do not get in their working directory.
        """
        sent = self.sent()
        inside = {path for path in sent if path.is_relative_to(self.folder)}
        names = {path.relative_to(self.folder): path for path in inside}
        outside: dict[str, str] = {}
        whole = [p for p in self.entries + self._places if p != self.folder]
        listed = [os.path.relpath(p) for p in whole if p.is_relative_to(self.folder)]
        # What lies elsewhere is also in the working directory, under the last part of its path.
        for entry in self.entries:
            if not entry.is_relative_to(self.folder):
                name = entry.name
                while any(other.parts[0] == name for other in names) or name in outside:
                    name += "_"
                outside[name] = str(entry)
                below = (p for p in self.files - inside if p.is_relative_to(entry))
                names.update({name / p.relative_to(entry): p for p in below})
                listed += [] if self.folder.is_relative_to(entry) else [name]
        for path in sent - inside - self.files:
            names[at(Path(own, OUTSIDE), path)] = path
        for relative, path in names.items():
            (folder / relative).parent.mkdir(parents=True, exist_ok=True)
            (folder / relative).symlink_to(path)
        if any(self.folder.is_relative_to(entry) for entry in self.entries):
            _pass_on_ignored(self.folder, folder)
        plan = {
            "folder": str(self.folder),
            "outside": outside,
            "folders": sorted(
                str(p) for p in self.folders if not any(map(is_sent, p.iterdir()))
            ),
            "import_path": list(map(str, self.import_path())),
        }
        # `.gitignore` does not apply to what is listed again.
        again = [name for name in listed if (folder / name).exists()]
        return list(dict.fromkeys([".", own, *again])), plan

    def copy(self, root: Path) -> None:
        """Makes the folders and files that a trial would see below `root`."""
        sent = self.sent()
        for folder in {self.folder, *self.folders, *(path.parent for path in sent)}:
            at(root, folder).mkdir(parents=True, exist_ok=True)
        for path in sent:
            if path.stat().st_size > _COPIED_BYTES_MAX:
                at(root, path).symlink_to(path)
            else:
                shutil.copy2(path, at(root, path))


def walk(path: Path, folders: set[Path] | None = None) -> Iterator[Path]:
    """The files that are sent for a file or folder. Adds its subfolders to `folders`."""
    if path.is_file():
        yield path
    elif path.is_dir():
        if folders is not None:
            folders.add(path)
        for child in filter(is_sent, path.iterdir()):
            yield from walk(child, folders)


def is_sent(path: Path) -> bool:
    # A notebook changes whenever it is saved, which would start a new sweep.
    if path.name in _NEVER_SENT or path.suffix == ".ipynb":
        return False
    if not path.is_dir():
        return True
    is_results = (path / "format").is_file() and (path / "token").exists()
    is_environment = (path / "pyvenv.cfg").exists() or (path / "conda-meta").exists()
    is_loop = path.parent.resolve().is_relative_to(path.resolve())
    return not (is_results or is_environment or is_loop)


def _pass_on_ignored(project: Path, links: Path) -> None:
    """Lets git's rules for a project hold for its folder of links, which is in no repository."""
    command = (
        "git ls-files -z --cached --others --ignored --exclude-standard --directory"
    )
    with suppress(OSError):  # there is no git
        done = subprocess.run(
            command.split(), cwd=project, capture_output=True, check=False
        )
        names = (name for name in done.stdout.split(b"\0") if name.strip(b"./"))
        escaped = (re.sub(rb"[][*?{} \\]", rb"\\\g<0>", name) for name in names)
        top = b"/" + os.fsencode(links.name) + b"/"
        lines = (top + name + b"\n" for name in escaped)
        (links.parent / ".gitignore").write_bytes(b"".join(lines))


def _digest(files: list[Path], top: Path) -> bytes:
    digest = hashlib.sha256()
    for path in files:
        digest.update(os.fsencode(f"{path.relative_to(top)}\0{path.stat().st_size}\0"))
        with path.open("rb") as file:
            while chunk := file.read(1 << 20):
                digest.update(chunk)
    return digest.digest()
