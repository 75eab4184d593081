"""From a table to its first step: the import beside DuckDB, and preparing beside Polars.

All times are those of whole processes. Preparing is what a first `bonfire run` takes longer than a second one.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy
import polars

SPEC = {
    "kind": "sweep",
    "version": 1,
    "name": "table",
    "task": "classification",
    "data": {"dataset": "table", "label": "y", "batch": 4096},
    "model": {"kind": "linear"},
    "train": {"epochs": 1, "evaluate": "never"},
}
COPY = "COPY (FROM '{}') TO 'copy.parquet' (COMPRESSION zstd, COMPRESSION_LEVEL 1)"


def write_tables(folder: Path, rows: int) -> list[Path]:
    draw = numpy.random.default_rng(1)
    labels = polars.DataFrame({"y": draw.integers(2, size=rows)})
    labels.with_columns(**{f"n{at}": draw.normal(size=rows) for at in range(50)}).write_parquet(
        folder / "numbers.parquet"
    )
    amounts = {f"amount{at}": draw.integers(100_000, size=rows) / 100 for at in range(12)}
    counts = {f"count{at}": draw.integers(500, size=rows) for at in range(6)}
    colours = {f"colour{at}": draw.choice(["red", "green", "blue", "grey", "pink", "teal"], rows) for at in range(3)}
    labels.with_columns(**amounts, **counts, **colours).write_csv(folder / "mixed.csv")
    return [folder / "numbers.parquet", folder / "mixed.csv"]


def prepare_with_polars() -> None:
    table = polars.read_parquet("copy.parquet")
    labels = table.drop_in_place("y")
    trains = numpy.random.default_rng(1).random(table.height) < 0.8
    training = table.filter(trains)
    scaled = [(polars.col(one.name) - one.mean()) / one.std() for one in training if one.dtype.is_numeric()]
    texts = [one.name for one in table if not one.dtype.is_numeric()]
    table = table.with_columns(one.cast(polars.Float32) for one in scaled)
    table = (table.to_dummies(texts) if texts else table).cast(polars.Float32)
    for part, chosen in enumerate([trains, ~trains]):
        numpy.save(f"x{part}", table.filter(chosen).to_numpy(order="c"))
        numpy.save(f"y{part}", labels.filter(chosen).to_numpy())


def measure(table: Path) -> dict[str, tuple[float, float]]:
    """The seconds of bonfire and of its peer, by peer."""
    with tempfile.TemporaryDirectory() as folder:

        def seconds(*command: str | Path) -> float:
            began = time.perf_counter()
            subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)
            return time.perf_counter() - began

        Path(folder, "spec.yaml").write_text(json.dumps(SPEC))
        bonfire = [os.environ["BONFIRE_BIN"], "--quiet"]
        imported = seconds(*bonfire, "dataset", "add", table, "--name", "table")
        copied = seconds(sys.executable, "-c", f"import duckdb; duckdb.sql({COPY.format(table)!r})")
        first, second = (seconds(*bonfire, "run", "spec.yaml") for _ in range(2))
        return {"DuckDB": (imported, copied), "Polars": (first - second, seconds(sys.executable, __file__, "--polars"))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--polars", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.polars:
        prepare_with_polars()
        return
    with tempfile.TemporaryDirectory() as folder:
        for table in write_tables(Path(folder), args.rows):
            pairs = [measure(table) for _ in range(args.pairs)]
            for stage, peer in [("import of", "DuckDB"), ("preparing", "Polars")]:
                own, other = (statistics.median(pair[peer][side] for pair in pairs) for side in range(2))
                figures = {
                    "value": round(own, 2),
                    "peer": peer,
                    "peer_value": round(other, 2),
                    "ratio": round(other / own, 2),
                }
                print(json.dumps({"name": f"{stage} {table.name}", "unit": "s", **figures}), flush=True)


if __name__ == "__main__":
    main()
