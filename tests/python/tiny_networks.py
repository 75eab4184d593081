"""A tiny random network of each pretrained family, in the files of timm and transformers, and data for them."""

import json
import math
import random
import struct
import zlib
from pathlib import Path
from typing import Any

CLASSES = ["blue", "green", "red"]
SIDE = 32
WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *CLASSES, "the", "sky", "leaf", "rose", "is", "##s", ","]
TEXTS = ["The leafs, the roses", "sky", "Blue is unknown, is RED " * 9]

Shapes = dict[str, list[int]]


def write_weights(folder: Path, shapes: Shapes, only_zeros: bool = False) -> None:
    rng, data, end = random.Random(1), b"", 0
    entries: dict[str, Any] = {"__metadata__": {"format": "pt"}}
    for name, shape in shapes.items():
        is_scale = len(shape) == 1 and name.endswith(("weight", "running_var"))
        bound = math.sqrt(3 / math.prod(shape[1:])) if shape[1:] else 0.3
        count = math.prod(shape)
        entries[name] = {"dtype": "F32", "shape": shape, "data_offsets": [end, end := end + 4 * count]}
        if not only_zeros:
            data += struct.pack(f"<{count}f", *(is_scale + bound * (2 * rng.random() - 1) for _ in range(count)))
    text = json.dumps(entries).encode()
    with (folder / "model.safetensors").open("wb") as file:
        file.write(struct.pack("<Q", len(text)) + text + data)
        file.truncate(8 + len(text) + end)


def read_weights(file: Path) -> dict[str, tuple[list[int], tuple[float, ...]]]:
    """The shape and the values of each tensor."""
    content = file.read_bytes()
    start = 8 + int.from_bytes(content[:8], "little")
    header = json.loads(content[8:start])
    header.pop("__metadata__", None)
    return {
        name: (e["shape"], struct.unpack_from(f"<{math.prod(e['shape'])}f", content, start + e["data_offsets"][0]))
        for name, e in header.items()
    }


def write_resnet(folder: Path, bottleneck: bool = False, full_size: bool = False) -> Path:
    """With `full_size`, it has the shapes of ResNet-34 or ResNet-50, and only zeros."""
    blocks, channels, shapes = [2, 1, 1, 1], [4, 6, 8, 3 if bottleneck else 12], {}
    side = SIDE
    if full_size:
        blocks, channels, side = [3, 4, 6, 3], [64, 128, 256, 512], 224

    def conv(name: str, norm: str, size: int, inputs: int, outputs: int) -> None:
        shapes[f"{name}.weight"] = [outputs, inputs, size, size]
        shapes.update({f"{norm}.{part}": [outputs] for part in ["weight", "bias", "running_mean", "running_var"]})

    conv("conv1", "bn1", 7, 3, inputs := 64)
    for stage, inner in enumerate(channels):
        outputs = 4 * inner if bottleneck else inner
        for block in (f"layer{stage + 1}.{number}" for number in range(blocks[stage])):
            wide = [(1, inputs, inner), (3, inner, inner), (1, inner, outputs)]
            for number, sizes in enumerate(wide if bottleneck else [(3, inputs, inner), (3, inner, inner)], 1):
                conv(f"{block}.conv{number}", f"{block}.bn{number}", *sizes)
            if block.endswith(".0"):
                conv(f"{block}.downsample.0", f"{block}.downsample.1", 1, inputs, outputs)
            inputs = outputs
    images = {"input_size": [3, side, side], "crop_pct": 1.0, "mean": [0.5, 0.4, 0.3], "std": [0.2, 0.3, 0.4]}
    config = {"architecture": "resnet50" if bottleneck else "resnet18", "num_classes": 0, "pretrained_cfg": images}
    folder.mkdir(parents=True)
    (folder / "config.json").write_text(json.dumps(config | {"model_args": {"layers": blocks, "channels": channels}}))
    write_weights(folder, shapes, full_size)
    return folder


