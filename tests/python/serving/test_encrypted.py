"""In an encrypted fleet, the coordinator encrypts what it forwards to servers, and verifies these servers."""

import hashlib
import json
import socket
import ssl
import subprocess
import threading
import urllib.error
import urllib.request
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support.fleet import Fleet
from support.servers import TRAIN

SERVE = """
import bonfire
bonfire.serve(lambda rows: [row["x"] + 1 for row in rows], columns={"x": "number"})
"""
PROGRAM = """
kind: sweep
version: 1
name: adds
command: [python3, train.py, "{more}"]
files: [train.py, serve.py]
serve: { command: [python3, serve.py] }
search:
  objective: { metric: loss, goal: minimize }
  limit: { trials: 1 }
  parameters: { more: { values: [1, 5] } }
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("encrypted")
    files = {"fleet.toml": "encrypt = true\n", "train.py": TRAIN, "serve.py": SERVE, "adds.yaml": PROGRAM}
    for name, text in files.items():
        (folder / name).write_text(text)
    running = Fleet(folder / "data")
    try:
        running.start_coordinator("--config", folder / "fleet.toml")
        running.spawn("worker", *running.worker_words(folder / "worker", running.address))
        running.run("run", folder / "adds.yaml")
        running.run("model", "register", "best", "adds")
        yield running
    finally:
        for name in reversed(list(running.processes)):
            running.end(name)


def deploy(server, name, replicas):
    file = server.folder / f"{name}.yaml"
    file.write_text(f"kind: deployment\nname: {name}\nmodel: adds\nreplicas: {replicas}\n")
    server.run("apply", file)


def call(server, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": f"Bearer {server.token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"https://{server.address}{path}", data, headers)
    context = ssl.create_default_context(cafile=server.data / "authority.pem")
    with urllib.request.urlopen(request, timeout=60, context=context) as answer:
        return json.load(answer)


def test_a_server_answers_only_with_encryption(server):
    deploy(server, "adds", 1)
    [replica] = call(server, "/v1/deployments/adds")["replicas"]
    host, port = replica["address"].split(":")
    with socket.create_connection((host, int(port)), 60) as plain:
        # This client is still silent, and must not delay the coordinator.
        assert call(server, "/serve/adds/v1/predict", {"rows": [{"x": 2}]})["predictions"] == [{"value": 3}]
        plain.sendall(b"GET /v2/health/ready HTTP/1.1\r\nHost: server\r\n\r\n")
        assert not plain.recv(100).startswith(b"HTTP")


class StandIn(BaseHTTPRequestHandler):
    """Notes the client's address of each request."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.clients.append(self.client_address)
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_):
        pass


@contextmanager
def stand_in(folder):
    folder.mkdir()
    certificate, key = folder / "server.pem", folder / "server.key"
    request = ["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=test"]
    subprocess.run(["openssl", *request, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with ThreadingHTTPServer(("127.0.0.1", 0), StandIn) as listening:
        listening.socket = context.wrap_socket(listening.socket, server_side=True)
        listening.clients, listening.address = [], f"127.0.0.1:{listening.server_port}"
        listening.fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate.read_text())).hexdigest()
        threading.Thread(target=listening.serve_forever, args=[0.01], daemon=True).start()
        yield listening
        listening.shutdown()


def test_only_a_server_with_the_announced_certificate_gets_requests(server, tmp_path):
    def announce(address, **more):
        call(server, "/v1/deployments/own/replicas", {"address": address, "version": "1", **more})

    deploy(server, "own", 0)
    with stand_in(tmp_path / "honest") as honest, stand_in(tmp_path / "impostor") as impostor:
        with pytest.raises(urllib.error.HTTPError, match="400"):
            announce(honest.address)
        for _ in range(6):
            announce(impostor.address, certificate=honest.fingerprint)
            announce(honest.address, certificate=honest.fingerprint)
            assert call(server, "/serve/own/v2") == {}
        assert impostor.clients == [] and len(honest.clients) == 6
        assert len(set(honest.clients)) < 6, "connections are reused"
