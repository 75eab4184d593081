"""Cuts Python's language reference into files of 100 words, in texts/train and texts/valid."""

import argparse
from pathlib import Path
from pydoc_data.topics import topics

parser = argparse.ArgumentParser()
default = Path(__file__).with_name("texts")
parser.add_argument("folder", type=Path, nargs="?", default=default)
parser.add_argument("--train", type=int, default=60, help="number of texts")
args = parser.parse_args()

words = " ".join(topics.values()).split()
for number in range(min(24 + args.train, len(words) // 100)):
    path = args.folder / ("valid" if number < 24 else "train") / f"{number:03}.txt"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(" ".join(words[100 * number : 100 * (number + 1)]), "utf-8")
