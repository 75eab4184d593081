"""A small model of each kind, and a fleet that trains it."""

import json
import subprocess
from pathlib import Path

from judges import data
from support import tiny_networks
from support.paths import BONFIRE

LABELLED = ["classification", "regression"]
CUSTOM = str(Path(BONFIRE).with_name("custom-model"))

# The tasks of each kind. The tests fail for a kind of the schema that is missing here.
TASKS = {
    "trees": LABELLED,
    "linear": LABELLED,
    "mlp": LABELLED,
    "cnn": LABELLED,
    "transformer": [*LABELLED, "language_model"],
    "pretrained": LABELLED,
    "custom": LABELLED,
    "noop": [None],
}


def kinds_of_schema():
    schema = json.loads(subprocess.run([BONFIRE, "schema", "sweep"], capture_output=True, check=True).stdout)
    return schema["properties"]["model"]["properties"]["kind"]["enum"]


def model_and_rows(kind, task, seed, folder):
    """The settings of the model and of its input, and its rows."""
    layers = {"activation": ["relu", "gelu", "tanh", "silu"][seed % 4], "norm": ["batch", "layer", "none"][seed % 3]}
    text = {"text": {"column": "text", "context": 16}}
    match kind:
        case "trees":
            return {"depth": 3, "learning_rate": 0.5}, {}, data.table(task, seed)
        case "linear":
            return {}, {}, data.table(task, seed)
        case "mlp":
            return {"hidden": [8, 6], **layers}, {}, data.table(task, seed)
        case "custom":
            return {"name": "residual", "options": {"width": 8, "blocks": 1}}, {}, data.table(task, seed)
        case "cnn":
            image = {"image": {"column": "image", "shape": [2, 6, 5]}}
            return {"channels": [3, 4], "hidden": 6, **layers}, image, data.pixels(task, seed)
        case "transformer":
            return {"layers": 1, "heads": 2, "width": 8}, text, data.texts(task, seed)
        case "pretrained":
            family = tiny_networks.OF_TEXTS[seed // 5 % len(tiny_networks.OF_TEXTS)]
            network = tiny_networks.write_network(folder / family, family)
            return {"name": str(network), "train": ["head", "all"][seed % 2]}, text, data.texts(task, seed)
    raise AssertionError(f"there is no model of the kind {kind}")


class Case:
    """A spec with its files, and the commands that use them."""

    def __init__(self, kind, task, seed, folder, server):
        self.kind, self.task, self.folder, self.server = kind, task, folder, server
        self.binary = CUSTOM if kind == "custom" else BONFIRE
        self.name = f"{kind}-{task}-{seed}".lower().replace("_", "-")
        self.spec = {"kind": "sweep", "version": 1, "name": self.name, "model": {"kind": kind}, "train": {"epochs": 3}}
        if kind == "noop":
            self.spec |= {"model": {"kind": kind, "sleep": "1ms"}, "checkpoint": {"every": "1 epoch"}}
            self.new = "new.csv"
            (folder / self.new).write_text("x,label\n1,a\n")
            return
        model, settings, self.rows = model_and_rows(kind, task, seed, folder)
        self.spec["model"] |= model
        self.spec |= {"task": task} | ({} if kind == "trees" else {"optimizer": {"lr": 0.03}})
        self.new = self.write("new", self.rows.new)
        self.spec["data"] = {"dataset": self.write(self.name, self.rows.training), **settings}
        if task != "language_model":
            self.spec["data"]["label"] = "label"

    def write(self, name, frame):
        """Returns the name of the file."""
        if "image" in frame:
            lines = [json.dumps(row) + "\n" for row in frame.to_dict("records")]
            (self.folder / f"{name}.jsonl").write_text("".join(lines))
            return f"{name}.jsonl"
        frame.to_csv(self.folder / f"{name}.csv", index=False)
        return f"{name}.csv"

    def command(self, *arguments):
        return [self.binary, *arguments, "--data", str(self.server.data)]

    def attempt(self, *arguments):
        return subprocess.run(self.command(*arguments), cwd=self.folder, capture_output=True, text=True, timeout=600)

    def text(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    def json(self, *arguments):
        return json.loads(self.text(*arguments, "-o", "json"))

    def run_command(self, **settings):
        """The arguments that run the spec with further settings, such as `train__epochs=2`."""
        (self.folder / "spec.yaml").write_text(json.dumps(self.spec))
        return ["run", "spec.yaml", *(f"--set={k.replace('__', '.')}={json.dumps(v)}" for k, v in settings.items())]

    def run(self, **settings):
        return self.json(*self.run_command(**settings))
