"""M1: metric values per second that MLflow's client stores in MLflow's server, in batches of 1,000.

usage: mlflow_batches.py BATCHES
"""

import sys
import time

from mlflow import MlflowClient
from mlflow.entities import Metric

from servers import mlflow_server

KEYS, STEPS = 10, 100
# The server still loads modules for a while after its first answer.
SETTLE_SECONDS = 3


def values_per_second(url: str, batches: int) -> float:
    client = MlflowClient(url)
    run = client.create_run(client.create_experiment("batches")).info.run_id
    client.log_metric(run, "warm-up", 0.0)
    began = time.perf_counter()
    for batch in range(batches):
        steps = range(batch * STEPS, (batch + 1) * STEPS)
        values = [
            Metric(f"m{key}", key / 2 + batch, 1_700_000_000_000 + step, step) for key in range(KEYS) for step in steps
        ]
        client.log_batch(run, values)
    seconds = time.perf_counter() - began
    stored = len(client.get_metric_history(run, "m0"))
    assert stored == batches * STEPS, f"{stored} values of m0 were stored"
    return batches * KEYS * STEPS / seconds


if __name__ == "__main__":
    with mlflow_server() as url:
        time.sleep(SETTLE_SECONDS)
        print(values_per_second(url, int(sys.argv[1])))
