"""How soon does the spec that `init` writes for a text have the validation loss of nanoGPT's recipe for CPUs?

usage: plain_text.py TEXT ...; the files are joined. Both sides read bytes, and validate on the last fifth. Each time
is that of a whole command. The recipe validates only once, at its end. Prints one JSON object.
"""

import json
import math
import os
import subprocess
import sys
import tempfile
import time
from datetime import datetime
from pathlib import Path

CONTEXT = 64
STEPS = 2_000
WARMUP_STEPS = 100


def train_recipe() -> None:
    """4 layers of 128, batches of 12 random windows, AdamW from 0.001 down to 0.0001. Prints the validation loss."""
    import torch

    from pytorch import Transformer

    torch.manual_seed(1)
    text = torch.tensor(list(Path("text.txt").read_bytes()))
    first_valid = len(text) * 4 // 5
    network = Transformer(4, 128, 4, CONTEXT, 0.0)
    matrices = [values for values in network.parameters() if values.ndim > 1]
    for values in matrices:
        torch.nn.init.normal_(values, std=0.02)
    vectors = [values for values in network.parameters() if values.ndim == 1]
    groups = [{"params": matrices, "weight_decay": 0.1}, {"params": vectors, "weight_decay": 0.0}]
    optimizer = torch.optim.AdamW(groups, betas=(0.9, 0.99), fused=True)

    def loss(windows: torch.Tensor) -> torch.Tensor:
        return torch.nn.functional.cross_entropy(network(windows[:, :-1]), windows[:, 1:].flatten())

    windows = text[:first_valid].unfold(0, CONTEXT + 1, 1)
    for step in range(STEPS):
        cooled = max(0, step - WARMUP_STEPS) / (STEPS - WARMUP_STEPS)
        for group in optimizer.param_groups:
            group["lr"] = min(1e-3 * (step + 1) / WARMUP_STEPS, 5.5e-4 + 4.5e-4 * math.cos(math.pi * cooled))
        optimizer.zero_grad()
        loss(windows[torch.randint(len(windows), (12,))]).backward()
        torch.nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        optimizer.step()

    valid = text[first_valid:].unfold(0, CONTEXT + 1, CONTEXT)
    with torch.inference_mode():
        print(sum(loss(part).item() * len(part) for part in valid.split(64)) / len(valid))


def main(files: list[str]) -> None:
    bonfire = os.path.abspath(os.environ["BONFIRE_BIN"])
    text = b"".join(Path(file).read_bytes() for file in files)
    load = os.getloadavg()[0]
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        Path("text.txt").write_text(text.decode("ascii", "ignore").replace("\r", ""))
        began = time.time()
        recipe = [sys.executable, "-c", "import plain_text; plain_text.train_recipe()"]
        loss = float(subprocess.check_output(recipe, env=os.environ | {"PYTHONPATH": sys.path[0]}))
        peer_time = time.time() - began

        began = time.time()
        for words in [["init", "text.txt"], ["run", "text.yaml", "--quiet"]]:
            subprocess.run([bonfire, *words], check=True, capture_output=True)
        shown = subprocess.check_output([bonfire, "trial", "metrics", "last", "--key=valid.loss", "-o", "json"])

    points = json.loads(shown)
    times = [datetime.fromisoformat(one["time"]).timestamp() - began for one in points if one["value"] <= loss]
    row = {
        "name": "a plain text",
        "value": round(times[0], 1) if times else None,
        "unit": "s",
        "peer": "nanoGPT's recipe",
        "peer_value": round(peer_time, 1),
        "ratio": round(peer_time / times[0], 2) if times else 0,
        "losses": [round(points[-1]["value"], 3), round(loss, 3)],
        "bytes": len(text),
        "load": round(load, 2),
    }
    print(json.dumps(row))


if __name__ == "__main__":
    main(sys.argv[1:] or sys.exit(__doc__))
