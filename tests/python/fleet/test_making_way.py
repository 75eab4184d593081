"""With `queue.interrupt`, a trial makes way right after a save, and repeats none of its work."""

import json
import subprocess

from support.fleet import Fleet
from support.paths import BONFIRE
from support.waiting import wait_until

# Each epoch waits for its own file, so the test decides when the program saves.
PROGRAM = """
import json, os, pathlib, sys, time

folder = pathlib.Path(sys.argv[1])
resume = os.environ.get("BONFIRE_RESUME")
for epoch in range(int(open(resume).read()) + 1 if resume else 1, 3):
    while not (folder / f"go-{epoch}").exists():
        time.sleep(0.02)
    with open(folder / "epochs", "a") as done:
        print(epoch, file=done)
    pathlib.Path(f"save-{epoch}").write_text(str(epoch))
    with open(os.environ["BONFIRE_METRICS"], "a") as metrics:
        print(json.dumps({"epoch": epoch, "checkpoint": f"save-{epoch}"}), file=metrics)
"""


def test_a_trial_makes_way_after_a_save(tmp_path):
    data, processes = tmp_path / "data", []
    # With such long times, even a slow machine is still "right after" the save.
    (tmp_path / "coordinator.toml").write_text("[queue]\ninterrupt = true\nshort_ms = 86400000\n")

    def start(*arguments):
        with (tmp_path / f"{arguments[0]}.log").open("w") as log:
            processes.append(subprocess.Popen([BONFIRE, *arguments], cwd=tmp_path, stdout=log, stderr=log))

    def submit(name, **rest):
        (tmp_path / "spec.yaml").write_text(json.dumps({"kind": "sweep", "version": 1, "name": name, **rest}))
        return fleet.run("sweep", "submit", str(tmp_path / "spec.yaml")).strip()

    def state(sweep):
        trials = json.loads(fleet.run("sweep", "show", sweep, "-o", "json"))["trials"]
        return trials and trials[0]["state"]

    try:
        start("coordinator", "--data", str(data), "--port", "0", "--config", "coordinator.toml")
        wait_until((data / "address").exists, process=processes[0])
        fleet = Fleet(data)
        start("worker", "--data", "worker", "--slots", "1", "--coordinator", fleet.url, "--token", fleet.token)
        (tmp_path / "train.py").write_text(PROGRAM)
        long = submit("long", command=["python3", "train.py", str(tmp_path)], files=["train.py"])
        wait_until(lambda: state(long) == "running")
        urgent = submit("urgent", model={"kind": "noop", "sleep": "1h"}, resources={"priority": 1})
        (tmp_path / "go-1").touch()
        wait_until(lambda: state(urgent) == "running")
        assert f"made way for {urgent} after a save" in fleet.run("trial", "why", f"{long}/0")
        (tmp_path / "go-2").touch()
        fleet.run("sweep", "cancel", urgent)
        wait_until(lambda: state(long) == "completed")
        assert (tmp_path / "epochs").read_text().split() == ["1", "2"]
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(60)
