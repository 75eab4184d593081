"""What bonfire stores of a file, as a pandas table."""

import json
import subprocess
from pathlib import Path

import pandas as pd

from support.paths import BONFIRE


def imported(source: Path, folder: Path, *flags: str) -> tuple[pd.DataFrame, dict[str, str], str]:
    """Imports a file into a new data directory: its rows, the kind of each column, and the notices."""
    command = [BONFIRE, "--data", str(folder), "dataset", "add", str(source), "--name", "t", "-o", "json", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    document = json.loads(done.stdout)
    # Rows are stored as Parquet files that are named by their content.
    blobs = sorted((folder / "blobs").iterdir())
    assert len(blobs) == document["files"] == 1
    rows = pd.read_parquet(blobs[0], engine="pyarrow")
    return rows, {column["name"]: column["kind"] for column in document["columns"]}, done.stderr
