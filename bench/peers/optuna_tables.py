"""H1: searches tables that write_tables.py wrote with a sampler of Optuna, once for each seed from 0.

Prints, for each table and seed, the best value after each number of trials.

usage: optuna_tables.py TABLES_JSON tpe|univariate-tpe|gp SEEDS TRIALS...
"""

import json
import multiprocessing
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import optuna
from pyarrow import parquet

SAMPLERS = {
    "tpe": optuna.samplers.TPESampler,
    "univariate-tpe": partial(optuna.samplers.TPESampler, multivariate=False),
    "gp": optuna.samplers.GPSampler,
}


def suggest_row(trial: optuna.Trial, parameters: list[dict[str, Any]]) -> int:
    """Numbers are ordered and texts are not, as in bonfire's spec."""
    row = 0
    for parameter in parameters:
        name, count = parameter["name"], len(parameter["choices"])
        if isinstance(parameter["choices"][0], str):
            row = row * count + trial.suggest_categorical(name, range(count))
        else:
            row = row * count + trial.suggest_int(name, 0, count - 1)
    return row


def search(table: dict[str, Any], sampler: str, budgets: list[int], seed: int) -> list[float]:
    optuna.logging.set_verbosity(optuna.logging.ERROR)
    values = parquet.read_table(table["path"])["metric"].to_pylist()
    study = optuna.create_study(direction=table["direction"], sampler=SAMPLERS[sampler](seed=seed))
    bests = []
    for budget in budgets:
        study.optimize(lambda trial: values[suggest_row(trial, table["parameters"])], budget - len(study.trials))
        bests.append(study.best_value)
    return bests


def main(description: Path, sampler: str, seeds: int, budgets: list[int]) -> None:
    os.environ["OMP_NUM_THREADS"] = "1"  # each core runs a search of its own
    with ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn")) as pool:
        runs = {
            table["name"]: pool.map(partial(search, table, sampler, budgets), range(seeds))
            for table in json.loads(description.read_text())
        }
        print(json.dumps({name: list(bests) for name, bests in runs.items()}))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), [int(trials) for trials in sys.argv[4:]])
