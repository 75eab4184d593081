"""Specs for one model on several workers, and a view of their executors from outside: for tests and benchmarks."""

import json
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np

from support.fleet import Fleet, fleet
from support.waiting import wait_until


def write_spec(folder: Path, rows: int, batch: int, model: dict[str, Any], **more: Any) -> str:
    """A regression on generated rows. Returns the path of the spec."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(rows, 6))
    y = x @ [3, -2, 1, 0, 0, 1] + np.sin(2 * x[:, 0]) + 0.1 * rng.normal(size=rows)
    np.savetxt(folder / "rows.csv", np.c_[x, y], delimiter=",", header="a,b,c,d,e,f,y", comments="", fmt="%.5f")
    data = {"dataset": "./rows.csv", "label": "y", "batch": batch, **more.pop("data", {})}
    spec = {"kind": "sweep", "version": 1, "name": "s", "task": "regression", "data": data}
    (folder / "s.yaml").write_text(json.dumps({**spec, "model": {"kind": "mlp", **model}, **more}))
    return str(folder / "s.yaml")


@contextmanager
def workers(data: Path, count: int) -> Iterator[Fleet]:
    """A new fleet whose workers have one slot each."""
    with fleet(data, "--workers", str(count), "--slots", "1") as running:
        wait_until(lambda: running.run("fleet", "list").count("ready") == count, 600)
        yield running


def executors(running: Fleet) -> list[int]:
    """The process ids of the executors of a fleet that this process has started."""

    def children(pid: int) -> list[int]:
        found = []
        for path in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                found += [int(child) for child in path.read_text().split()]
        return found

    def is_fleet(pid: int) -> bool:
        with suppress(OSError):
            return bytes(running.data) in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        return False

    return sorted(executor for pid in filter(is_fleet, children(os.getpid())) for executor in children(pid))


@contextmanager
def repeating(action: Callable[[], None]) -> Iterator[None]:
    """Repeats an action on another thread until the end of the block."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.is_set():
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def peak_bytes(running: Fleet, work: Callable[[], object]) -> int:
    """The most memory that an executor has had by the end of `work`, without mapped files."""
    peaks = [0]

    def measure() -> None:
        for pid in executors(running):
            with suppress(OSError, KeyError):
                status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
                peaks.append(1024 * (int(status["VmHWM"].split()[0]) - int(status["RssFile"].split()[0])))
        time.sleep(0.1)

    with repeating(measure):
        work()
    measure()
    return max(peaks)


@contextmanager
def slowed(pid: int, share: float, beside_others: bool = False) -> Iterator[None]:
    """Lets a process run only for this share of each 15 ms.

    `beside_others`: it is the share of what other processes get. On a busy machine, they also run only now and then.
    """

    def processes_per_core() -> float:
        runnable = int(Path("/proc/loadavg").read_text().split()[3].split("/")[0])
        return max(1, runnable / len(os.sched_getaffinity(0))) if beside_others else 1

    def interrupt() -> None:
        for sent, part in [(signal.SIGSTOP, (1 - share) * processes_per_core()), (signal.SIGCONT, share)]:
            with suppress(ProcessLookupError):
                os.kill(pid, sent)
            time.sleep(0.015 * part)

    with repeating(interrupt):
        yield


def points(running: Fleet, key: str) -> list[dict[str, Any]]:
    """A metric of the last sweep's trial, which may not exist yet."""
    if not json.loads(running.run("trial", "list", "last", "-o", "json")):
        return []
    found: list[dict[str, Any]] = json.loads(running.run("trial", "metrics", "last/0", "--key", key, "-o", "json"))
    return found


def memory_peaks(folder: Path, model: dict[str, Any]) -> dict[str, int]:
    """The peak memory of an executor in four situations. Each trains on after a checkpoint."""
    spec = write_spec(folder, 40, 16, model, train={"epochs": 2, "log_every": 1})
    peaks = {}
    with workers(folder / "one", 1) as running:
        peaks["one worker"] = peak_bytes(running, lambda: running.run("run", spec))
    (folder / "one" / "address").unlink(missing_ok=True)
    with workers(folder / "one", 1) as running:

        def resume() -> None:
            running.run("trial", "resume", "last/0", "--epochs", "4")
            running.run("sweep", "watch", "last")

        peaks["resume"] = peak_bytes(running, resume)
    with workers(folder / "two", 2) as running:
        peaks["two workers"] = peak_bytes(running, lambda: running.run("run", spec, "--set=resources.workers=2"))
    with workers(folder / "join", 2) as running:

        def join() -> None:
            settings = ["resources.workers={min: 1, max: 2}", "train.epochs=9999", "checkpoint.every=never"]
            settings += ["train.evaluate=never"]
            running.run("sweep", "submit", spec, *[f"--set={setting}" for setting in settings])
            wait_until(lambda: len(points(running, "lr")) >= 2, 600)
            os.kill(executors(running)[1], signal.SIGKILL)
            wait_until(lambda: "continues from step" in running.run("trial", "logs", "last/0"), 600)
            steps = len(points(running, "lr"))
            wait_until(lambda: len(points(running, "lr")) >= steps + 3, 600)

        peaks["join"] = peak_bytes(running, join)
        running.run("sweep", "cancel", "last")
    return peaks
