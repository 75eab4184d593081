"""`--resume` finishes the seeds of a variant that was cancelled."""

import sys

from support.waiting import wait_until
from tracked import Project

SCRIPT = """
import os, sys, time
while sys.argv[1] == "2" and os.path.exists(HOLD):
    time.sleep(0.05)
print(f"loss={sys.argv[1]}")
"""


def test_a_cancelled_seed_is_continued(project: Project, tmp_path_factory) -> None:
    hold = tmp_path_factory.mktemp("hold") / "hold"
    hold.touch()
    project.write("train.py", f"HOLD = {str(hold)!r}{SCRIPT}")
    spec = project.spec(
        command=[sys.executable, "train.py", "{seed}"],
        metrics={"loss": r"loss=(\S+)"},
        search={"objective": {"metric": "loss", "goal": "minimize"}},
        train={"seed": 1, "seeds": 2},
        variants={"only": {}},
    )
    [name] = project.run("sweep", "submit", spec).split()
    wait_until(lambda: [trial["state"] for trial in project.json("trial", "list", name)] == ["completed", "running"])
    project.run("sweep", "cancel", name)
    wait_until(lambda: project.json("sweep", "show", name)["state"] == "cancelled")
    hold.unlink()

    [row] = project.json("run", spec, "--resume")["comparison"]["rows"]
    assert (row["sweep"], row["results"]["loss"]["values"]) == (name, [[1, 1.0], [2, 2.0]])
