"""Lets three coordinators of a released binary store as many kinds of state as users reach, and then kills them.

    PYTHONPATH=tests scripts/python.sh tests/released/write_group.py BINARY FOLDER

FOLDER gets their data directories, a backup, and the inputs that the tests need. record.py packs it.
"""

import json
import random
import shutil
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.lab import build_stand_in
from support.released import MEMBERS, StoredFleet, ports_of_members
from support.waiting import wait_until

# Trains four epochs, and saves after each. With a second argument, its first start hangs after two epochs.
TRAIN = """
first=1
[ -z "$BONFIRE_RESUME" ] || first=$(($(cat "$BONFIRE_RESUME") + 1))
for epoch in $(seq $first 4); do
  if [ $epoch = 3 ] && [ $first = 1 ] && [ -n "$2" ]; then exec sleep 600; fi
  echo "x is $1 in epoch $epoch"
  echo $epoch > "$BONFIRE_SAVES/$epoch"
  echo "{\\"epoch\\": $epoch, \\"loss\\": $(($1 * $1 * 10 - epoch))}" >> "$BONFIRE_METRICS"
  echo "{\\"epoch\\": $epoch, \\"checkpoint\\": \\"$BONFIRE_SAVES/$epoch\\"}" >> "$BONFIRE_METRICS"
done
mkdir -p out && echo "$1 from epoch $first" > out/result.txt
"""
LOSS = {"metric": "loss", "goal": "minimize"}
RATE = {"optimizer.lr": {"min": 0.001, "max": 0.1, "log": True}}
CONSTANT_RATE = {"schedule": {"kind": "constant", "warmup": 0}}
POPULATION = {"kind": "pbt", "population": 3, "interval": 1, "quantile": 0.4}
NOOP = {"model": {"kind": "noop"}, "train": {"epochs": 9}}
X = {"model.x": {"min": 0.0, "max": 1.0}}
NETWORK = {
    "data": {"dataset": "./flowers.csv", "label": "species", "batch": 32},
    "task": "classification",
    "model": {"kind": "mlp", "hidden": [4]},
    "train": {"epochs": 4, "seed": 3},
}


class Writer(StoredFleet):
    def spec(self, name: str, *parts: dict[str, Any], **more: Any) -> dict[str, Any]:
        spec = {"kind": "sweep", "version": 1, "name": name}
        for part in *parts, more:
            spec |= part
        return spec

    def write(self, name: str, *specs: dict[str, Any]) -> str:
        (self.folder / f"inputs/{name}.yaml").write_text("\n---\n".join(map(json.dumps, specs)))
        return f"{name}.yaml"

    def submit(self, name: str, *parts: dict[str, Any], **more: Any) -> str:
        print(name, flush=True)
        return self.json("sweep", "submit", self.write(name, self.spec(name, *parts, **more)))["sweep"]

    def complete(self, name: str, *parts: dict[str, Any], **more: Any) -> str:
        return self.wait(self.submit(name, *parts, **more))

    def wait(self, sweep: str, state: str = "completed") -> str:
        """Waits until a sweep has this state, and runs no trial."""

        def has_state() -> bool:
            document = self.get(f"/v1/sweeps/{sweep}")
            return document["state"] == state and all(trial["state"] != "running" for trial in document["trials"])

        wait_until(has_state, 120, details=lambda: self.get(f"/v1/sweeps/{sweep}"))
        return sweep

    def wait_for_checkpoint(self, trial: str, epoch: int = 2) -> None:
        def is_saved() -> bool:
            saved = self.get(f"/v1/trials/{trial}/checkpoints")
            return isinstance(saved, list) and any(checkpoint["epoch"] >= epoch for checkpoint in saved)

        wait_until(is_saved, 120, details=lambda: self.get(f"/v1/trials/{trial}"))

    def start_worker(self, name: str, *flags: str, **variables: str) -> None:
        words = ["worker", f"--name={name}", f"--data=../{name}", f"--labels=name={name}", "--address=127.0.0.1"]
        words += [f"--shared={self.folder}", f"--coordinator={self.address}", f"--token={self.token}", *flags]
        self.spawn(name, *words, environment={**self.environment, **variables})
        wait_until(lambda: self.state_of(name) not in (None, "lost", "away"), 60, details=self.logs)

    def state_of(self, worker: str) -> str | None:
        return next((one["state"] for one in self.json("fleet", "list") if one.get("worker") == worker), None)

    def start_all(self, settings: str, **snapshot_bytes: int) -> None:
        for name in MEMBERS:
            config = self.folder / f"{name}.toml"
            config.write_text(f"{settings}snapshot_log_bytes = {snapshot_bytes.get(name, 1 << 24)}\n")
            self.start_member(name, "--config", config, "--token", self.token)
        wait_until(self.is_ready, 120, details=self.logs)


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()


