"""Adds the packages and commands of the worker's Python to a new virtual environment.

The argument is the folder of that environment.
"""

import os
import shlex
import site
import sys
import sysconfig
from pathlib import Path


def add_packages(environment: str) -> None:
    """`--system-site-packages` leaves out those of a virtual environment in which the worker runs."""
    if sys.prefix != sys.base_prefix:
        folder = sysconfig.get_path("purelib", vars={"base": environment})
        paths = site.getsitepackages()
        lines = (f"import site; site.addsitedir({path!r})\n" for path in paths)
        Path(folder, "worker.pth").write_text("".join(lines))


def names_its_python(command: Path) -> bool:
    try:
        with command.open("rb") as file:
            first, _, second = file.read(1000).partition(b"\n")
    except OSError:
        return False
    # Installers start Python through a shell if its path is long.
    is_python = b"python" in first or second.startswith(b"'''exec'")
    return first.startswith(b"#!") and is_python and b"/env " not in first


def add_commands(environment: str) -> None:
    """Commands such as torchrun would start the worker's Python, without what `setup` installs."""
    python = shlex.quote(os.path.join(environment, "bin", "python"))
    folders = [Path(sysconfig.get_path("scripts"))]
    if site.ENABLE_USER_SITE:
        folders.insert(0, Path(site.getuserbase(), "bin"))
    for command in (command for folder in folders for command in folder.glob("*")):
        wrapper = Path(environment, "bin", command.name)
        if not os.path.lexists(wrapper) and names_its_python(command):
            script = shlex.quote(str(command))
            wrapper.write_text(f'#!/bin/sh\nexec {python} {script} "$@"\n')
            wrapper.chmod(0o755)


add_packages(sys.argv[1])
add_commands(sys.argv[1])
