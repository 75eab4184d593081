"""Models to serve, their servers, and requests to them."""

import csv
import json
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

from support.paths import BONFIRE

DIGITS = Path("configs/data/digits.csv").resolve()
# It knows a number from its training, and adds it.
TRAIN = """
import json
import bonfire
with open("saved.json", "w") as file:
    json.dump({"more": bonfire.params["more"]}, file)
bonfire.log(epoch=1, loss=1 / bonfire.params["more"])
bonfire.save("saved.json", epoch=1)
"""


@contextmanager
def served(server, name):
    """The address at which a model answers, until the end of the block."""
    command = [BONFIRE, "serve", name, "--listen", "127.0.0.1:0", "--data", server.data]
    with (server.folder / "serve.log").open("w") as log:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        yield process.stdout.readline().split("http://")[1].strip()
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(60)


def digits():
    with DIGITS.open() as file:
        rows = list(csv.DictReader(file))
    labels = [row.pop("label") for row in rows]
    return [{name: float(value) for name, value in row.items()} for row in rows], labels


def ask(address, rows):
    body = json.dumps({"rows": rows}).encode()
    with urllib.request.urlopen(f"http://{address}/v1/predict", body) as answer:
        return json.load(answer)


def call(server, path, body=None):
    headers = {"Authorization": f"Bearer {server.token}"}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(server.url + path, data, headers)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)