def program(*values: int, hangs: bool = False, **search: Any) -> dict[str, Any]:
    grid = {"objective": LOSS, "sampler": {"kind": "grid"}, "parameters": {"x": {"values": values}}}
    command = ["sh", "train.sh", "{x}", *(["hang"] if hangs else [])]
    return {"command": command, "files": ["train.sh"], "search": grid | search}


def job(line: str, *arguments: str) -> dict[str, Any]:
    return {"command": ["sh", "-c", line, *arguments], "files": []}


def on(worker: str, **more: Any) -> dict[str, Any]:
    return {"resources": {"labels": {"name": worker}, **more}}


def write_inputs(folder: Path) -> None:
    numbers = random.Random(1)
    kinds = [(1.4, 0.2, "white", "setosa"), (4.3, 1.3, "blue", "versicolor"), (5.5, 2.0, "red", "virginica")]
    rows = [f"{numbers.gauss(a, 0.4):.2f},{numbers.gauss(b, 0.1):.2f},{c},{d}\n" for a, b, c, d in kinds * 40]
    (folder / "flowers.csv").write_text("length,width,colour,species\n" + "".join(rows))
    (folder / "train.sh").write_text(TRAIN)


def searches(fleet: Writer) -> None:
    for scheduler, sampler in ("asha", "tpe"), ("hyperband", "random"), ("median", "gp"), ("auto", "cmaes"):
        search = {"scheduler": {"kind": scheduler}, "sampler": {"kind": sampler}, "limit": {"trials": 6}}
        earlier = fleet.complete(scheduler, NOOP, search=search | {"parameters": X})
    fleet.run("sweep", "edit", earlier, "--set=search.limit.trials=8", "--set=search.parameters.model.x.max=0.5")
    fleet.wait(earlier)
    search = {"from": [earlier], "start": [{"model.x": 0.3}], "limit": {"trials": 2, "time": "1h"}}
    fleet.complete("informed", NOOP, search=search | {"parameters": X})
    objective = {"metric": "valid.loss", "goal": "minimize", "stop_at": 5.0}
    fleet.complete("reached", NOOP, search={"objective": objective, "limit": {"trials": 9}, "parameters": X})

    fleet.complete("population", NETWORK, CONSTANT_RATE, search={"scheduler": POPULATION, "parameters": RATE})
    objectives = [{"metric": "valid.accuracy"}, {"metric": "model.parameters"}]
    search = {"objectives": objectives, "require": ["metrics.model.parameters <= 50"], "limit": {"trials": 2}}
    fleet.complete("front", NETWORK, search=search | {"parameters": {"model.hidden[0]": {"values": [2, 8]}}})
    search = {"limit": {"trials": 2}, "confirm": {"trials": 2, "seeds": 2}}
    search["parameters"] = {"model.depth": {"min": 1, "max": 3}}
    data = {"dataset": "./flowers.csv", "label": "species", "split": {"test": 0.2}}
    trees = fleet.complete("trees", NETWORK, data=data, model={"kind": "trees"}, search=search)
    fleet.run("model", "register", trees, "forest")
    fleet.run("trial", "refit", trees)


