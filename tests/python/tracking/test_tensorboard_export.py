"""A running TensorBoard shows what later exports add, with each of its two readers."""

import json
import re
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack, contextmanager

import numpy
import pytest

from support.scalars import python
from support.waiting import wait_until

pytestmark = pytest.mark.slow

# Its first attempt goes beyond its checkpoint and fails. The second one repeats a step with another value.
RESTARTING = """
import os, sys, time, bonfire
def wait_for(name):
    while not os.path.exists(f"{sys.argv[1]}/{name}"):
        time.sleep(0.05)
if bonfire.resume is None:
    for step in range(1, 7):
        bonfire.log(step=step, loss=step, **({} if step % 2 else {"rare": step}))
        if step == 2:
            open("state", "w").write("2")
            bonfire.save("state", step=2)
    wait_for("fail")
    sys.exit(1)
bonfire.log(step=3, loss=30)
wait_for("finish")
bonfire.log(step=4, loss=40, rare=40)
"""


class Board:
    def __init__(self, log):
        self.log = log

    def get(self, path, body=None, **query):
        """None while TensorBoard does not have it."""
        if not (found := re.search(r"http://127.0.0.1:\d+", self.log.read_text())):
            return None
        url = f"{found[0]}/data/plugin/{path}?{urllib.parse.urlencode(query)}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": "text/plain"})
        try:
            return json.load(urllib.request.urlopen(request))
        except urllib.error.HTTPError:
            return None

    def curves(self, trial):
        run = trial.replace("/", "-")
        tags = (self.get("scalars/tags") or {}).get(run, {})
        points = {tag: self.get("scalars/scalars", run=run, tag=tag) or [] for tag in tags}
        return {tag: [(step, value) for _, step, value in points[tag]] for tag in tags}

    def wait_for(self, trial, expected):
        wait_until(lambda: self.curves(trial) == expected, 60, details=lambda: (self.curves(trial), expected))

    def sessions(self):
        """The rows of the HParams tab by their runs."""
        request = {"allowedStatuses": ["STATUS_UNKNOWN"], "sliceSize": 100}
        groups = (self.get("hparams/session_groups", request) or {}).get("sessionGroups", [])
        return {group["name"]: group for group in groups}


@contextmanager
def tensorboards(logdir):
    """One with the reader in Rust, and one with the reader in Python."""
    logdir.mkdir(exist_ok=True)
    with ExitStack() as stack:
        boards = []
        for is_fast in ["true", "false"]:
            log = logdir.with_suffix(f".{is_fast}")
            options = [f"--logdir={logdir}", "--host=127.0.0.1", "--port=0", "--reload_interval=1"]
            command = [python(), "-m", "tensorboard.main", *options, f"--load_fast={is_fast}"]
            process = stack.enter_context(subprocess.Popen(command, stderr=stack.enter_context(log.open("w"))))
            stack.callback(process.terminate)
            boards.append(Board(log))
        yield boards


def curves(project, trial):
    found = {}
    for point in project.json("trial", "metrics", trial):
        found.setdefault(point["key"], []).append((point["step"], float(numpy.float32(point["value"]))))
    return found


def check(boards, project, trial):
    expected = curves(project, trial)
    assert expected
    for board in boards:
        board.wait_for(trial, expected)


def contents(logdir):
    return {file: file.read_bytes() for file in logdir.glob("*/*")}


def export(project, *words):
    """Checks that no byte changes."""
    before = contents(project.path / "logs")
    document = project.json(*words, "logs", "--format", "tensorboard")
    assert all(file.read_bytes().startswith(content) for file, content in before.items())
    return document


def records(content):
    while content:
        length = 16 + int.from_bytes(content[:8], "little")
        yield content[:length]
        content = content[length:]


def test_later_exports_add_to_whole_old_and_cut_files(project):
    logs = project.path / "logs"
    search = {"sampler": {"kind": "grid"}, "parameters": {"optimizer.lr": {"values": [0.01, 0.03, 0.1]}}}
    sweep = project.json("run", project.model(search=search))
    trials = [trial["trial"] for trial in sweep["trials"]]
    runs = [trial.replace("/", "-") for trial in trials]
    first = export(project, "sweep", "export", sweep["sweep"])
    assert first["trials"] == 3 and first["added"] == first["points"] > 0
    before = contents(logs)
    assert export(project, "sweep", "export", sweep["sweep"])["added"] == 0 and contents(logs) == before

    # Earlier releases wrote the same file without hyperparameters. A killed export ends within a record.
    _, old, cut = (logs / run / "events.out.tfevents.0.bonfire" for run in runs)
    old.write_bytes(b"".join(record for record in records(before[old]) if b"_hparams_" not in record))
    cut.write_bytes(before[cut][:-100])

    with tensorboards(logs) as boards:
        for trial in trials[:2]:
            check(boards, project, trial)
        for board in boards:
            wait_until(lambda board=board: board.curves(trials[2]), 60)
        for trial in trials:
            project.run("trial", "resume", trial, "--epochs", 4)
            project.wait_for(trial)
        export(project, "trial", "export", trials[0])
        export(project, "sweep", "export", sweep["sweep"])
        for trial in trials:
            check(boards, project, trial)
        assert [sorted(board.sessions()) for board in boards] == [runs] * 2

    # Only a new TensorBoard reads the changed hyperparameters.
    with tensorboards(logs) as boards:
        for trial, run in zip(sweep["trials"], runs, strict=True):
            check(boards, project, trial["trial"])
            for board in boards:
                row = board.sessions()[run]
                assert (trial["parameters"] | {"train.epochs": 4, "model.kind": "mlp"}).items() <= row[
                    "hparams"
                ].items()
                last = {value["name"]["tag"]: value["value"] for value in row["metricValues"]}
                assert last == {key: curve[-1][1] for key, curve in curves(project, trial["trial"]).items()}


def test_a_parameter_has_one_type_in_all_trials(project):
    search = {"sampler": {"kind": "grid"}, "parameters": {"optimizer.clip_norm": {"values": ["none", 1.5]}}}
    export(project, "sweep", "export", project.json("run", project.model(search=search))["sweep"])
    with tensorboards(project.path / "logs") as boards:
        wait_until(lambda: len(boards[1].sessions()) == 2, 60)
        assert {row["hparams"]["optimizer.clip_norm"] for row in boards[1].sessions().values()} == {"none", "1.5"}


def test_repeated_steps_replace_the_old_ones(project):
    project.write("train.py", RESTARTING)
    command = [sys.executable, "train.py", str(project.path)]
    spec = project.spec(command=command, files=["train.py"], retry={"attempts": 2})
    trial = project.run("sweep", "submit", spec).strip() + "/0"
    wait_until(lambda: project.attempt("trial", "show", trial).returncode == 0, 60)

    with tensorboards(project.path / "logs") as boards:
        for last_loss, signal in [((6, 6), "fail"), ((3, 30), "finish"), ((4, 40), "end")]:
            wait_until(lambda last_loss=last_loss: curves(project, trial).get("loss", [])[-1:] == [last_loss], 60)
            export(project, "trial", "export", trial)
            check(boards, project, trial)
            if signal == "fail":
                wait_until(lambda: project.json("trial", "show", trial)["checkpoints"], 60)
            project.write(signal, "")
    assert curves(project, trial) == {"loss": [(1, 1), (2, 2), (3, 30), (4, 40)], "rare": [(2, 2), (4, 40)]}
