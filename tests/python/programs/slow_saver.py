"""Trains one weight, and overwrites its checkpoint slowly. It knows nothing of what runs it.

The second of 6 epochs is the best. If the file MARK does not exist, the script makes it and kills itself in the middle
of saving the fourth epoch.
"""

import argparse
import json
import os
import shutil
import signal
import time
from pathlib import Path

parser = argparse.ArgumentParser()
parser.add_argument("style", choices=["open", "append", "folder", "save-first"])
parser.add_argument("--lr", type=float)
parser.add_argument("--epochs", type=int)
parser.add_argument("--resume", type=Path)
args = parser.parse_args()
mark = Path(os.environ["MARK"])


def pieces(state):
    text = json.dumps(state)
    for start in range(0, len(text), 30):
        yield text[start : start + 30]
        time.sleep(0.1)
        if state["epoch"] == 4 and not mark.exists():
            mark.touch()
            os.kill(os.getpid(), signal.SIGKILL)


def save(state):
    last = Path("out/last")
    if args.style == "folder":
        shutil.rmtree(last, ignore_errors=True)
        last.mkdir()
        for number, piece in enumerate(pieces(state)):
            (last / str(number)).write_text(piece)
    elif args.style == "append":
        for number, piece in enumerate(pieces(state)):
            with last.open("a" if number else "w") as file:
                file.write(piece)
    else:
        with last.open("w", buffering=1) as file:
            for piece in pieces(state):
                file.write(piece)
                file.flush()


def load(path):
    return json.loads("".join(part.read_text() for part in (sorted(path.iterdir()) if path.is_dir() else [path])))


Path("out").mkdir(exist_ok=True)
state = load(args.resume) if args.resume else {"epoch": 0, "weight": 0.0, "best": 1.0}
while state["epoch"] < args.epochs:
    time.sleep(float(os.environ.get("EPOCH_SECONDS", "0")))
    state["epoch"] += 1
    state["weight"] += 2 * args.lr * (1 - state["weight"])
    loss = (state["weight"] - 0.2) ** 2
    if loss < state["best"]:
        state["best"] = loss
        Path("out/best").write_text(str(state["weight"]))
    if args.style == "save-first":
        save(state)
    print(f"epoch {state['epoch']} loss {loss:.8f}")
    if args.style != "save-first":
        save(state)
print(f"best weight {float(Path('out/best').read_text()):.8f}")
