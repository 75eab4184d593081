"""Runs the binary with Vulkan."""

import os
import subprocess

from support.paths import BONFIRE

# Without a GPU, workers then offer the software driver.
VARIABLES = os.environ | {"CUBECL_WGPU_DEFAULT_DEVICE": "Cpu"}


def bonfire(folder, *arguments):
    done = subprocess.run([BONFIRE, *arguments], cwd=folder, env=VARIABLES, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def weights(folder):
    """The values in the last checkpoint of the last trial."""
    bonfire(folder, "checkpoint", "export", "last", "weights.safetensors")
    file = folder / "weights.safetensors"
    content = file.read_bytes()
    file.unlink()
    return content[8 + int.from_bytes(content[:8], "little") :]
