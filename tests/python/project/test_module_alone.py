"""`pip install ./python/module` installs the module without the command."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from support.paths import BONFIRE, MODULE, ROOT

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
TUNE = """import bonfire
bonfire.tune(lambda x: x * x, {"x": [3, 2]}, goal="minimize", sampler="grid", quiet=True)
print(bonfire.load().best["value"])
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("packages")
    install = [sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--target", folder]
    subprocess.run([*install, MODULE / "module"], env={"PATH": ""}, check=True)
    return folder


def tune(packages, folder, path):
    variables = {"PYTHONPATH": str(packages), "PATH": path}
    return subprocess.run([sys.executable, "-c", TUNE], cwd=folder, env=variables, capture_output=True, text=True)


def test_the_package_has_all_files_and_the_version_of_the_command(packages):
    def files(top):
        return {path.relative_to(top): path.read_text() for path in top.glob("bonfire/**/*.py")}

    assert files(packages) == files(MODULE)
    assert {path.name for path in packages.iterdir()} == {"bonfire", f"bonfire_train-{VERSION}+module.dist-info"}


def test_the_module_uses_the_command_on_the_path(packages, tmp_path):
    done = tune(packages, tmp_path, f"{Path(BONFIRE).parent}:{os.defpath}")
    assert (done.stdout, done.stderr) == ("4.0\n", "")
    assert "add its folder to PATH" in tune(packages, tmp_path, str(tmp_path)).stderr


def test_a_command_of_another_version_is_named_once(packages, tmp_path):
    other = tmp_path / "bonfire"
    other.write_text(f'#!/bin/sh\n[ "$1" = --version ] || exec "{BONFIRE}" "$@"\necho "bonfire 99.1.0 (0123abcd)"')
    other.chmod(0o755)
    done = tune(packages, tmp_path, f"{tmp_path}:{os.defpath}")
    assert done.stdout == "4.0\n", done.stderr
    assert done.stderr.count(f"module has version {VERSION}, but the command {other} has version 99.1.0") == 1