def longer_training(fleet: Writer) -> None:
    tracking = {"experiment": "garden", "tags": {"season": "autumn"}}
    sweep = fleet.complete("network", NETWORK, checkpoint={"keep": {"every": 4}}, tracking=tracking)
    fleet.run("model", "register", sweep, "flowers", "--alias=production")
    fleet.run("run", "network.yaml", "--resume", "--set=train.epochs=16")
    fleet.run("trial", "resume", f"{sweep}/0", "--epochs=18")
    fleet.wait(sweep)
    fleet.run("trial", "fork", f"{sweep}/0", "--epochs=20", "--set=optimizer.lr=0.01")
    fleet.wait(sweep)
    fleet.run("model", "register", f"{sweep}/1", "flowers")
    fleet.run("checkpoint", "delete", f"{sweep}/0@24")
    fleet.run("trial", "artifact", "add", f"{sweep}/0", "train.sh", "--name=notes/script.txt")
    fleet.complete("warm", NETWORK, model={**NETWORK["model"], "from": f"{sweep}/1"})
    fleet.run("checkpoint", "export", f"{sweep}/0@12", "../moved.safetensors", "--all")
    fleet.run("run", "network.yaml", "--name=imported", "--from-checkpoint=../moved.safetensors")
    fleet.complete("shared", NETWORK, resources={"workers": 2})


def programs(fleet: Writer, webhook: str) -> None:
    sweep = fleet.complete("grid", program(1, 2), notify={"url": webhook, "on": ["ended", "best"]})
    fleet.run("sweep", "send", sweep)
    fleet.run("trial", "repeat", f"{sweep}/1")
    tasks = {"sampler": {"kind": "grid"}, "parameters": {"task": {"values": [1, 2]}}}
    fleet.wait(fleet.submit("array", job("test $0 = 1", "{task}"), search=tasks, retry={"attempts": 1}), "failed")
    fleet.write("array", fleet.spec("array", job("echo $0 > task.txt", "{task}"), search=tasks, retry={"attempts": 1}))
    fleet.run("sweep", "retry", "array", "array.yaml")
    fleet.wait("array")
    fleet.wait(fleet.submit("ranks", job("test $RANK = 0 && sleep 600"), resources={"workers": 2}), "failed")
    fleet.wait(fleet.submit("slow", job("sleep 600"), limits={"time": "1s"}), "failed")
    fleet.complete("scattered", job("echo epoch 1 of 2"), resources={"slots": 2}, env={"MODE": "quick"})
    fleet.run("run", "--here", "--name=here", "--set=keep=[kept.txt]", "--", "sh", "-c", "echo kept > kept.txt")

    sweep = fleet.submit("stopped", program(1, 2, hangs=True))
    for number in 0, 1:
        fleet.wait_for_checkpoint(f"{sweep}/{number}")
    fleet.run("trial", "stop", f"{sweep}/0")
    wait_until(lambda: fleet.get(f"/v1/trials/{sweep}/0")["state"] == "cancelled")
    fleet.run("trial", "resume", f"{sweep}/0")
    wait_until(lambda: fleet.get(f"/v1/trials/{sweep}/0")["state"] == "completed")
    fleet.run("sweep", "cancel", sweep, "--save")
    fleet.wait(sweep, "cancelled")

    sweep = fleet.submit("yielding", program(1, hangs=True), on("small"))
    fleet.wait_for_checkpoint(f"{sweep}/0")
    fleet.complete("urgent", job("true"), on("small", priority=5, preempt=True))
    fleet.wait(sweep)
    fleet.complete("pooled", job("true"), resources={"labels": {"pool": "spare"}})


def pipelines(fleet: Writer) -> None:
    def steps(first_line: str) -> str:
        rows = {"command": ["sh", "-c", f"{first_line}; cp flowers.csv rows.csv"], "files": ["flowers.csv"]}
        data = {**NETWORK["data"], "dataset": "{inputs.rows}/rows.csv"}
        return fleet.write(
            "pipeline",
            fleet.spec("prepare", rows),
            fleet.spec("tune", program(1, 2), inputs={"rows": "prepare"}),
            fleet.spec("fit", NETWORK, data=data, inputs={"rows": "prepare"}),
            fleet.spec("report", job("ls $0 > list.txt", "{inputs.model}"), inputs={"model": "fit"}, after=["tune"]),
        )

    fleet.run("run", steps("true"))
    # The first step runs again with the same outputs, so the second one stays.
    fleet.run("run", steps("echo again"), "--resume")


