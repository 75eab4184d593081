"""The models and the data of defaults.py."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy

DATA = Path(__file__).resolve().parents[2] / "configs/data"
CONTEXT = 64


@dataclass
class Case:
    model: dict[str, Any]
    rows: int  # a fifth of them are validation rows
    batch: int
    epochs: int
    optimizer: dict[str, float] = field(default_factory=lambda: {"weight_decay": 1e-4})

    def spec(self, workers: int) -> dict[str, Any]:
        data: dict[str, Any] = {"batch": self.batch, "split": {"train": 0.8, "valid": 0.2}}
        kind = self.model["kind"]
        if kind == "transformer":
            data |= {"dataset": "./text.txt", "text": {"column": "text", "context": CONTEXT}}
        elif kind == "pretrained":
            data |= {"dataset": "./images", "label": "label", "image": {"column": "image"}}
        else:
            image = {"column": "image", "shape": [1, 28, 28]}
            data |= {"dataset": "./images.parquet", "label": "label", "image": image}
        return {
            "kind": "sweep",
            "version": 1,
            "name": "defaults",
            "task": "language_model" if kind == "transformer" else "classification",
            "data": data,
            "model": self.model if kind == "pretrained" else {**self.model, "dropout": 0.0},
            "optimizer": self.optimizer,
            "train": {"epochs": self.epochs},
            "resources": {"workers": workers},
        }


def transformer(layers: int, width: int) -> dict[str, Any]:
    return {"kind": "transformer", "layers": layers, "width": width, "heads": 4}


CASES = {
    "cnn-32-64": Case({"kind": "cnn", "channels": [32, 64]}, 30_000, 128, 1),
    "transformer-256": Case(transformer(2, 256), 2_000, 32, 1),
    "resnet-18": Case({"kind": "pretrained", "name": "timm/resnet18.a1_in1k", "train": "all"}, 240, 16, 1),
    "nanogpt": Case(transformer(4, 128), 15_000, 12, 2, {"weight_decay": 0.1}),
    "mlp": Case({"kind": "mlp", "hidden": [128, 64]}, 30_000, 64, 4),
    "wide-mlp": Case({"kind": "mlp", "hidden": [1024, 1024]}, 30_000, 128, 4),
    "cnn": Case({"kind": "cnn", "channels": [16, 32]}, 30_000, 128, 4),
    "transformer": Case(transformer(2, 128), 2_000, 32, 4),
}


def write_data(case: Case) -> None:
    """Writes the rows into the working directory, for PyTorch as rows.npz."""
    if case.model["kind"] == "transformer":
        book = (DATA / "moby_dick.txt").read_text().encode("ascii", "ignore")
        text = numpy.resize(numpy.frombuffer(book, numpy.uint8), case.rows * CONTEXT + 1)
        Path("text.txt").write_bytes(text.tobytes())
        numpy.savez("rows", inputs=text[:-1].reshape(-1, CONTEXT), labels=text[1:].reshape(-1, CONTEXT))
        return

    # The digits, enlarged to 28 x 28 and with noise.
    digits = numpy.resize(numpy.loadtxt(DATA / "digits.csv", int, delimiter=",", skiprows=1), (case.rows, 65))
    nearest = numpy.arange(28) * 8 // 28
    enlarged = digits[:, :64].reshape(-1, 8, 8)[:, nearest][:, :, nearest]
    images = (8 * enlarged + numpy.random.default_rng(1).integers(127, size=enlarged.shape)).astype(numpy.uint8)
    labels = digits[:, 64]

    # The timed script for PyTorch also imports this module, and needs neither package.
    import pyarrow.parquet
    from PIL import Image

    if case.model["kind"] == "pretrained":
        for number, (image, label) in enumerate(zip(images, labels, strict=True)):
            Path(f"images/{label}").mkdir(parents=True, exist_ok=True)
            Image.fromarray(image).resize((256, 256)).save(f"images/{label}/{number}.jpg")
    else:
        table = pyarrow.table({"image": [image.tobytes() for image in images], "label": labels})
        pyarrow.parquet.write_table(table, "images.parquet")
        numpy.savez("rows", inputs=images[:, None], labels=labels)
