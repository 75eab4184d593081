"""Programs that run while faults happen, and the checks that no fault has changed their results or restarted them."""

import json
import sys
from datetime import datetime
from typing import Any

from real_fleet import RealFleet

# Each sweep has its own MARK in the file. A result and a checkpoint show by it which program has made them.
PROGRAM = """
import time, bonfire
own, epoch = MARK + int(999 * bonfire.params["x"]), 0
if bonfire.resume:
    saved, epoch = map(int, bonfire.resume.read_text().split())
    assert saved == own, "the checkpoint of another trial"
while epoch < 8:
    epoch += 1
    time.sleep(0.7)
    bonfire.log(epoch=epoch, loss=own)
    if epoch % 2 == 0:
        with open("state", "w") as file:
            file.write(f"{own} {epoch}")
        bonfire.save("state", epoch=epoch)
"""
# The times of the coordinators may differ from that of the system by a second.
CLOCK_SECONDS = 1.5
# The end of an attempt that has only waited for a slot, and has then got another one.
MOVED = "yielded its slot and saved nothing new"


def submit_program(fleet: RealFleet) -> tuple[str, int]:
    """Starts a sweep that runs one trial after the other. Returns its name and its mark."""
    folder = fleet.folder / fleet.name("program")
    mark = fleet.names * 1000
    folder.mkdir()
    (folder / "train.py").write_text(PROGRAM.replace("MARK", str(mark)))
    search: dict[str, Any] = {"objective": {"metric": "loss", "goal": "minimize"}, "sampler": {"kind": "random"}}
    search |= {"limit": {"trials": 500, "parallel": 1}, "parameters": {"x": {"min": 0.0, "max": 1.0}}}
    spec = {"kind": "sweep", "version": 1, "name": folder.name, "command": [sys.executable, "train.py"], "keep": []}
    (folder / "spec.yaml").write_text(json.dumps(spec | {"search": search}))
    return fleet.run("sweep", "submit", str(folder / "spec.yaml"))["sweep"], mark


def check_results(fleet: RealFleet, sweep: str, mark: int) -> None:
    """Values, metrics and checkpoints come from the trial's own program."""
    trials = fleet.run("trial", "list", sweep)
    for trial in trials:
        own = mark + int(999 * trial["parameters"]["x"])
        assert trial["state"] != "failed" and trial["value"] in (None, own), (mark, trial)
        assert trial["state"] != "completed" or (trial["value"], trial["epochs"]) == (own, 8), (mark, trial)
        points = json.loads(fleet.request("GET", f"/v1/trials/{trial['trial']}/metrics?key=loss"))
        assert {point["value"] for point in points} <= {own}, (mark, trial, points)
    for trial in [trial for trial in trials if trial["state"] == "completed"][-1:]:
        fleet.run("checkpoint", "export", trial["trial"], "state")
        saved = (fleet.folder / "state").read_text().split()
        assert int(saved[0]) == trial["value"], (mark, trial, saved)


def check_restarts(fleet: RealFleet, sweep: str) -> None:
    """A trial or server starts again only if something has happened to its worker, or it was paused or restored."""

    def has_cause(attempt: dict[str, Any]) -> bool:
        started, ended = (datetime.fromisoformat(attempt[key]).timestamp() for key in ("started", "ended"))
        return any(
            only in (None, sweep) and started - CLOCK_SECONDS <= last and first <= ended + CLOCK_SECONDS
            for first, last, only in fleet.causes
        )

    for trial in json.loads(fleet.request("GET", f"/v1/sweeps/{sweep}"))["trials"]:
        if trial["attempts"] > 1:
            *earlier, _ = json.loads(fleet.request("GET", f"/v1/trials/{trial['trial']}"))["attempt_history"]
            needless = [attempt for attempt in earlier if attempt["end"] != MOVED and not has_cause(attempt)]
            assert not needless, f"{trial['trial']} has restarted without cause: {needless}"
