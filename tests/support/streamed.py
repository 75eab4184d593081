"""A fleet that counts what each worker transfers, and a program that reads its share of `data.files`."""

import json
import random
import sys
import threading
from contextlib import contextmanager

from support.relay import Relay
from support.stores import StoreFleet
from support.waiting import wait_until

MIB = 1 << 20
# Without PyTorch, it asks the reader's order directly.
ONE_EPOCH = """
import os, random, time, bonfire
rank, processes = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
data = bonfire.Dataset("*.bin")
if os.environ["LOADER"] == "torch":
    batches = bonfire.DataLoader(data, 256 // processes, shuffle=True, num_workers=2, collate_fn=list)
else:
    from bonfire._reader._order import Plan
    plan = Plan(data._rows.layout, 256 // processes, processes, True, False)
    batches = map(data.__getitems__, plan.batches(rank, "17 0"))
paths = []
for batch in batches:
    for row in batch:
        assert row["bytes"] == random.Random(row["path"]).randbytes(len(row["bytes"]))
        paths.append(row["path"])
out = os.environ["OUT"]
with open(f"{out}/{rank}.part", "w") as file:
    file.write("\\n".join(paths))
os.rename(f"{out}/{rank}.part", f"{out}/{rank}.txt")
while sum(name.endswith(".txt") for name in os.listdir(out)) < processes:
    time.sleep(0.2)
"""


class Machines(StoreFleet):
    """Without the port of a store, the coordinator keeps the blobs on its disk."""

    def __init__(self, folder, store_port=None):
        super().__init__(folder, store_port or 1)
        self.has_store, self.relays = store_port is not None, []
        self.project = folder / "project"
        self.project.mkdir()

    def config(self, orphan_seconds=3600):
        file = super().config(orphan_seconds)
        if not self.has_store:
            file.write_text("")
        return file

    def add_worker(self, slots=1, cache=1 << 30, wrap=lambda folder, command: command):
        """Returns its folder. `wrap` may change the command that starts it."""
        name, relay = f"worker-{len(self.relays)}", Relay(self.port)
        self.relays.append(relay)
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        words = self.worker_words(self.folder / name, relay.address, name=name, slots=slots, cache_bytes_max=cache)
        self.spawn(name, *words, launcher=wrap(self.folder / name, [self.binary]))
        # Many workers that start at once would be too slow to answer heartbeats.
        wait_until(lambda: relay.counts, process=self.processes[name], details=self.logs)
        return self.folder / name

    def transferred(self):
        """For each worker, the bytes between it and the coordinator."""
        return [sum(relay.counts) for relay in self.relays]

    def write_spec(self, program, data, **keys):
        (self.project / "train.py").write_text(program)
        spec = {"kind": "sweep", "version": 1, "name": "reads", "command": [sys.executable, "train.py"], "keep": []}
        (self.project / "spec.yaml").write_text(json.dumps(spec | {"data": data} | keys))
        return str(self.project / "spec.yaml")

    def submit(self, program, data, **keys):
        return self.json("sweep", "submit", self.write_spec(program, data, **keys))["sweep"]

    def finish(self, sweep, seconds=300):
        """The document of a sweep in which all trials have completed."""

        def ended():
            assert all(process.poll() is None for process in self.processes.values()), self.logs()
            document = self.json("sweep", "show", sweep)
            return document["state"] not in ("running", "stopping") and document

        document = wait_until(ended, seconds, details=self.logs)
        for trial in document["trials"]:
            assert trial["state"] == "completed", self.run("trial", "logs", trial["trial"]) + str(trial)
        return document

    def close(self):
        super().close()
        for relay in self.relays:
            relay.shutdown()
            relay.socket.close()


@contextmanager
def machines(folder, store_port=None):
    fleet = Machines(folder, store_port)
    try:
        fleet.coordinator()
        yield fleet
    finally:
        fleet.close()


def write_files(folder, sizes):
    """`sizes`: by path. The content of a file follows from its path."""
    for path, size in sizes.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(random.Random(path).randbytes(size))


def shares_of_an_epoch(fleet, workers, files, size, python=None):
    """What each worker transfers, as a share of the data. With `python`, PyTorch's loader reads."""
    sizes = {f"class-{n % 10}/{n:06}.bin": size // 2 + n * 7919 % size for n in range(files)}
    write_files(fleet.project / "photos", sizes)
    for _ in range(workers):
        fleet.add_worker()
    wait_until(lambda: len(fleet.json("fleet", "status")["workers"]) == workers, 600, details=fleet.logs)
    (out := fleet.folder / "out").mkdir()
    sweep = fleet.submit(
        ONE_EPOCH,
        {"files": "photos", "stream": True},
        command=[str(python or sys.executable), "train.py"],
        env={"OUT": str(out), "LOADER": "torch" if python else "plain"},
        resources={"workers": workers},
    )
    fleet.finish(sweep, 1200)
    assert sorted(path for file in out.iterdir() for path in file.read_text().split()) == sorted(sizes)
    return [count / sum(sizes.values()) for count in fleet.transferred()]
