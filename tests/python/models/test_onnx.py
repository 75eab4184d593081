"""Exported models give the same predictions in ONNX Runtime."""

import csv
import json
import random
from pathlib import Path

import numpy as np
import onnxruntime
import pytest

from support.fleet import fleet


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("onnx")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        yield running


def mixed(path):
    """Numbers with gaps, categories, a text, and two labels."""
    draw = random.Random(0)
    with path.open("w", newline="") as file:
        rows = csv.writer(file)
        rows.writerow(["size", "town", "note", "kind", "price"])
        for _ in range(400):
            size, town = draw.uniform(0, 100), draw.choice(["bonn", "köln", "ulm"])
            is_large = size + 20 * (town == "ulm") > 60
            note = " ".join(draw.choices(["fine", "good"] if is_large else ["bad", "poor"], k=3))
            gap = draw.random() < 0.1
            rows.writerow(["" if gap else f"{size:.3f}", town, note, "large" if is_large else "small", 3 * size])


def train(server, name, spec):
    (server.folder / f"{name}.yaml").write_text(f"kind: sweep\nversion: 1\nname: {name}\n{spec}")
    server.run("run", str(server.folder / f"{name}.yaml"), "--quiet")
    exported = server.folder / f"{name}.onnx"
    server.run("checkpoint", "export", "last/0", str(exported), "--best", "--format", "onnx")
    return onnxruntime.InferenceSession(exported), json.loads(exported.with_suffix(".json").read_text())


def predicted(server, name, rows):
    to = server.folder / f"{name}.jsonl"
    server.run("predict", "last/0", str(rows), str(to))
    return [json.loads(line) for line in to.read_text().splitlines()]


def compare(found, expected):
    if "class" in found:
        assert list(found["class"]) == [row["prediction"] for row in expected]
        probabilities = [[value for name, value in row.items() if name != "prediction"] for row in expected]
        assert found["probabilities"] == pytest.approx(np.array(probabilities), abs=1e-5)
    else:
        assert found["value"] == pytest.approx(np.array([row["prediction"] for row in expected]), rel=1e-4, abs=1e-3)


def answers(session, inputs):
    return dict(zip([output.name for output in session.get_outputs()], session.run(None, inputs), strict=True))


@pytest.mark.parametrize(
    ("name", "spec"),
    [
        ("classes", "task: classification\nmodel: { kind: mlp, hidden: [16, 8], activation: gelu, norm: batch }"),
        ("numbers", "task: regression\nmodel: { kind: mlp, hidden: [16], activation: silu, norm: layer }"),
    ],
)
def test_tables(server, name, spec):
    rows = server.folder / "mixed.csv"
    mixed(rows)
    label = "kind" if name == "classes" else "price"
    data = f"data: {{ dataset: {rows}, label: {label}, features: [size, town] }}\ntrain: {{ epochs: 3 }}\n"
    session, _ = train(server, name, data + spec)
    with rows.open() as file:
        table = list(csv.DictReader(file))
    inputs = {
        "size": np.array([float(row["size"] or "nan") for row in table]),
        "town": np.array([row["town"] for row in table], dtype=object),
    }
    compare(answers(session, inputs), predicted(server, name, rows))


def test_texts(server):
    rows = server.folder / "mixed.csv"
    mixed(rows)
    spec = f"""
data: {{ dataset: {rows}, label: kind, text: {{ column: note, context: 16 }} }}
task: classification
model: {{ kind: transformer, layers: 2, heads: 2, width: 16 }}
train: {{ epochs: 2 }}
"""
    session, _ = train(server, "texts", spec)
    with rows.open() as file:
        texts = [row["note"].encode()[:16] for row in csv.DictReader(file)]
    tokens = np.array([list(text) + [256] * (16 - len(text)) for text in texts], dtype=np.int64)
    compare(answers(session, {"note": tokens}), predicted(server, "texts", rows))


@pytest.mark.parametrize("norm", ["batch", "layer"])
def test_images(server, norm):
    """Rows of pixels, as the example with a convolutional network has them."""
    pixels = np.random.default_rng(0).integers(0, 16, (200, 64))
    rows = server.folder / "images.jsonl"
    label = ["light" if row.mean() > 7.5 else "dark" for row in pixels]
    lines = [json.dumps({"image": row.tolist(), "label": name}) for row, name in zip(pixels, label, strict=True)]
    rows.write_text("\n".join(lines))
    spec = f"""
data: {{ dataset: {rows}, label: label, image: {{ column: image, shape: [1, 8, 8] }} }}
task: classification
model: {{ kind: cnn, channels: [4, 6], hidden: 8, norm: {norm}, activation: gelu }}
train: {{ epochs: 2 }}
"""
    session, _ = train(server, f"images-{norm}", spec)
    found = answers(session, {"image": pixels.astype(np.float32)})
    compare(found, predicted(server, f"images-{norm}", rows))


def test_language_models(server):
    """The loss on the last tenth of the text, which validates, is that of the trial."""
    text = Path("configs/data/moby_dick.txt").read_bytes()[:60_000]
    (server.folder / "text.txt").write_bytes(text)
    spec = """
data: { dataset: text.txt, text: { column: text, context: 32 }, split: { train: 0.9, valid: 0.1 } }
task: language_model
model: { kind: transformer, layers: 2, heads: 2, width: 16 }
train: { epochs: 1 }
"""
    session, about = train(server, "language", spec)
    rest = np.frombuffer(text, np.uint8)[54_000:].astype(np.int64)
    windows = (len(rest) - 1) // 32
    tokens, following = (rest[start : start + 32 * windows].reshape(windows, 32, 1) for start in [0, 1])
    logits = answers(session, {"text": tokens[:, :, 0]})["logits"].astype(np.float64)
    of_all = np.log(np.exp(logits).sum(-1, keepdims=True))
    loss = (of_all - np.take_along_axis(logits, following, -1)).mean()
    assert loss == pytest.approx(about["metrics"]["valid.loss"], abs=1e-4)
