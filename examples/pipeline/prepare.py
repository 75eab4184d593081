"""Holds back a fifth of the digits, and drops the pixels that are the same in all other images."""

import csv
import os
import random
from pathlib import Path


def main() -> None:
    with (Path(os.environ["BONFIRE_DATA"]) / "digits.csv").open(newline="") as source:
        rows = list(csv.DictReader(source))
    random.Random(0).shuffle(rows)
    held_back = rows[: len(rows) // 5]
    train = rows[len(held_back) :]
    columns = [name for name in train[0] if len({row[name] for row in train}) > 1]
    for name, part in [("train.csv", train), ("held-back.csv", held_back)]:
        with open(name, "w", newline="") as file:
            writer = csv.DictWriter(file, columns, extrasaction="ignore")
            writer.writeheader()
            writer.writerows(part)
        print(f"{name}: {len(part)} rows, {len(columns)} columns")


if __name__ == "__main__":
    main()
