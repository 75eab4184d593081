"""D1: empty trials per second in Ray Tune, with reused actors and without its loggers. Ray's start is not counted.

usage: ray_tune.py TRIALS SLOTS
"""

import os
import sys
import tempfile
import time
from pathlib import Path

os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"  # on Linux too, Ray then uses loopback as its address

import ray
from ray import tune


def report(config: dict[str, float]) -> None:
    tune.report({"loss": config["x"]})


def trials_per_second(trials: int, slots: int, folder: str) -> float:
    search = tune.TuneConfig(
        metric="loss", mode="min", num_samples=trials, max_concurrent_trials=slots, reuse_actors=True
    )
    storage = tune.RunConfig(name=f"empty-{time.time_ns()}", storage_path=folder, verbose=0)
    tuner = tune.Tuner(report, param_space={"x": tune.uniform(0, 1)}, tune_config=search, run_config=storage)
    began = time.perf_counter()
    results = tuner.fit()
    seconds = time.perf_counter() - began
    right = sum(result.metrics.get("loss") == result.config["x"] for result in results)
    assert right == trials, f"only {right} trials have their value"
    return trials / seconds


def main(trials: int, slots: int) -> float:
    os.environ.update(TUNE_DISABLE_AUTO_CALLBACK_LOGGERS="1", RAY_AIR_NEW_OUTPUT="0")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        # Without this file in the home folder, Ray queries the metadata services of three clouds.
        Path(folder, "ray_bootstrap_config.yaml").write_text("{}")
        os.environ["HOME"] = folder
        ray.init("local", num_cpus=slots, include_dashboard=False, log_to_driver=False, _temp_dir=folder)
        try:
            trials_per_second(2 * slots, slots, folder)  # warm-up
            return trials_per_second(trials, slots, folder)
        finally:
            ray.shutdown()


if __name__ == "__main__":
    print(main(*map(int, sys.argv[1:])))
