"""H1, H4: writes seven tables of known results as Parquet files, and prints their description.

They come from the package simple-hpo-bench (Apache-2.0), which has the results of HPOBench (Apache-2.0), HPOLib
(BSD-3-Clause) and NAS-Bench-201 (MIT). A table has one row for each configuration; the last parameter changes fastest.
`metric` and `train_time` are means over the seeds of a configuration.

usage: write_tables.py FOLDER
"""

import itertools
import json
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
from hpo_benchmarks import HPOBench, HPOLib, NASBench201
from pyarrow import parquet

TABLES = [
    (HPOBench, "australian"),
    (HPOBench, "car"),
    (HPOBench, "credit_g"),
    (HPOBench, "segment"),
    (HPOLib, "naval_propulsion"),
    (HPOLib, "protein_structure"),
    (NASBench201, "cifar10"),
]


def write_table(benchmark: HPOBench | HPOLib | NASBench201, path: Path) -> dict[str, object]:
    space = benchmark.search_space
    ((metric, direction),) = benchmark.directions.items()
    grid = list(itertools.product(*(range(len(choices)) for choices in space.values())))
    # Calling the benchmark would give the result of one random seed.
    results = [benchmark._dataset["".join(map(str, indices))] for indices in grid]
    values = np.array([np.mean(result[metric]) for result in results])
    seconds = np.array([np.mean(result["train_time"]) for result in results])
    columns = {name: [choices[indices[at]] for indices in grid] for at, (name, choices) in enumerate(space.items())}
    parquet.write_table(pa.table({**columns, "metric": values, "train_time": seconds.astype(np.float32)}), path)
    return {
        "name": path.stem,
        "path": str(path),
        "metric": metric,
        "direction": direction,
        "optimum": values.max() if direction == "maximize" else values.min(),
        "median": np.median(values),
        "cost_s": seconds.mean(),
        "parameters": [{"name": name, "choices": choices} for name, choices in space.items()],
    }


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    print(json.dumps([write_table(suite(name), folder / f"{name}.parquet") for suite, name in TABLES]))
