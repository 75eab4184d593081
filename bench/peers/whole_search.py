"""Whole searches beside Ray Tune: how soon is the best validation loss as low as Ray's at its end?

Both sides get the same rows, network, space and cores, and each clock starts with its command. Ray has Optuna's TPE,
ASHA and reused actors, and saves nothing. bonfire has `auto`, and as long as Ray's command took. Each side's best loss
so far is averaged over the seeds. Prints one JSON object for each job. Its ratio is 0 if bonfire does not reach that
loss.
"""

import argparse
import json
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import numpy
import pyarrow.parquet

HERE = Path(__file__).resolve().parent
EPOCHS = 9
CONTEXT = 64
RANGES = {"lr": (1e-4, 0.1, True), "decay": (1e-4, 0.5, True), "dropout": (0.0, 0.6, False)}
SETTINGS = {"lr": "optimizer.lr", "decay": "optimizer.weight_decay", "dropout": "model.dropout", "batch": "data.batch"}
BATCHES = [32, 64, 128, 256]
WIDTHS = [64, 128, 256, 512]
# The values of `batch`, `first` and `second`, and bonfire's names for the last two. A script keeps all names.
JOBS: dict[str, tuple[list[list[int]], list[str]]] = {
    "cnn": ([BATCHES, [8, 16, 32], [8, 16, 32]], ["model.channels[0]", "model.channels[1]"]),
    "mlp": ([BATCHES, WIDTHS, WIDTHS], ["model.hidden[0]", "model.hidden[1]"]),
    "transformer": ([[8, 16, 32], [32, 64, 96], [1, 2]], ["model.width", "model.layers"]),
    "script": ([BATCHES, WIDTHS, WIDTHS], []),
}
CHOICES = ["batch", "first", "second"]

Curve = list[tuple[float, float]]  # seconds since the command began, and a loss


def write_rows(job: str, images: str) -> None:
    """For bonfire as train.* and valid.*, and for PyTorch as rows.npz."""
    arrays: list[Any] = []
    if job == "transformer":
        book = (HERE.parents[1] / "configs/data/moby_dick.txt").read_text().encode("ascii", "ignore")
        for name, start, windows in [("train", 0, 1_000), ("valid", 100_000, 250)]:
            text = book[start:][: windows * CONTEXT + 1]
            Path(f"{name}.txt").write_bytes(text)
            tokens = numpy.frombuffer(text, numpy.uint8)
            arrays += [tokens[:-1].reshape(-1, CONTEXT), tokens[1:].reshape(-1, CONTEXT)]
    else:
        table = pyarrow.parquet.read_table(images)
        for name, part in [("train", table.slice(0, 12_000)), ("valid", table.slice(12_000, 4_000))]:
            pyarrow.parquet.write_table(part, f"{name}.parquet")
            pixels = numpy.frombuffer(b"".join(part["image"].to_pylist()), numpy.uint8)
            arrays += [pixels.reshape(-1, 1, 28, 28), part["label"].to_numpy()]
    numpy.savez("rows", *arrays)


def spec_of(job: str, seconds: int, seed: int) -> dict[str, Any]:
    values, names = JOBS[job]
    space: dict[str, Any] = {name: dict(zip(["min", "max", "log"], one, strict=True)) for name, one in RANGES.items()}
    space |= {name: {"values": one} for name, one in zip(CHOICES, values, strict=True)}
    search = {
        "sampler": {"kind": "auto", "seed": seed},
        "scheduler": {"kind": "auto"},
        "limit": {"time": f"{seconds}s"},
    }
    spec: dict[str, Any] = {"kind": "sweep", "version": 1, "name": job, "train": {"epochs": EPOCHS}, "search": search}
    if job == "script":
        shutil.copy(HERE / "search_trial.py", ".")
        search |= {"objective": {"metric": "valid.loss", "goal": "minimize"}, "parameters": space}
        command = [sys.executable, "search_trial.py", *(f"--{name}={{{name}}}" for name in space)]
        metrics = {"epoch": r"epoch (\d+)", "valid.loss": r"loss (\S+)"}
        return spec | {"command": command, "files": ["search_trial.py", "rows.npz"], "metrics": metrics}

    settings = SETTINGS | dict(zip(["first", "second"], names, strict=True))
    search |= {"objective": {"metric": "valid.loss"}, "parameters": {settings[name]: space[name] for name in space}}
    spec["train"]["seed"] = seed
    if job == "transformer":
        data = {"dataset": "train.txt", "valid": "valid.txt", "text": {"context": CONTEXT}}
        return spec | {"task": "language_model", "data": data, "model": {"kind": job}}
    image = {"column": "image", "shape": [1, 28, 28]}
    data = {"dataset": "train.parquet", "valid": "valid.parquet", "label": "label", "image": image}
    return spec | {"task": "classification", "data": data, "model": {"kind": job}}