def external_trials(fleet: Writer) -> None:
    search = {"objective": LOSS, "require": ["metrics.size <= 5"], "limit": {"trials": 9}}
    sweep = fleet.submit("external", trials="external", search=search | {"parameters": {"x": {"min": 0.0, "max": 1.0}}})
    for results in [["--at=1", "--value=3"], ["--value=2", "--metric=size=4"]], [["--failed", "--reason=no data"]], []:
        trial = fleet.json("trial", "ask", sweep)
        for result in results:
            fleet.run("trial", "tell", trial["trial"], f"--attempt={trial['attempt']}", *result)


def deletions(fleet: Writer) -> None:
    table = fleet.folder / "inputs/table.csv"
    for size in 1, 2, 3:
        table.write_text(f"id,size\n1,{size}\n2,7\n")
        fleet.run("dataset", "add", table.name)
    fleet.run("dataset", "delete", "table@" + fleet.get("/v1/datasets/table")["versions"][0])

    shutil.copy(table.with_name("flowers.csv"), table.with_name("weeds.csv"))
    sweep = fleet.complete("deleted", NETWORK, data={"dataset": "./weeds.csv", "label": "colour"})
    fleet.run("sweep", "delete", sweep)
    fleet.run("dataset", "delete", "weeds")
    fleet.run("gc")


def machines(fleet: Writer) -> None:
    gpus = {"LD_LIBRARY_PATH": str(fleet.folder), "STAND_IN_GPUS": "80,80", "STAND_IN_MACHINE": "rack"}
    fleet.start_worker("gpus", "--slots=2", **gpus)
    fleet.complete("on-gpu", job("sleep 3"), resources={"gpu": 1})
    fleet.run("fleet", "close", "gpus", "--gpu=0", "--reason=too hot")
    fleet.run("fleet", "drain", "gpus")
    fleet.run("fleet", "resume", "gpus")
    fleet.end("gpus")
    fleet.start_worker("gpus", "--slots=2", **gpus)

    for name in "broken", "removed":
        fleet.start_worker(name, "--slots=2", "--gpus=none")
    sweep = fleet.submit("moved", program(1, hangs=True), on("removed"))
    fleet.wait_for_checkpoint(f"{sweep}/0")
    fleet.submit("stranded", on("broken"), command=["sh", "-c", "touch started; exec sleep 60"], workdir="here")
    wait_until((fleet.folder / "inputs/started").exists, 120)
    for name in "broken", "removed":
        fleet.end(name, kill=True)
    wait_until(lambda: len(fleet.get("/v1/fleet")["lost"]) == 2, 120, details=lambda: fleet.get("/v1/fleet"))
    fleet.run("fleet", "remove", "removed")
    fleet.run("sweep", "cancel", sweep)


def deployments(fleet: Writer) -> None:
    for replicas in 2, 1:
        spec = {"kind": "deployment", "name": "garden", "model": "flowers@production", "replicas": replicas}
        fleet.run("apply", fleet.write("garden", spec))


def unfinished_work(fleet: Writer) -> None:
    """The names are those that support/released.py continues."""
    for name, flags in ("ann", ["--role=submitter", "--max-priority=2"]), ("gone", ["--role=user"]):
        created = fleet.execute([fleet.binary, "token", "create", name, *flags, "--data=../first"])
        (fleet.folder / f"inputs/{name}.token").write_text(created.stdout)
    fleet.execute([fleet.binary, "token", "revoke", "gone", "--data=../first"])
    anns = (fleet.folder / "inputs/ann.token").read_text().strip()
    wait_until(lambda: fleet.get("/v1/caller", token=anns) != 401)

    owners, fleet.token = fleet.token, anns
    sweep = fleet.submit("halted", program(1, hangs=True, limit={"time": "1000h"}))
    fleet.token = owners
    fleet.wait_for_checkpoint(f"{sweep}/0")
    fleet.run("sweep", "edit", sweep, "--set=resources.priority=1")
    fleet.run("sweep", "pause", sweep)
    fleet.wait(sweep, "paused")
    copy = job('cp "$0/out/result.txt" seen.txt', "{inputs.winner}")
    fleet.submit("follower", copy, inputs={"winner": sweep})

    # With one trial at a time, these searches go on in the same way each time.
    search = {"scheduler": {"kind": "asha", "eta": 2}, "limit": {"trials": 8, "parallel": 1}, "parameters": X}
    climbing = fleet.submit("climbing", model={"kind": "noop", "sleep": "100ms"}, train={"epochs": 4}, search=search)
    fleet.wait_for_checkpoint(f"{climbing}/3", 1)
    fleet.run("sweep", "pause", climbing)
    search = {"scheduler": POPULATION, "limit": {"parallel": 1}, "parameters": RATE}
    evolving = fleet.submit("evolving", NETWORK, CONSTANT_RATE, train={"epochs": 5}, search=search)
    fleet.wait_for_checkpoint(f"{evolving}/1")
    fleet.run("sweep", "pause", evolving)

    fleet.wait_for_checkpoint(fleet.submit("cut", program(2, hangs=True)) + "/0")
    endless = {"train": {"epochs": 100_000, "seed": 5}, "checkpoint": {"every": "2 epochs"}}
    fleet.wait_for_checkpoint(fleet.submit("killed", NETWORK, CONSTANT_RATE, endless) + "/0", 4)
    fleet.run("fleet", "close", "small", "--reason=new disks")
    search = {"sampler": {"kind": "tpe", "seed": 4}, "limit": {"trials": 12, "parallel": 1}, "parameters": X}
    fleet.submit("queued", NOOP, on("later"), train={"epochs": 1}, search=search)


