"""P1 to P4: images and texts per second with a pretrained network, beside PyTorch. Prints one JSON object per line."""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any

import samples
import timm
import torch
from peers import image_features, read_images, text_features

from transformers import AutoModel, AutoTokenizer

BONFIRE = os.environ["BONFIRE_BIN"]
NETWORKS = {"images": "timm/resnet18.a1_in1k", "texts": "sentence-transformers/all-MiniLM-L6-v2"}
# The data, the trained part and the number of rows.
FIGURES = {"P1": ("images", "head", 300), "P2": ("texts", "head", 2_000), "P3": ("images", "all", 120)}
FIGURES["P4"] = ("texts", "all", 400)
BATCH = 16
THREADS = len(os.sched_getaffinity(0))
# Not measured, because they allocate memory.
FIRST_STEPS = 2


def bonfire_speed(folder: Path, data: str, part: str, rows: int) -> float:
    """With `head`, this includes reading the weights and the rows, and storing the features."""
    column = {"image": {"column": "image"}} if data == "images" else {"text": {"column": "text", "context": 128}}
    spec: dict[str, Any] = {"kind": "sweep", "version": 1, "name": data, "task": "classification"}
    spec["data"] = {"dataset": "./images" if data == "images" else "./texts.csv", "label": "label", "batch": BATCH}
    spec["data"] |= column
    spec["model"] = {"kind": "pretrained", "name": NETWORKS[data], "train": part}
    spec["train"] = {"epochs": 1, "log_every": 1}
    (folder / "spec.yaml").write_text(json.dumps(spec))
    with tempfile.TemporaryDirectory() as fleet:
        place = ["--data", fleet, "--quiet"]
        subprocess.check_output([BONFIRE, "run", folder / "spec.yaml", "--slots=1", *place])
        trial, points = (
            json.loads(subprocess.check_output([BONFIRE, "trial", *command, "last", "-o", "json", *place]))
            for command in [["show"], ["metrics", "--key=train.loss"]]
        )
    steps = [datetime.fromisoformat(point["time"]) for point in points]
    if part == "head":
        return rows / (steps[0] - datetime.fromisoformat(trial["attempt_history"][0]["started"])).total_seconds()
    steps = steps[FIRST_STEPS - 1 : rows * 4 // 5 // BATCH]
    return BATCH * (len(steps) - 1) / (steps[-1] - steps[0]).total_seconds()


def training_speed(body: Any, width: int, batches: list[Callable[[], Any]]) -> float:
    head = torch.nn.Linear(width, 10)
    parameters = [*body.parameters(), *head.parameters()]
    optimizer, ends = torch.optim.AdamW(parameters, lr=1e-4), []
    for features in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(head(features()), torch.arange(BATCH) % 10).backward()
        torch.nn.utils.clip_grad_norm_(parameters, 1.0)
        optimizer.step()
        ends.append(time.monotonic())
    return BATCH * (len(ends) - FIRST_STEPS) / (ends[-1] - ends[FIRST_STEPS - 1])


def pytorch_speed(folder: Path, data: str, part: str, rows: int) -> float:
    """Like bonfire, it sorts the texts by length for features, and keeps the statistics of batch normalisation."""
    files, texts = sorted(folder.glob("images/*/*")), [text for text, _ in samples.fortunes()[:rows]]
    if data == "images":
        body = timm.create_model(f"hf-hub:{NETWORKS[data]}", pretrained=True, num_classes=0).eval()
        body = body.to(memory_format=torch.channels_last)
    else:
        body, tokenizer = AutoModel.from_pretrained(NETWORKS[data]), AutoTokenizer.from_pretrained(NETWORKS[data])
    if part == "head":
        texts.sort(key=len)
        began = time.monotonic()
        with torch.inference_mode():
            for at in range(0, rows, BATCH):
                if data == "images":
                    image_features(body, files[at : at + BATCH])
                else:
                    text_features(body, tokenizer, texts[at : at + BATCH])
        return rows / (time.monotonic() - began)

    def batch(at: int) -> Callable[[], Any]:
        if data == "texts":
            return lambda: text_features(body.train(), tokenizer, texts[at : at + BATCH])
        images = read_images(body, files[at : at + BATCH]).to(memory_format=torch.channels_last)
        return lambda: body(images)

    width = body.num_features if data == "images" else body.config.hidden_size
    return training_speed(body, width, [batch(at) for at in range(0, rows * 4 // 5, BATCH)])


def measure(figure: str, pairs: int) -> dict[str, Any]:
    (data, part, rows), load = FIGURES[figure], os.getloadavg()[0]
    ours: list[float] = []
    theirs: list[float] = []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        if data == "images":
            samples.write_crops(folder / "images", rows, seed=1)
        else:
            samples.write_texts(folder / "texts.csv", samples.fortunes()[:rows])
        for pair in range(pairs):
            for speeds, speed in [(ours, bonfire_speed), (theirs, pytorch_speed)][:: -1 if pair % 2 else 1]:
                speeds.append(speed(folder, data, part, rows))
    ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
    return {
        "name": f"{figure} {data}, {'frozen' if part == 'head' else 'training'}",
        "value": statistics.median(ours),
        "unit": f"{data}/s",
        "peer": "PyTorch",
        "peer_value": statistics.median(theirs),
        "ratio": statistics.median(ratios),
        "ratio_low": min(ratios),
        "runs": pairs,
        "load": load,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("figures", nargs="*", default=list(FIGURES), metavar="ID")
    parser.add_argument("--pairs", type=int, default=3)
    arguments = parser.parse_args()
    if unknown := set(arguments.figures) - set(FIGURES):
        parser.error(f"unknown: {', '.join(unknown)}; the IDs are {', '.join(FIGURES)}")
    torch.set_num_threads(THREADS)
    for figure in arguments.figures:
        print(json.dumps(measure(figure, arguments.pairs)), flush=True)


if __name__ == "__main__":
    main()
