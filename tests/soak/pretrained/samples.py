"""Labelled photographs and texts, made from public data that packages ship."""

import csv
import random
from pathlib import Path

import pyarrow.parquet
import skimage.data
import sklearn.datasets
from PIL import Image

# Of scikit-image. Each file is a class.
PHOTOGRAPHS = [
    "astronaut",
    "chelsea",
    "coffee",
    "rocket",
    "hubble_deep_field",
    "immunohistochemistry",
    "grass",
    "gravel",
]
FORTUNES = Path("/usr/share/games/fortunes")
TOPICS = ["computers", "law", "politics", "science", "linux", "work", "art", "men-women"]


def write_crops(folder: Path, count: int, seed: int) -> Path:
    """Class folders with random parts of ten photographs, as JPEG files of different sizes."""
    arrays = {name: getattr(skimage.data, name)() for name in PHOTOGRAPHS}
    arrays |= {name: sklearn.datasets.load_sample_image(f"{name}.jpg") for name in ["china", "flower"]}
    rng = random.Random(seed)
    for number in range(count):
        name = list(arrays)[number % len(arrays)]
        photograph = Image.fromarray(arrays[name])
        width, height = rng.randint(60, 260), rng.randint(60, 260)
        left, top = rng.randrange(photograph.width - width), rng.randrange(photograph.height - height)
        (folder / name).mkdir(parents=True, exist_ok=True)
        photograph.crop((left, top, left + width, top + height)).save(folder / name / f"{number}.jpg", quality=90)
    return folder


def write_pixels(folder: Path, parquet: Path, rows: range) -> Path:
    """Class folders with PNG files, from a table with `label`, and 28 by 28 grey pixels in `image`."""
    table = pyarrow.parquet.read_table(parquet).slice(rows.start, len(rows))
    for number, row in zip(rows, table.to_pylist(), strict=True):
        (folder / str(row["label"])).mkdir(parents=True, exist_ok=True)
        Image.frombytes("L", (28, 28), bytes(row["image"])).save(folder / str(row["label"]) / f"{number}.png")
    return folder


def fortunes() -> list[tuple[str, str]]:
    """Texts of Debian's package fortunes, each with the name of its file, in a fixed random order."""
    files = {topic: (FORTUNES / topic).read_text(errors="replace").split("\n%\n") for topic in TOPICS}
    rows = [(" ".join(text.split()), topic) for topic, texts in files.items() for text in texts if text.strip()]
    random.Random(1).shuffle(rows)
    return rows


def write_texts(path: Path, rows: list[tuple[str, str]]) -> Path:
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *rows])
    return path