def write_state(fleet: Writer, mlflow: Fleet, webhook: str) -> None:
    settings = f"""
notify = "{webhook}"
mlflow = "{mlflow.url}"
[[pools]]
name = "spare"
kind = "command"
max = 1
idle = "2s"
worker = ["{fleet.binary}", "worker"]
start = "$BONFIRE_WORKER >/dev/null 2>&1 &"
stop = "true"
[limits]
journal_bytes_max = 65536
worker_timeout_seconds = 15
"""
    fleet.start_all(settings, second=4096, third=4096)
    fleet.start_worker("large", "--slots=4", "--gpus=none")
    fleet.start_worker("small", "--slots=1", "--gpus=none")
    searches(fleet)
    longer_training(fleet)
    programs(fleet, webhook)

    for name in MEMBERS:
        fleet.end(name, kill=True)
    fleet.start_all(settings, third=4096)
    pipelines(fleet)
    external_trials(fleet)
    deletions(fleet)
    machines(fleet)
    deployments(fleet)
    unfinished_work(fleet)
    fleet.end("large", kill=True)
    done = fleet.execute([fleet.binary, "coordinator", "backup", "../fleet.backup", "--data=../second"])
    assert done.returncode == 0, done.stderr


def main(binary: str, target: str) -> None:
    # Jobs in place store their folder and their variables, so neither may say anything about this machine.
    folder = Path(tempfile.mkdtemp(prefix="fleet-"))
    (folder / "inputs").mkdir()
    (folder / "bonfire").symlink_to(Path(binary).absolute())
    write_inputs(folder / "inputs")
    build_stand_in(folder)

    webhook = HTTPServer(("127.0.0.1", 0), Webhook)
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    # A coordinator has MLflow's API, so it serves as the MLflow server.
    mlflow = Fleet(folder / "mlflow")
    mlflow.start_coordinator(name="mlflow", launcher=[binary])
    fleet = Writer(folder, MEMBERS, True, str(folder / "bonfire"))
    fleet.token = "0123456789abcdef" * 4
    fleet.environment = {"PATH": "/usr/bin:/bin", "HOME": str(folder)}
    fleet.environment |= {"MLFLOW_TRACKING_URI": mlflow.url, "MLFLOW_TRACKING_TOKEN": mlflow.token}
    try:
        with ports_of_members():
            write_state(fleet, mlflow, f"http://127.0.0.1:{webhook.server_port}/")
    finally:
        for name in list(fleet.processes):
            fleet.end(name, kill=True)
        mlflow.end("mlflow")

    (Path(target) / "inputs").mkdir(parents=True)
    inputs = [f"inputs/{name}" for name in ("flowers.csv", "killed.yaml", "ann.token", "gone.token")]
    for name in *MEMBERS, "fleet.backup", *inputs:
        shutil.move(folder / name, Path(target) / name)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main(*sys.argv[1:])
