"""L1: a step of a burn project as a trial, beside burn's Learner. L2: two workers beside one, with a core each."""

import argparse
import os
import tempfile
from contextlib import closing
from pathlib import Path

from support.rust_programs import RustFleet, by_hand, printed
from workers import report

STEPS, BATCH = 50, 256
PARAMETERS = {"images": STEPS * BATCH, "batch_size": BATCH, "epochs": 1, "model.channels": 64}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--pairs", type=int, default=5)
    args = parser.parse_args()
    command = [args.program, "sorted", "timed"]
    cores = [["taskset", "--cpu-list", str(core)] for core in sorted(os.sched_getaffinity(0))[:2]]
    times: dict[int, list[float]] = {0: [], 1: [], 2: []}  # by the number of workers
    with tempfile.TemporaryDirectory() as folder, closing(RustFleet(Path(folder, "fleet"))) as fleet:
        fleet.start_coordinator()
        for number, core in enumerate(cores):
            fleet.worker(f"w{number}", launcher=[*core, fleet.binary])
        for _ in range(args.pairs):
            for workers, found in times.items():
                if workers:
                    trial = fleet.submit(command, PARAMETERS, resources={"workers": workers})
                    # Asking for the state again and again would take time from the workers.
                    fleet.run("sweep", "watch", trial.split("/")[0])
                    output = fleet.complete(trial)
                else:
                    output = by_hand(fleet.folder, [*cores[0], *command, "plain"], PARAMETERS)
                found.append(1e3 * printed(output, "seconds") / STEPS)
    report("L1 step of a Learner as a trial", "ms", times[1], "burn's Learner", times[0])
    report("L2 step of a Learner on two workers", "ms", times[2], "one worker", times[1])


if __name__ == "__main__":
    main()
