"""A folder with data and tiny pretrained networks, in which commands run."""

import json
import os
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import numpy as np

from support.hold import Hold
from support.paths import BONFIRE
from support.tiny_networks import (
    CLASSES,
    OF_TEXTS,
    TEXTS,
    picture,
    read_weights,
    write_task,
)
from support.waiting import wait_until

# The outputs of the libraries for `picture(0)` to `picture(2)`, and for TEXTS. tests/soak/pretrained checks them.
FEATURES = json.loads(Path(__file__).with_name("tiny_features.json").read_text())
COMMIT = "5a" * 20
HEAD = ["--set=model.train=head", "--set=optimizer.lr=0.1", "--set=train.epochs=40"]


class Folder:
    """Runs commands in a folder with its own fleet and its own home. Nothing listens at the address of the hub."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(path), "HF_ENDPOINT": "http://127.0.0.1:1"}

    def start(self, *arguments, **options):
        return subprocess.Popen([BONFIRE, *arguments], cwd=self.path, env=self.variables, text=True, **options)

    def kill_at(self, step, arguments, is_stored):
        """Runs a command, and kills it when it has done so many steps and their results are stored."""
        hold = Hold(self.path)
        hold.at(step)
        self.variables |= hold.variables
        with self.start(*arguments, stdout=subprocess.DEVNULL) as process:
            try:
                wait_until(lambda: hold.is_reached() and is_stored(), process=process)
            finally:
                process.kill()
        hold.release()

    def attempt(self, *arguments):
        return subprocess.run([BONFIRE, *arguments], cwd=self.path, env=self.variables, capture_output=True, text=True)

    def run(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def json(self, *arguments):
        return json.JSONDecoder().raw_decode(self.run(*arguments, "-o", "json"))[0]

    def refusal(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 2, done.stdout + done.stderr
        return done.stderr

    def spec(self, family, **data):
        spec = write_task(self.path, family)
        spec["data"] |= data
        (self.path / "spec.yaml").write_text(json.dumps(spec))
        return "spec.yaml"

    def weights(self):
        (self.path / "model.safetensors").unlink(missing_ok=True)
        self.run("checkpoint", "export", "last", "model.safetensors")
        return read_weights(self.path / "model.safetensors")

    def probabilities(self, model, rows):
        found = self.json("predict", model, rows)["predictions"]
        return np.array([[row[f"probability.{name}"] for name in CLASSES] for row in found])

    def write_new(self, family):
        """The rows of FEATURES."""
        if family in OF_TEXTS:
            (self.path / "new.jsonl").write_text("".join(json.dumps({"text": text}) + "\n" for text in TEXTS))
            return "new.jsonl"
        (self.path / "new").mkdir()
        for number in range(3):
            (self.path / f"new/{number}.png").write_bytes(picture(number))
        return "new"

    @contextmanager
    def served(self, model):
        process = self.start("serve", model, "--listen", "127.0.0.1:0", "--name", "m", stdout=subprocess.PIPE)
        try:
            yield process.stdout.readline().split("http://")[1].strip()
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(60)


def post(address, body):
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    try:
        return json.load(urllib.request.urlopen(f"http://{address}/v1/predict", body))
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def note(said, *words):
    """The only line with all these words."""
    (line,) = [line for line in said.splitlines() if all(word in line for word in words)]
    return line
