"""A plugin of pytest: the tests start their scripts with the `python3` on PATH, which is too old for the tests."""

import subprocess
import sys


def pytest_collection() -> None:
    # By now, xdist has started its processes with the Python of the tests.
    ask = ["python3", "-c", "import sys; print(sys.executable); print(sys.base_prefix)"]
    sys.executable, sys.base_prefix = subprocess.check_output(ask, text=True).splitlines()
