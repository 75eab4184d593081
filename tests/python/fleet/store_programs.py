"""A program that writes checkpoints and files to a store, and their check."""

import json
import random
import sys

FILES = "/api/2.0/mlflow-artifacts/artifacts"
# It saves in each epoch, until the last one or until the file END exists. If it continues, it checks what it gets.
PROGRAM = """
import os, random, sys, time, bonfire
def content(epoch):
    return b"%8d" % epoch + random.Random(epoch % 5).randbytes(int(os.environ["BYTES"]))
epoch = 0
if bonfire.resume:
    saved = bonfire.resume.read_bytes()
    epoch = int(saved[:8])
    assert saved == content(epoch)
while epoch < int(os.environ["EPOCHS"]) and not (epoch and os.path.exists(os.environ["END"])):
    epoch += 1
    with open("state", "wb") as file:
        file.write(content(epoch))
    bonfire.log(epoch=epoch, loss=1 / epoch)
    bonfire.save("state", epoch=epoch)
    time.sleep(float(os.environ["PAUSE"]))
"""


def program(fleet, size, epochs, pause=0.0):
    (fleet.folder / "train.py").write_text(PROGRAM)
    (fleet.folder / "end").unlink(missing_ok=True)
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "saves",
        "command": [sys.executable, "train.py"],
        "files": ["train.py"],
        "keep": [],
        "env": {"BYTES": size, "EPOCHS": epochs, "PAUSE": pause, "END": str(fleet.folder / "end")},
    }
    (fleet.folder / "saves.yaml").write_text(json.dumps(spec))
    return "saves.yaml"


def check_checkpoints(fleet, size, run=None):
    """Reads all checkpoints of the last sweep."""
    run = run or fleet.run
    checkpoints = json.loads(run("checkpoint", "list", "last", "-o", "json"))
    assert checkpoints
    for checkpoint in checkpoints:
        run("checkpoint", "export", checkpoint["checkpoint"], str(fleet.folder / "exported"))
        epoch = checkpoint["epoch"]
        is_right = (fleet.folder / "exported").read_bytes() == b"%8d" % epoch + random.Random(epoch % 5).randbytes(size)
        assert is_right, checkpoint
