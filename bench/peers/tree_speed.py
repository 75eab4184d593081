"""A2: the time of `bonfire run` for one model of trees, beside a Python program with LightGBM and equal settings.

Both start, read a Parquet file, train on 80 % of its rows with all cores, evaluate on the others, and save the model.
A3 (--sweep): the same for a grid of twenty models, beside Optuna with LightGBM, which makes its bins once.
Prints one JSON object for each table, with the fields of bench/src/row.rs.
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

import numpy as np
import pandas as pd

# The rows, columns and classes of each table.
SHAPES = {"numbers": (300_000, 50, 2), "classes": (6_400, 36, 6), "flags": (3_200, 180, 3)}
SPEC = """kind: sweep
version: 1
name: speed
data: {{ dataset: rows.parquet, label: label }}
task: classification
model: {{ kind: trees, learning_rate: 0.1, depth: 6, min_leaf_weight: 1, l2: 1 }}
train: {{ epochs: {rounds} }}
"""
GRID = {"depth": [3, 4, 5, 6, 7], "row_share": [0.8, 1.0], "column_share": [0.6, 1.0]}
SEARCH = {"sampler": {"kind": "grid"}, "parameters": {f"model.{key}": {"values": GRID[key]} for key in GRID}}
PEER_ROWS = """
import lightgbm, pyarrow.parquet, numpy
table = pyarrow.parquet.read_table("rows.parquet")
y = table["label"].to_numpy()
x = numpy.column_stack([column.to_numpy() for column in table.drop_columns("label").columns])
settings = dict(learning_rate=0.1, max_depth=6, num_leaves=64, min_sum_hessian_in_leaf=1)
settings |= dict(min_data_in_leaf=1, lambda_l2=1)
settings |= dict(objective="binary") if y.max() == 1 else dict(objective="multiclass", num_class=y.max() + 1)
end = len(y) * 4 // 5
"""
PEER = """
model = lightgbm.train(settings | dict(verbose=-1), lightgbm.Dataset(x[:end], y[:end]), {rounds})
model.predict(x[end:])
model.save_model("model.txt")
"""
PEER_SWEEP = """
import optuna
optuna.logging.set_verbosity(optuna.logging.WARNING)
rows = lightgbm.Dataset(x[:end], y[:end], params=settings | dict(verbose=-1)).construct()
grid = {grid}

def objective(trial):
    depth, row_share, column_share = (trial.suggest_categorical(key, values) for key, values in grid.items())
    own = dict(max_depth=depth, num_leaves=2**depth, feature_fraction=column_share, verbose=-1)
    own |= dict(bagging_fraction=row_share, bagging_freq=1)
    model = lightgbm.train(settings | own, rows, {rounds})
    model.save_model(f"model{{trial.number}}.txt")
    p = model.predict(x[end:])
    p = numpy.column_stack([1 - p, p]) if p.ndim == 1 else p
    return -numpy.log(p[numpy.arange(len(p)), y[end:]]).mean()

optuna.create_study(sampler=optuna.samplers.GridSampler(grid, seed=0)).optimize(objective)
"""


def write_table(shape: str, file: Path) -> None:
    rows, columns, classes = SHAPES[shape]
    rng = np.random.default_rng(0)
    x = rng.standard_normal((rows, columns))
    x = {"numbers": x, "classes": (15 * x).round(), "flags": (x > 0.67).astype(float)}[shape]
    z = x / x.std()
    signal = z[:, :10] @ rng.standard_normal(10) + z[:, 0] * z[:, 1] + rng.standard_normal(rows)
    label = np.searchsorted(np.quantile(signal, np.arange(1, classes) / classes), signal)
    pd.DataFrame(x).add_prefix("x").assign(label=label).to_parquet(file, index=False)


def timed(command: list[str], folder: Path) -> float:
    began = time.monotonic()
    subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def compare(shape: str, pairs: int, rounds: int, is_sweep: bool) -> None:
    ours, theirs = [], []
    spec = SPEC.format(rounds=rounds) + (f"search: {json.dumps(SEARCH)}\n" if is_sweep else "")
    program = (PEER_ROWS + (PEER_SWEEP if is_sweep else PEER)).format(rounds=rounds, grid=GRID)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_table(shape, folder / "rows.parquet")
        (folder / "speed.yaml").write_text(spec)
        run = [os.environ["BONFIRE_BIN"], "run", "speed.yaml", "--slots", "1", "--quiet"]
        for pair in range(pairs):
            # In a new data directory, the rows are imported and prepared again.
            ours.append(timed([*run, "--data", f"data{pair}"], folder))
            theirs.append(timed([sys.executable, "-c", program], folder))
    ratios = [peer / own for own, peer in zip(ours, theirs, strict=True)]
    row = {
        "name": f"{'A3 20 trials of' if is_sweep else 'A2'} {rounds} rounds on {SHAPES[shape][0]} rows with {shape}",
        "value": statistics.median(ours),
        "unit": "s",
        "peer": "Optuna with LightGBM" if is_sweep else "LightGBM",
        "peer_value": statistics.median(theirs),
        "ratio": statistics.median(ratios),
        "ratio_low": min(ratios),
        "runs": pairs,
        "load": os.getloadavg()[0],
    }
    print(json.dumps(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shape", choices=list(SHAPES), help="default: all")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--sweep", action="store_true")
    arguments = parser.parse_args()
    for shape in [arguments.shape] if arguments.shape else SHAPES:
        compare(shape, arguments.pairs, arguments.rounds, arguments.sweep)


if __name__ == "__main__":
    main()
