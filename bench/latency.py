"""The reader's rate with 30 ms for each request to SeaweedFS, over its rate without delay. Prints one JSON object.

The argument is a Python with PyTorch. Each run is one shuffled epoch of 500 MB on a fresh worker.
"""

import json
import os
import shutil
import statistics
import sys
import tempfile
from pathlib import Path

from store import Distance
from support.fleet import Fleet
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS, seaweed, with_credentials

FILES, FILE_MB, PAIRS = 10, 50, 3
PROGRAM = """
import bonfire, time
loader = bonfire.DataLoader(bonfire.Dataset("*.bin", window=2500, dtype="uint32"), 64, shuffle=True, collate_fn=len)
began = time.monotonic()
print("rate", sum(loader) / 100 / (time.monotonic() - began))
"""


def rate(fleet: Fleet) -> float:
    shutil.rmtree(fleet.folder / "worker", ignore_errors=True)
    os.sync()
    fleet.spawn("worker", *fleet.worker_words(fleet.folder / "worker", fleet.address))
    fleet.run("run", fleet.folder / "spec.yaml", "--quiet")
    fleet.end("worker")
    return float(fleet.run("trial", "logs", "last/0").split("rate ")[1].split()[0])


def measure(folder: Path, distance: Distance) -> dict[int, list[float]]:
    (folder / "rows").mkdir()
    for number in range(FILES):
        (folder / f"rows/{number}.bin").write_bytes(os.urandom(FILE_MB * 10**6))
    spec = {"kind": "sweep", "version": 1, "name": "rows", "command": [sys.argv[1], "-c", PROGRAM], "files": []}
    (folder / "spec.yaml").write_text(json.dumps({**spec, "data": {"files": "rows", "stream": True}}))
    (folder / "coordinator.toml").write_text(f'store = "s3://{BUCKET}/fleet"\n')
    fleet = Fleet(folder / "data")
    fleet.environment = WITHOUT_CREDENTIALS
    rates: dict[int, list[float]] = {0: [], 30: []}
    try:
        fleet.start_coordinator("--config", folder / "coordinator.toml", environment=with_credentials(distance.port))
        for delay in list(rates) * PAIRS:
            distance.seconds = delay / 1000
            rates[delay].append(rate(fleet))
    finally:
        for name in reversed(list(fleet.processes)):
            fleet.end(name)
    return rates


with tempfile.TemporaryDirectory() as home, seaweed(Path(home)) as port:
    load, found = os.getloadavg()[0], measure(Path(home), Distance(port))
ratios = [far / near for near, far in zip(*found.values(), strict=True)]
print(json.dumps({"mb_per_second": found, "ratio": statistics.median(ratios), "ratio_low": min(ratios), "load": load}))
