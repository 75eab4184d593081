"""Seeded rows with awkward labels and columns. Each function returns training rows and new rows."""

from dataclasses import dataclass

import numpy as np
import pandas as pd

from support import tiny_networks

ROWS, NEW_ROWS = 300, 120


@dataclass
class Rows:
    training: pd.DataFrame
    new: pd.DataFrame
    # The class that bonfire has to choose as the positive one.
    positive: str | None


# The names of the classes, their shares, and the positive one.
CLASSES = [
    (["fraud", "legit"], [0.15, 0.85], "fraud"),
    (["a, b", "köln", "z"], [0.1, 0.6, 0.3], None),
    (["fine", "ill"], [0.88, 0.12], "ill"),
    ([str(number) for number in range(20)], [0.05] * 20, None),
    (["no", "yes"], [0.2, 0.8], "yes"),
    (["False", "True"], [0.3, 0.7], "True"),
    (["0", "1"], [0.5, 0.5], "1"),
]
# The offset and the scale of a number as a label.
SIZES = [(1.7e9, 10.0), (0.0, 1.0), (0.0, 1e-12), (-5e4, 1e3), (3e45, 1e42), (2_000.0, 5.0), (1e-3, 1e-9)]


def labelled(frame, signal, task, seed):
    """Adds a label that depends on the signal, and divides the rows."""
    rng, positive = np.random.default_rng([seed, 1]), None
    noisy = signal + 0.5 * np.std(signal) * rng.standard_normal(len(frame))
    if task == "classification":
        names, shares, positive = CLASSES[seed % len(CLASSES)]
        ends = np.quantile(noisy, np.cumsum(shares)[:-1])
        frame["label"] = np.array(names)[np.searchsorted(ends, noisy)]
    else:
        offset, scale = SIZES[seed % len(SIZES)]
        frame["label"] = offset + scale * noisy
    return Rows(frame[:ROWS].copy(), frame[ROWS:].reset_index(drop=True), positive)


def table(task, seed):
    rng, count = np.random.default_rng(seed), ROWS + NEW_ROWS
    is_new = np.arange(count) >= ROWS

    def sometimes(share):
        return rng.random(count) < share

    x, town = rng.standard_normal(count), rng.choice(["bonn", "köln", "new york"], count).astype(object)
    shop = rng.integers(0, 40, count)
    signal = x + (town == "bonn") + shop % 2
    columns = {
        "x": np.where(is_new & sometimes(0.1), np.nan, x),
        "town": np.where(is_new & sometimes(0.2), rng.choice(np.array(["ulm", None]), count), town),
    }
    awkward = {
        "constant": np.where(is_new & sometimes(0.1), 8.0, 7.0),
        "nearly_constant": np.where(np.arange(count) % 97 == 5, 1.0, 0.0),
        "heavy_tailed": np.exp(3 * rng.standard_normal(count)),
        "empty": np.where(is_new & sometimes(0.1), 1.0, np.nan),
        "gaps": np.where(sometimes(0.3), np.nan, signal + rng.standard_normal(count)),
        "offset": 4e12 + np.round(x * 3, 2),
        "tiny": 1e-20 * rng.standard_normal(count),
        "shop": np.where(sometimes(0.05), None, np.char.add("shop ", shop.astype(str)).astype(object)),
    }
    columns |= {name: values for name, values in awkward.items() if rng.random() < 0.75}
    # Seconds since 1970, from 1995 to 2030.
    columns["when"] = np.where(sometimes(0.05), np.nan, rng.integers(800_000_000, 1_900_000_000, count))
    if seed % 2:
        days = pd.Timestamp("1999-06-01") + pd.to_timedelta(np.arange(count) * 3, unit="D")
        # Dates such as 20240131, of which a few do not exist. The label rises with them, and has seasons.
        columns["day"] = np.where(np.arange(count) % 50 == 49, 20010230, days.strftime("%Y%m%d").astype(int))
        signal = signal + np.arange(count) / count + np.cos(days.day_of_year.to_numpy() / 58)
    rows = labelled(pd.DataFrame(columns), signal, task, seed)
    if seed % 3 == 2:
        rows.training = rows.training.sort_values("label", ignore_index=True)
    return rows


def pixels(task, seed):
    """Images of 6 by 5 pixels with two channels, as lists."""
    images = np.random.default_rng(seed).integers(0, [17, 256][seed % 2], (ROWS + NEW_ROWS, 60))
    return labelled(pd.DataFrame({"image": images.tolist()}), images[:, :20].mean(1), task, seed)


def texts(task, seed):
    """Texts that are shorter and longer than the context."""
    rng = np.random.default_rng(seed)
    words = [rng.choice([*tiny_networks.WORDS[5:12], "grün"], rng.integers(1, 9)) for _ in range(ROWS + NEW_ROWS)]
    frame = pd.DataFrame({"text": [" ".join(row) for row in words]})
    if task == "language_model":
        return Rows(frame[:ROWS], frame[ROWS : ROWS + 20].reset_index(drop=True), None)
    signal = np.array([(row[:3] == "red").sum() - (row[:3] == "sky").sum() for row in words], dtype=float)
    return labelled(frame, signal, task, seed)
