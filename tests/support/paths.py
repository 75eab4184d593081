"""Where the repository and the binaries are."""

import os
from pathlib import Path

ROOT = Path(__file__).parents[2]
# The folder from which the module `bonfire` is imported.
MODULE = ROOT / "python"
BONFIRE = os.environ.get("BONFIRE_BIN") or str(
    Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "debug/bonfire").absolute()
)
# For tests with the marker `released`. The folder `python` beside this binary has the module of the same version.
RELEASED = os.environ.get("BONFIRE_RELEASED", "")
