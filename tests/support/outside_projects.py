"""The Rust examples as projects of their own, which depend on the last commit of this repository by its git URL."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from support.paths import ROOT

# The projects have the profile and the versions of rust/, so that burn is compiled only once.
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "rust")
PROFILES = "[profile.dev]" + (ROOT / "rust/Cargo.toml").read_text().split("[profile.dev]")[1]
BUILD = f"CARGO_BUILD_BUILD_DIR='{TARGET}' cargo build --target-dir target"


def outside(example, folder):
    shutil.copytree(ROOT / "examples" / example, folder, ignore=shutil.ignore_patterns("target"), dirs_exist_ok=True)
    manifest = re.sub(r"(?m)^workspace = .*", "", (folder / "Cargo.toml").read_text())
    (folder / "Cargo.toml").write_text(re.sub(r'path = ".*?"', f'git = "file://{ROOT}"', manifest) + PROFILES)
    shutil.copy(ROOT / "rust/Cargo.lock", folder)
    return folder


def build(folder, flags=""):
    subprocess.run(f"{BUILD} {flags}", shell=True, cwd=folder, check=True)