def with_bonfire(job: str, seconds: int, seed: int) -> Curve:
    bonfire = os.environ["BONFIRE_BIN"]
    shutil.rmtree("bonfire-data", ignore_errors=True)
    Path("spec.yaml").write_text(json.dumps(spec_of(job, seconds, seed)))
    began = time.time()
    subprocess.run([bonfire, "run", "spec.yaml", "--quiet"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run([bonfire, "sweep", "export", "last", "curves.json", "--curves"], check=True, capture_output=True)
    points = [one for one in json.loads(Path("curves.json").read_text()) if one["key"] == "valid.loss" and one["value"]]
    return [(datetime.fromisoformat(one["time"]).timestamp() - began, one["value"]) for one in points]


def ray_trial(config: dict[str, Any], kind: str, folder: Path) -> None:
    from ray import tune

    from search_trial import train

    def report(_: int, loss: float) -> None:
        with open(folder / "ray.jsonl", "a") as file:
            print(json.dumps([time.time(), loss]), file=file)
        tune.report({"loss": loss})

    train(kind, str(folder / "rows.npz"), config, report)


def ray_search(job: str, seconds: int, seed: int) -> None:
    import ray
    from ray import tune
    from ray.tune.search.optuna import OptunaSearch

    ray.init(num_cpus=len(os.sched_getaffinity(0)), include_dashboard=False, _node_ip_address="127.0.0.1")
    space = {name: (tune.loguniform if log else tune.uniform)(low, high) for name, (low, high, log) in RANGES.items()}
    space |= {name: tune.choice(values) for name, values in zip(CHOICES, JOBS[job][0], strict=True)}
    tune.run(
        tune.with_parameters(ray_trial, kind="mlp" if job == "script" else job, folder=Path.cwd()),
        config=space,
        metric="loss",
        mode="min",
        search_alg=OptunaSearch(seed=seed),
        scheduler=tune.schedulers.ASHAScheduler(max_t=EPOCHS, grace_period=1, reduction_factor=3),
        num_samples=-1,
        max_concurrent_trials=len(os.sched_getaffinity(0)),
        time_budget_s=seconds,
        reuse_actors=True,
        storage_path=os.path.abspath("ray"),
    )


def with_ray(job: str, seconds: int, seed: int) -> Curve:
    Path("ray.jsonl").unlink(missing_ok=True)
    variables = {
        "PYTHONPATH": str(HERE),
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # keeps Ray on loopback
        "TUNE_DISABLE_AUTO_CALLBACK_LOGGERS": "1",
    }
    command = [sys.executable, "-c", f"import whole_search; whole_search.ray_search({job!r}, {seconds}, {seed})"]
    began = time.time()
    subprocess.run(command, check=True, capture_output=True, env=os.environ | variables)
    points = map(json.loads, Path("ray.jsonl").read_text().splitlines())
    return [(at - began, loss) for at, loss in points if math.isfinite(loss)]


def best_until(curves: list[Curve], seconds: float) -> float:
    return statistics.mean(min((loss for at, loss in one if at <= seconds), default=math.inf) for one in curves)


def seconds_until(curves: list[Curve], loss: float) -> float:
    times = sorted(at for one in curves for at, _ in one)
    return next((at for at in times if best_until(curves, at) <= loss), math.inf)


def compare(job: str, seconds: int, seeds: int) -> None:
    load = os.getloadavg()[0]
    theirs, ours = [], []
    for seed in range(1, seeds + 1):
        theirs.append(with_ray(job, seconds, seed))
        ours.append(with_bonfire(job, round(max(theirs[-1])[0]), seed))

    loss = best_until(theirs, math.inf)
    own_time, peer_time = seconds_until(ours, loss), seconds_until(theirs, loss)
    row = {
        "name": f"whole search: {job}",
        "value": round(own_time, 1) if math.isfinite(own_time) else None,
        "unit": "s",
        "peer": "Ray Tune",
        "peer_value": round(peer_time, 1),
        "ratio": round(peer_time / own_time, 2),
        "losses": [round(best_until(curves, math.inf), 4) for curves in (ours, theirs)],
        "epochs": [round(statistics.mean(map(len, curves))) for curves in (ours, theirs)],
        "runs": seeds,
        "load": round(load, 2),
    }
    print(json.dumps(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", default=list(JOBS), metavar="JOB")
    parser.add_argument("--pairs", type=int, default=5, help="the number of seeds")
    parser.add_argument("--seconds", type=int, default=60, help="Ray's limit of time")
    parser.add_argument(
        "--images",
        type=os.path.abspath,
        default=os.environ.get("BONFIRE_FASHION_MNIST"),
        help="a Parquet file with 16,000 rows or more: an `image` of 28 x 28 bytes, and a `label` from 0 to 9",
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.jobs) - set(JOBS):
        parser.error(f"unknown: {', '.join(unknown)}; the jobs are {', '.join(JOBS)}")
    if arguments.jobs != ["transformer"] and not arguments.images:
        parser.error("all jobs but transformer need --images")

    os.environ["BONFIRE_BIN"] = os.path.abspath(os.environ["BONFIRE_BIN"])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        for job in arguments.jobs:
            write_rows(job, arguments.images)
            compare(job, arguments.seconds, arguments.pairs)


if __name__ == "__main__":
    main()
