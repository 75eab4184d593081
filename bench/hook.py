"""C3: what the hook adds to an optimiser step of 5 ms. Prints one JSON object."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

# Steps with and without the hook alternate in blocks within one trial, so both meet the same machine.
PROGRAM = """
import json, sys, time, torch
from torch.optim.optimizer import _global_optimizer_pre_hooks as hooks
weights = torch.zeros(8, requires_grad=True)
weights.grad, optimizer, ours, blocks = torch.ones(8), torch.optim.SGD([weights], 0.1), dict(hooks), []
assert ours
for block in range(60):
    hooks.clear() if block % 2 else hooks.update(ours)
    began = time.perf_counter()
    for _ in range(50):
        end = time.perf_counter() + 0.005
        while time.perf_counter() < end: pass
        optimizer.step()
    blocks.append((time.perf_counter() - began) / 50)
torch.save(weights, "last.pt")
with open(sys.argv[1], "w") as file: json.dump(blocks, file)
"""

with tempfile.TemporaryDirectory() as folder:
    result, load = Path(folder, "blocks.json"), os.getloadavg()[0]
    spec = {"kind": "sweep", "version": 1, "name": "hook", "checkpoint": {"files": "last.pt"}}
    Path(folder, "train.py").write_text(PROGRAM)
    Path(folder, "tune.yaml").write_text(json.dumps({**spec, "command": [sys.executable, "train.py", str(result)]}))
    subprocess.run(
        [os.environ["BONFIRE_BIN"], "run", "tune.yaml", "--quiet"], cwd=folder, check=True, stdout=sys.stderr
    )
    blocks = json.loads(result.read_text())
ratio = statistics.median(hooked / plain for hooked, plain in zip(blocks[::2], blocks[1::2], strict=True))
print(json.dumps({"name": "C3 a step of 5 ms with the hook, over one without", "ratio": ratio, "load": load}))
