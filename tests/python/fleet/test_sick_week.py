"""A fleet in which something is always broken. Every job that is right by itself completes, with a single attempt.

With BONFIRE_MACHINES_MINUTES, further days follow the first one. `scripts/soak.sh machines` sets that.
"""

import os
import random
import time

import pytest

from support.lab import open_lab
from support.waiting import wait_until

MINUTES = float(os.environ.get("BONFIRE_MACHINES_MINUTES", "0"))
SEED = int(os.environ.get("BONFIRE_MACHINES_SEED", "1"))
# `plain` has no check, so only its failures show that it is bad.
MACHINES = ["plain", "checked", "third"]
JOBS = 8


def play_day(lab, day, bad, with_lost_gpu, drained, choose):
    """The faults begin while all six GPUs, or those that are not set aside, run jobs."""
    names = [f"day{day}job{number}" for number in range(JOBS)]
    go = lab.folder / f"day{day}.go"
    for name in names:
        lab.submit(name, f"until [ -e {go} ]; do sleep 0.05; done; sleep {choose.random() * min(MINUTES, 3):.2f}")
    lab.submit(f"day{day}wrong", "exit 1")

    def is_busy(machine):
        return any(start.startswith(machine) for name in names for start in lab.starts(name))

    wait_until(lambda: all(is_busy(machine) or lab.set_aside(machine) for machine in MACHINES))
    kinds = ["lost", "used"] if day else ["lost"]
    faults = [
        lab.fault(bad, "unmounted"),
        lab.fault(with_lost_gpu, f"GPU-{choose.randrange(2)}a.{choose.choice(kinds)}"),
    ]
    for fault in faults:
        fault.touch()
    lab.run("fleet", "drain", drained, "--reason", "a fan")
    go.touch()
    # The one GPU that is left does all the work.
    starts = [lab.complete(name) for name in names]
    assert all(not each[-1].startswith(bad) for each in starts), starts
    for fault in faults:
        fault.unlink()
    lab.run("fleet", "resume", drained)
    if MINUTES:
        wait_until(lambda: lab.sweep(f"day{day}wrong")["state"] == "failed", 900)
    return sum(map(len, starts))


@pytest.mark.slow
def test_every_job_that_is_right_completes(tmp_path):
    choose = random.Random(SEED)
    with open_lab(tmp_path) as lab:
        lab.start("plain", 2)
        for machine in MACHINES[1:]:
            lab.start(machine, 2, f"--check=! ls {lab.fault(machine, 'unmounted')}", "--check-every=2s")
        end = time.monotonic() + 60 * MINUTES
        days, starts = 1, play_day(lab, 0, *MACHINES, choose)
        while time.monotonic() < end:
            starts += play_day(lab, days, *choose.sample(MACHINES, 3), choose)
            days += 1
        assert starts > days * JOBS, "no fault has hit a job"
        print(f"seed {SEED}: {days} days, {days * JOBS} right jobs completed with {starts} starts")
