"""DataFrames reach commands as Parquet files, which keep the types of their columns."""

from __future__ import annotations

import importlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any


def import_pandas() -> Any:
    try:
        return importlib.import_module("pandas")
    except ImportError:
        raise ImportError("a DataFrame needs pandas; .trials does not") from None


def is_frame(value: object) -> bool:
    return hasattr(value, "to_parquet") and hasattr(value, "columns")


def write(frame: Any, file: Path, what: str) -> str:
    """Writes the columns, and not the index. what: its name in errors."""
    try:
        frame.rename(columns=str).to_parquet(file, index=False)
    except ImportError:
        raise ImportError(f"{what}: a DataFrame needs pyarrow") from None
    except (TypeError, ValueError, NotImplementedError) as error:
        raise ValueError(
            f"{what}: {'; '.join(map(str, error.args))}; "
            "each column needs its own name and one type, as after astype(str)"
        ) from None
    return str(file)


def read_predictions(file: str) -> Any:
    """The command writes classes as text, which would never equal labels that are integers or booleans."""
    frame = import_pandas().read_parquet(file)
    columns = (name for name in frame if name.startswith("probability."))
    classes = [name.removeprefix("probability.") for name in columns]
    if classes and all(re.fullmatch(r"0|-?[1-9][0-9]{0,17}", one) for one in classes):
        frame["prediction"] = frame["prediction"].astype("int64")
    elif sorted(classes) == ["false", "true"]:
        frame["prediction"] = frame["prediction"] == "true"
    return frame


def with_files(spec: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The spec with files in this folder instead of its DataFrames."""
    found = dict(spec)
    if isinstance(found.get("data"), Mapping):
        found["data"] = dict(found["data"])
    # A dataset is named after its file, so the name is the same in each call.
    name = re.sub(r"[^A-Za-z0-9_-]", "", str(found.get("name", "")))[:40] or "sweep"
    suffixes = {"dataset": "frame", "valid": "valid-frame", "test": "test-frame"}
    for key, suffix in suffixes.items():
        for place, path in ((found, f"data.{key}"), (found.get("data"), key)):
            if isinstance(place, dict) and is_frame(place.get(path)):
                file = folder / f"{name}-{suffix}.parquet"
                place[path] = write(place[path], file, f"data.{key}")
    return found
