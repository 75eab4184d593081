"""`bonfire compare` as a data frame."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ._connection import AnyPath, Connection
from ._frames import import_pandas
from ._results import Sweep


def compare(
    *names: str | Sweep,
    metrics: Iterable[str] = (),
    coordinator: str | None = None,
    token_file: AnyPath | None = None,
    data: AnyPath | None = None,
) -> Any:
    """A pandas DataFrame with a row for each sweep and metric, as in the CSV file of `bonfire compare`.

    Its `attrs["notes"]` say which rows were used, and which sweeps cannot be told apart.

    Args:
        names: Experiments or sweeps. The first one is the baseline.
        metrics: By default the objective. A name such as `accuracy` means the test rows if all sweeps have them.
        coordinator: The address of their fleet.
        token_file: The file with your token for that fleet.
        data: Their results folder, if they are on no fleet; by default `./bonfire-data`.
    """
    pandas = import_pandas()
    if names and isinstance(names[0], Sweep) and not (coordinator or data):
        connection = names[0]._connection
    else:
        connection = Connection(coordinator, token_file, data)
    listed = [metrics] if isinstance(metrics, str) else metrics
    sweeps = [one.name if isinstance(one, Sweep) else one for one in names]
    flags = [f"--metric={metric}" for metric in listed]
    document = connection.read("compare", *flags, "--", *sweeps)

    def record(row: dict[str, Any], metric: str) -> dict[str, Any]:
        result = row["results"].get(metric, {})
        difference = result.get("difference") or {}
        low, high = difference.get("interval") or (None, None)
        return {
            **{key: row[key] for key in ("sweep", "trials", "seconds")},
            "metric": metric,
            **{key: result.get(key) for key in ("mean", "deviation", "seeds")},
            "difference": difference.get("value"),
            "low": low,
            "high": high,
            "paired": difference.get("paired"),
            **{f"settings.{path}": value for path, value in row["settings"].items()},
        }

    records = [
        record(row, one) for row in document["rows"] for one in document["metrics"]
    ]
    frame = pandas.DataFrame(records)
    frame.attrs["notes"] = document["notes"]
    return frame
