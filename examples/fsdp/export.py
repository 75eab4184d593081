"""Converts a checkpoint of train.py into a folder that transformers loads, with one safetensors file.

    bonfire checkpoint export best checkpoint --best
    python3 export.py checkpoint model

Only one tensor is in memory at a time.
"""

import argparse
import json
import shutil
import warnings
from pathlib import Path

import torch
import torch.distributed.checkpoint as dcp

parser = argparse.ArgumentParser()
parser.add_argument("checkpoint", type=Path)
parser.add_argument("output", type=Path, help="a new folder")
args = parser.parse_args()
warnings.filterwarnings("ignore", "torch.distributed is disabled")

stored = dcp.FileSystemReader(args.checkpoint).read_metadata().state_dict_metadata
# The output layer of GPT-2 is its embedding.
shapes = {
    key.removeprefix("model."): tensor.size
    for key, tensor in stored.items()
    if key.startswith("model.") and key != "model.lm_head.weight"
}

# The format is the length of a JSON header, the header, and the bytes of all tensors.
header: dict[str, object] = {"__metadata__": {"format": "pt"}}
end = 0
for name, shape in shapes.items():
    start, end = end, end + 4 * shape.numel()
    header[name] = {"dtype": "F32", "shape": list(shape), "data_offsets": [start, end]}
text = json.dumps(header).encode()
text += b" " * (-len(text) % 8)

others = shutil.ignore_patterns("*.distcp", ".metadata")
shutil.copytree(args.checkpoint, args.output, ignore=others)
with (args.output / "model.safetensors").open("wb") as file:
    file.write(len(text).to_bytes(8, "little") + text)
    for name, shape in shapes.items():
        tensor = torch.empty(shape)
        dcp.load({"model": {name: tensor}}, checkpoint_id=args.checkpoint, no_dist=True)
        file.write(tensor.numpy().data)
