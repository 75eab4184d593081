"""A deployed model that can be retrained, and rows for it."""

import csv
import json
import random

import pytest


def table(count, label, first=0):
    chance = random.Random(first)
    points = [(day, round(chance.gauss(0, 1), 6), round(chance.gauss(0, 1), 6)) for day in range(first, first + count)]
    return [{"day": day, "x": x, "y": y, "label": label(x, y)} for day, x, y in points]


def by_sum(x, y):
    return "yes" if x + y > 0 else "no"


def by_x(x, _):
    return "yes" if x > 0 else "no"


class Served:
    """A model with its dataset and a deployment without servers, which all have the same name."""

    def __init__(self, server, folder, rows, alias="", **spec):
        self.server, self.folder, self.name = server, folder, folder.name.removeprefix("test_")
        self.model = self.name + (alias and f"@{alias}")
        self.spec = {"kind": "sweep", "version": 1, "name": "s", "task": "classification", "model": {"kind": "linear"}}
        self.spec |= {"optimizer": {"lr": 0.1}, "train": {"epochs": 10}} | spec
        self.spec["data"] = {"dataset": self.name, "label": "label", "drop": ["day"], **spec.get("data", {})}
        self.add(rows)
        server.run("run", self.write("spec.yaml", self.spec))
        server.run("model", "register", "best", self.name, *(["--alias", alias] if alias else []))
        self.apply()

    def write(self, name, document):
        (self.folder / name).write_text(json.dumps(document))
        return str(self.folder / name)

    def json(self, *words):
        return json.loads(self.server.run(*words, "-o", "json"))

    def add(self, rows):
        with (self.folder / "rows.csv").open("w", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)
        self.server.run("dataset", "add", str(self.folder / "rows.csv"), "--name", self.name)

    def apply(self, **on_drift):
        self.write("spec.yaml", self.spec)
        file = {"kind": "deployment", "name": self.name, "model": self.model, "replicas": 0}
        file["monitor"] = {"drift": 0.2, "on_drift": {"run": "spec.yaml", **on_drift}}
        self.server.run("apply", self.write("deployment.yaml", file))

    def retrain(self):
        self.server.run("deployment", "retrain", self.name)
        return self.last()

    def retrain_in_vain(self, why="was not compared"):
        with pytest.raises(AssertionError, match=f"nothing is rolled out: .*{why}"):
            self.retrain()
        assert self.json("model", "show", self.name)["aliases"] in ([], [{"alias": "live", "version": "1"}])
        return self.last()

    def last(self):
        return self.json("deployment", "show", self.name)["retrainings"][-1]

    def read(self, *words):
        """The rows of the file that a command writes."""
        self.server.run(*words, str(self.folder / "out.csv"))
        with (self.folder / "out.csv").open(newline="") as file:
            return list(csv.DictReader(file))

    def held_out(self, record):
        rows = self.read("dataset", "export", record["data"]["held_out"])
        (self.folder / "out.csv").rename(self.folder / "held-out.csv")
        return rows

    def predict(self, model):
        return [row["prediction"] for row in self.read("predict", model, str(self.folder / "held-out.csv"))]

    def description(self, version):
        self.server.run("checkpoint", "export", f"{self.name}@{version}", str(self.folder / "model.safetensors"))
        return json.loads((self.folder / "model.json").read_text())

    def columns(self, version):
        return [encoding["column"] for encoding in self.description(version)["preprocessing"]]
