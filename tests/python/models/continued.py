"""Generated rows and a small mlp, for the tests of continuing."""

import json

import numpy as np
import pandas as pd

from model_folder import Folder

COLUMNS = ["x0", "x1", "x2", "x3"]
# A rate at which no weight changes.
FROZEN = ["--set=optimizer.lr=1e-30", "--set=optimizer.weight_decay=0", "--set=train.epochs=1"]


def rows(count, seed=0, classes="abc"):
    rng = np.random.default_rng(seed)
    labels = [classes[number % len(classes)] for number in range(count)]
    centres = np.random.default_rng(99).normal(size=(26, len(COLUMNS)))
    values = centres[[ord(label) - ord("a") for label in labels]] + rng.normal(size=(count, len(COLUMNS)))
    return pd.DataFrame(values.round(4), columns=COLUMNS).assign(label=labels)


class Project(Folder):
    """Has s.yaml, with four steps an epoch."""

    def __init__(self, path, **more):
        super().__init__(path)
        path.mkdir(exist_ok=True)
        rows(120).to_csv(path / "rows.csv", index=False)
        self.write(**more)

    def write(self, file="s.yaml", **more):
        spec = {"kind": "sweep", "version": 1, "name": "s", "task": "classification"}
        spec |= {"model": {"kind": "mlp", "hidden": [8]}, "train": {"epochs": 4}, "optimizer": {"lr": 0.02}}
        data = {"dataset": "./rows.csv", "label": "label", "batch": 24, **more.pop("data", {})}
        (self.path / file).write_text(json.dumps(spec | {"data": data} | more))

    def show(self, trial="last"):
        return self.json("trial", "show", trial)

    def steps(self, trial="last"):
        return [checkpoint["step"] for checkpoint in self.show(trial)["checkpoints"]]

    def exported(self, checkpoint="last", *options):
        self.run("checkpoint", "export", checkpoint, "model.safetensors", *options)
        return (self.path / "model.safetensors").read_bytes()

    def description(self):
        return json.loads((self.path / "model.json").read_text())
