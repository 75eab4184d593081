"""Writes a small rows.npy into the folder DATA_DIR, for trying train.py."""

import os
from pathlib import Path

import numpy as np

folder = Path(os.environ["DATA_DIR"])
folder.mkdir(parents=True, exist_ok=True)
features = np.random.default_rng(0).normal(size=(10_000, 8)).astype(np.float32)
label = np.sin(features[:, 0]) + features[:, 1] * features[:, 2]
np.save(folder / "rows.npy", np.column_stack([features, label]))
