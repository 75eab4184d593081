"""Builds the stand-ins for NVIDIA's libraries, which stand_in/cuda/README.md describes."""

import fcntl
import os
import subprocess
import sysconfig
from functools import cache
from pathlib import Path

from support.paths import ROOT

# NVIDIA's wheels in this Python environment.
WHEELS = Path(sysconfig.get_path("purelib")) / "nvidia"
SOURCES = ROOT / "tests/support/stand_in/cuda"


@cache
def build_stand_ins() -> Path:
    """Returns a folder with libcuda.so, libnvidia-ml.so.1, and `toolkit` for CUDA_PATH."""
    folder = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "stand-in").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    # Parallel processes of pytest share the folder.
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run(["make", "--silent", f"OUT={folder}", f"WHEELS={WHEELS.resolve()}"], cwd=SOURCES, check=True)
    return folder
