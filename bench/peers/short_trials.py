"""The time for 200 trials of a function that takes 50 ms, in a module that imports PyTorch, two at a time.

Each tool runs as a whole script with its default sampler; that of Ray Tune is random. The function computes in Python,
or sleeps, which lets the threads of Optuna run side by side. Prints one JSON object for each kind of function.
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

WAITS = {
    "computes": "end = time.thread_time() + 0.05\n    while time.thread_time() < end: pass",
    "sleeps": "time.sleep(0.05)",
}
MODULE = """
import time, torch

def objective(x):
    {wait}
    return float(torch.tensor(x - 2) ** 2)
"""
SCRIPTS = {
    "bonfire": """
import bonfire
space = {"x": bonfire.Range(0.0, 5.0)}
sweep = bonfire.tune(objective, space, trials=TRIALS, parallel=2, goal="minimize")
done = sum(trial["state"] == "completed" for trial in sweep.trials)
""",
    "optuna": """
import optuna
study = optuna.create_study(storage="sqlite:///study.db")
study.optimize(lambda trial: objective(trial.suggest_float("x", 0, 5)), n_trials=TRIALS, n_jobs=2)
done = sum(trial.value is not None for trial in study.trials)
""",
    "ray": """
import os
os.environ.update(RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0", RAY_USAGE_STATS_ENABLED="0", HOME=os.getcwd())
os.environ.update(TUNE_DISABLE_AUTO_CALLBACK_LOGGERS="1", RAY_AIR_NEW_OUTPUT="0", PYTHONPATH=os.getcwd())
# Without this file in the home folder, Ray queries the metadata services of three clouds.
open("ray_bootstrap_config.yaml", "w").write("{}")
import ray
from ray import tune
ray.init("local", num_cpus=2, include_dashboard=False, log_to_driver=False, _temp_dir=os.getcwd())
search = tune.TuneConfig(metric="loss", mode="min", num_samples=TRIALS, max_concurrent_trials=2, reuse_actors=True)
storage = tune.RunConfig(storage_path=os.getcwd(), verbose=0)
space = {"x": tune.uniform(0, 5)}
tuner = tune.Tuner(lambda c: {"loss": objective(c["x"])}, param_space=space, tune_config=search, run_config=storage)
done = sum("loss" in result.metrics for result in tuner.fit())
ray.shutdown()
""",
}


def seconds(tool: str, wait: str, trials: int) -> float:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        Path(folder, "model.py").write_text(MODULE.format(wait=wait))
        Path(folder, "bin").mkdir()
        Path(folder, "bin/bonfire").symlink_to(Path(os.environ["BONFIRE_BIN"]).resolve())
        script = f"from model import objective\nTRIALS = {trials}\n{SCRIPTS[tool]}\nassert done == TRIALS, done"
        Path(folder, "main.py").write_text(script)
        variables = {name: value for name, value in os.environ.items() if name != "BONFIRE_COORDINATOR"}
        variables["PATH"] = f"{folder}/bin:{os.environ['PATH']}"
        module = str(Path(__file__).resolve().parents[2] / "python")
        variables["PYTHONPATH"] = os.pathsep.join(filter(None, [module, os.environ.get("PYTHONPATH")]))
        variables.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package has its bytecode
        began = time.monotonic()
        done = subprocess.run([sys.executable, "main.py"], cwd=folder, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--trials", type=int, default=200)
    parser.add_argument("--tools", nargs="+", choices=SCRIPTS, default=list(SCRIPTS))
    arguments = parser.parse_args()
    tools = arguments.tools
    for tool in tools:
        seconds(tool, WAITS["sleeps"], 2)  # fills the caches of files and bytecode
    for kind, wait in WAITS.items():
        rounds = [{tool: seconds(tool, wait, arguments.trials) for tool in tools} for _ in range(arguments.pairs)]
        medians = {tool: round(statistics.median(one[tool] for one in rounds), 2) for tool in tools}
        print(json.dumps({"function": kind, "trials": arguments.trials, "seconds": medians}), flush=True)


if __name__ == "__main__":
    main()
