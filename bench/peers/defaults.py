"""Trainings with default settings on two cores. Prints one JSON object per line.

W1: a whole `bonfire run`, beside the same command on one core.
W2: a whole `bonfire run` of nanoGPT's recipe for CPUs, beside a whole script for PyTorch.
W3: an epoch on two workers with one core each, beside DDP and beside one worker.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path

from default_cases import CASES, write_data

BONFIRE = os.path.abspath(os.environ["BONFIRE_BIN"])
PEER = Path(__file__).resolve().with_name("default_loop.py")
FIGURES = {
    "W1": ["cnn-32-64", "transformer-256", "resnet-18"],
    "W2": ["nanogpt"],
    "W3": ["mlp", "wide-mlp", "cnn", "transformer"],
}


def seconds_on(cores: int, *command: str | Path) -> float:
    allowed = sorted(os.sched_getaffinity(0))[:cores]
    began = time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, preexec_fn=lambda: os.sched_setaffinity(0, allowed))
    return time.perf_counter() - began


def whole_run(name: str, cores: int, workers: int = 1) -> float:
    """Includes importing and preparing the data, because each run has a new data folder."""
    shutil.rmtree("bonfire-data", ignore_errors=True)
    Path("spec.yaml").write_text(json.dumps(CASES[name].spec(workers)))
    return seconds_on(cores, BONFIRE, "run", "spec.yaml", "--quiet")


def median_gap(times: list[float]) -> float:
    return statistics.median(later - earlier for earlier, later in pairwise(times))


def epoch(name: str, workers: int) -> float:
    whole_run(name, workers, workers)
    points = subprocess.check_output([BONFIRE, "trial", "metrics", "last/0", "--key=valid.loss", "-o", "json"])
    return median_gap([datetime.fromisoformat(point["time"]).timestamp() for point in json.loads(points)])


def ddp_epoch(name: str) -> float:
    seconds_on(2, sys.executable, PEER, name, "2")
    return median_gap(json.loads(Path("epochs.json").read_text()))


def sides(figure: str, name: str) -> dict[str, Callable[[], float]]:
    if figure == "W1":
        return {"bonfire": partial(whole_run, name, 2), "one core": partial(whole_run, name, 1)}
    if figure == "W2":
        script = partial(seconds_on, 2, sys.executable, PEER, name, "1")
        return {"bonfire": partial(whole_run, name, 2), "PyTorch": script}
    return {"bonfire": partial(epoch, name, 2), "DDP": partial(ddp_epoch, name), "one worker": partial(epoch, name, 1)}


def compare(figure: str, name: str, pairs: int) -> None:
    load = os.getloadavg()[0]
    write_data(CASES[name])
    if CASES[name].model["kind"] == "pretrained":  # the download is not measured
        Path("spec.yaml").write_text(json.dumps(CASES[name].spec(1)))
        seconds_on(2, BONFIRE, "validate", "spec.yaml", "--quiet")

    times: dict[str, list[float]] = {}
    for pair in range(pairs):
        for side, measure in list(sides(figure, name).items())[:: -1 if pair % 2 else 1]:
            times.setdefault(side, []).append(measure())

    ours = times.pop("bonfire")
    for peer, theirs in times.items():
        ratios = [other / own for own, other in zip(ours, theirs, strict=True)]
        row = {
            "name": f"{figure} {name}",
            "value": round(statistics.median(ours), 3),
            "unit": "s",
            "peer": peer,
            "peer_value": round(statistics.median(theirs), 3),
            "ratio": round(statistics.median(ratios), 2),
            "ratio_low": round(min(ratios), 2),
            "runs": pairs,
            "load": round(load, 2),
        }
        print(json.dumps(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("figures", nargs="*", default=list(FIGURES), metavar="ID")
    parser.add_argument("--models", nargs="+", default=list(CASES), choices=list(CASES))
    parser.add_argument("--pairs", type=int, default=3)
    arguments = parser.parse_args()
    if unknown := set(arguments.figures) - set(FIGURES):
        parser.error(f"unknown: {', '.join(unknown)}; the IDs are {', '.join(FIGURES)}")
    if len(os.sched_getaffinity(0)) < 2:
        parser.error("these benchmarks need two cores")

    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        for figure in arguments.figures:
            for name in FIGURES[figure]:
                if name in arguments.models:
                    compare(figure, name, arguments.pairs)


if __name__ == "__main__":
    main()
