"""What not every machine has. A test that lacks it is skipped, and scripts/test.sh lists it with the reason."""

import functools
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.paths import ROOT

NAMESPACE = ["unshare", "--map-root-user", "--mount", "sh", "-c"]


def program(name: str, *other_names: str) -> str:
    """The path of a program. tests/conftest.py has added to PATH what scripts/test.sh installs."""
    found = next(filter(None, map(shutil.which, [name, *other_names])), None)
    return found or pytest.skip(f"{name} is not installed")


def torch_python() -> Path:
    """A Python with PyTorch, transformers and Lightning."""
    python = Path(os.environ.get("BONFIRE_TORCH", ""), "bin/python")
    if not os.environ.get("BONFIRE_TORCH") or not python.exists():
        pytest.skip("PyTorch is not installed: BONFIRE_TORCH must name the folder that scripts/pytorch.sh prints")
    return python


def rust_programs() -> Path:
    """The folder with the binaries of examples/burn and rust/variants."""
    folder = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "rust/debug").absolute()
    if not (folder / "variants").exists():
        pytest.skip("the burn example is not built: run scripts/rust-crates.sh build")
    return folder


def mounts() -> None:
    """The right to mount file systems in a NAMESPACE."""
    program("unshare")
    if not may_mount():
        pytest.skip("this system does not allow mounts in a user namespace (unshare --map-root-user --mount)")


def apptainer() -> None:
    """Apptainer, and what it needs to mount an image."""
    program("apptainer")
    mounts()
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        pytest.skip("Apptainer needs /dev/fuse, which this user may not open")


@functools.cache
def may_mount() -> bool:
    return subprocess.run([*NAMESPACE, "mount -t tmpfs tmpfs /mnt"], capture_output=True).returncode == 0
