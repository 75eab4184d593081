"""Commands and requests for datasets that have a source."""

import json
import re
from http.server import BaseHTTPRequestHandler
from urllib.request import Request, urlopen

import pytest


def show(server, name):
    return json.loads(server.run("dataset", "show", name, "-o", "json"))


def call(server, method, path, body=None):
    headers = {"Authorization": f"Bearer {server.token}", "Content-Type": "application/json"}
    body = None if body is None else json.dumps(body).encode()
    with urlopen(Request(server.url + path, method=method, data=body, headers=headers)) as answer:
        return json.load(answer)


def accept(server, name):
    """The flag that accepts the stored source of a dataset."""
    with pytest.raises(AssertionError, match="--accept") as refusal:
        server.run("dataset", "update", name)
    return "--accept=" + re.search(r"--accept (\w{64})", str(refusal.value))[1]


def pass_hours(server, name):
    """Lets the updates of a dataset lie two hours back."""
    source = call(server, "GET", f"/v1/sources/{name}")
    for state in source["states"]:
        state["position"]["marks"] = [[at - 7_200, value] for at, value in state["position"]["marks"]]
    call(server, "PUT", f"/v1/sources/{name}", source)


class Catalog(BaseHTTPRequestHandler):
    """Keeps the events that it gets."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.events.append((self.path, self.headers["Authorization"], json.loads(body)))
        self.send_response(201)
        self.end_headers()

    def log_message(self, *_):
        pass