def write_bert(folder: Path, full_size: bool = False) -> Path:
    """With `full_size`, it has the shapes of BERT-base, and only zeros."""
    depth, heads, width, inner, positions, words = 2, 3, 12, 20, 40, len(WORDS)
    if full_size:
        depth, heads, width, inner, positions, words = 12, 12, 768, 3_072, 512, 30_522
    sizes = {"word": words, "position": positions, "token_type": 2}
    shapes = {f"embeddings.{name}_embeddings.weight": [size, width] for name, size in sizes.items()}
    layers = {"embeddings.LayerNorm": [width]}
    for layer in (f"encoder.layer.{number}" for number in range(depth)):
        square = ["self.query", "self.key", "self.value", "output.dense"]
        layers |= {f"{layer}.attention.{name}": [width, width] for name in square}
        layers |= {f"{layer}.intermediate.dense": [inner, width], f"{layer}.output.dense": [width, inner]}
        layers |= {f"{layer}.attention.output.LayerNorm": [width], f"{layer}.output.LayerNorm": [width]}
    for name, shape in layers.items():
        shapes |= {f"{name}.weight": shape, f"{name}.bias": shape[:1]}
    config = {"model_type": "bert", "num_hidden_layers": depth, "num_attention_heads": heads, "hidden_size": width}
    config |= {"intermediate_size": inner, "vocab_size": words, "max_position_embeddings": positions}
    pieces = {"unk_token": "[UNK]", "continuing_subword_prefix": "##", "max_input_chars_per_word": 100}
    tokenizer = {
        "version": "1.0",
        "added_tokens": [],
        "normalizer": {"type": "BertNormalizer", "clean_text": True, "handle_chinese_chars": True, "lowercase": True},
        "pre_tokenizer": {"type": "BertPreTokenizer"},
        "post_processor": {"type": "BertProcessing", "sep": ["[SEP]", 3], "cls": ["[CLS]", 2]},
        "model": {"type": "WordPiece", "vocab": {word: number for number, word in enumerate(WORDS)}, **pieces},
    }
    folder.mkdir(parents=True)
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer))
    write_weights(folder, shapes, full_size)
    return folder


def picture(number: int, width: int = SIDE, height: int = SIDE) -> bytes:
    """A PNG file with noise, and more of the colour of `CLASSES[number % 3]`."""
    rng, colour = random.Random(number), 2 - number % 3
    lines = (
        bytes([0, *(int(128 * rng.random()) + 127 * (at % 3 == colour) for at in range(3 * width))])
        for _ in range(height)
    )
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    chunks = [b"IHDR" + header, b"IDAT" + zlib.compress(b"".join(lines)), b"IEND"]
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)


def write_pictures(folder: Path, count: int) -> Path:
    """Class folders with images of several sizes."""
    for number in range(count):
        (folder / CLASSES[number % 3]).mkdir(parents=True, exist_ok=True)
        (folder / CLASSES[number % 3] / f"{number}.png").write_bytes(picture(number, 20 + number % 31, 40))
    return folder


def write_texts(file: Path, count: int) -> Path:
    """Every second word of a text is the name of its class."""
    rng, lines = random.Random(1), ["text,label"]
    for number in range(count):
        words = [WORDS[8 + int(5 * rng.random())] for _ in range(1 + number % 7)]
        lines.append("".join(f"{word} {CLASSES[number % 3]} " for word in words) + f",{CLASSES[number % 3]}")
    file.write_text("\n".join(lines))
    return file


def write_task(folder: Path, family: str) -> dict[str, Any]:
    """Writes a network and 120 rows, unless they are there. Returns a spec that trains all of it, 12 steps an epoch."""
    network, is_bert = folder / family, family == "bert"
    rows = folder / ("texts.csv" if is_bert else "pictures")
    if not network.exists():
        write_bert(network) if is_bert else write_resnet(network, family == "bottleneck")
        (write_texts if is_bert else write_pictures)(rows, 120)
    column = {"text": {"column": "text", "context": 24}} if is_bert else {"image": {"column": "image"}}
    spec: dict[str, Any] = {"kind": "sweep", "version": 1, "name": family, "task": "classification"}
    spec["data"] = {"dataset": str(rows), "label": "label", "batch": 8, **column}
    return spec | {"model": {"kind": "pretrained", "name": str(network), "train": "all"}, "train": {"epochs": 1}}
