"""A fleet with a store. Between them are proxies that count bytes and cause faults."""

import base64
import http.client
import json
import logging
import os
import socket
import socketserver
import subprocess
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from moto.server import ThreadedMotoServer

import needs
from fleet import BONFIRE
from ports import free_ports
from seaweed import BUCKET, WITHOUT_CREDENTIALS, client, with_credentials
from waiting import wait_until

AZURE_KEY = base64.b64encode(b"test-secret").decode()
SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"


@contextmanager
def moto():
    """Runs until the end of the block, with one bucket. Gives its port."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    port = server.get_host_and_port()[1]
    client(port).create_bucket(Bucket=BUCKET)
    try:
        yield port
    finally:
        server.stop()


@contextmanager
def azurite(folder, *more):
    """Runs until the end of the block, with the account `test`. Gives its port."""
    program = needs.program("azurite-blob")
    needs.program("node")
    port = free_ports(1)[0]
    command = [program, "--blobHost", "127.0.0.1", "--blobPort", str(port), "--inMemoryPersistence"]
    command += ["--silent", "--disableTelemetry", "--skipApiVersionCheck", *more]
    environment = {**os.environ, "AZURITE_ACCOUNTS": f"test:{AZURE_KEY}"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment, cwd=folder) as server:
        try:
            while "listens" not in server.stdout.readline():
                assert server.poll() is None
            yield port
        finally:
            server.kill()


class Exchange(BaseHTTPRequestHandler):
    """A request to the store. The server's `fault` may handle it instead, and then returns true."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def exchange(self):
        self.length = int(self.headers.get("content-length", 0))
        self.body = self.rfile.read(self.length)
        self.is_signed = "X-Amz-Signature" in self.path
        self.is_piece = "/blobs/" in self.path
        self.is_deletion = self.command == "DELETE" or self.path.endswith(("?delete", "?delete="))
        if len(self.body) < self.length:
            self.close_connection = True
        elif not self.server.fault(self):
            self.respond(*self.forward())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = exchange

    def connect(self, body):
        store = http.client.HTTPConnection("127.0.0.1", self.server.store_port, timeout=120)
        store.request(self.command, self.path, body or None, dict(self.headers))
        return store

    def forward(self):
        store = self.connect(self.body)
        response = store.getresponse()
        answer = response.status, response.read(), response.getheaders()
        store.close()
        return answer

    def respond(self, status, body, headers=()):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "transfer-encoding", "content-length"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        if not self.is_signed:
            self.server.counts.append(
                len(self.requestline + str(self.headers) + str(headers)) + self.length + len(body)
            )
        return True


class Proxy(ThreadingHTTPServer):
    """In front of a store. `counts` has the bytes of the requests without a signed address: those of coordinators."""

    request_queue_size = 256

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", 0), Exchange)
        self.store_port, self.counts = store_port, []
        self.heal()

    def heal(self):
        self.fault = lambda exchange: False

    def handle_error(self, request, client_address):
        """Clients are killed at any time."""


class Relay(socketserver.ThreadingTCPServer):
    """In front of a coordinator. `counts` has the bytes in both directions."""

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.port, self.counts = port, []

    def finish_request(self, request, client_address):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as coordinator:
            threading.Thread(target=self.copy, args=(coordinator, request), daemon=True).start()
            self.copy(request, coordinator)

    def copy(self, source, target):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.counts.append(len(data))
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class StoreFleet:
    """Only coordinators get credentials."""

    def __init__(self, folder, store_port):
        self.folder, self.data, self.prefix = folder, folder / "data", folder.name
        self.store = f"s3://{BUCKET}/{self.prefix}"
        self.s3 = client(store_port)
        self.port = free_ports(1)[0]
        self.proxy, self.relay = Proxy(store_port), Relay(self.port)
        for server in (self.proxy, self.relay):
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.address = f"127.0.0.1:{self.relay.server_address[1]}"
        self.credentials = with_credentials(self.proxy.server_port)
        self.processes = {}

    def config(self, orphan_seconds=3600):
        file = self.folder / "coordinator.toml"
        file.write_text(f'store = "{self.store}"\n[limits]\nblob_orphan_seconds = {orphan_seconds}\n')
        return file

    def spawn(self, name, environment, *arguments):
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen([BONFIRE, *arguments], stdout=log, stderr=log, env=environment)

    def coordinator(self, orphan_seconds=3600):
        (self.data / "address").unlink(missing_ok=True)
        place = ["--data", self.data, "--port", str(self.port), "--config", self.config(orphan_seconds)]
        # A large log takes longer to replay.
        limit = 180 + sum(file.stat().st_size for file in self.data.glob("log/*")) // 10**6
        self.spawn("coordinator", self.credentials, "coordinator", *place)
        wait_until(lambda: (self.data / "address").exists() or self.processes["coordinator"].poll() is not None, limit)
        assert (self.data / "address").exists(), self.logs()
        self.token = (self.data / "token").read_text().strip()

    def worker(self):
        place = ["--coordinator", self.address, "--token", self.token, "--data", self.folder / "worker"]
        self.spawn("worker", WITHOUT_CREDENTIALS, "worker", "--slots", "1", *place)

    def end(self, name, kill=False):
        process = self.processes.pop(name)
        process.kill() if kill else process.terminate()
        process.wait(120)

    def attempt(self, *arguments, environment=None):
        """Runs a command. Without an environment, it talks to the coordinator."""
        place = [] if environment else ["--coordinator", self.address, "--token", self.token]
        command, environment = [BONFIRE, *arguments, *place], environment or WITHOUT_CREDENTIALS
        return subprocess.run(command, capture_output=True, text=True, env=environment, cwd=self.folder, timeout=600)

    def run(self, *arguments, environment=None):
        done = self.attempt(*arguments, environment=environment)
        assert done.returncode == 0, done.stderr + self.logs()
        return done.stdout

    def json(self, *arguments, environment=None):
        return json.loads(self.run(*arguments, "-o", "json", environment=environment))

    def request(self, method, path, body=None, headers=None):
        """The response of the coordinator, with its `content`."""
        connection = http.client.HTTPConnection(self.address, timeout=120)
        connection.request(method, path, body, {"authorization": f"Bearer {self.token}", **(headers or {})})
        response = connection.getresponse()
        response.content = response.read()
        connection.close()
        return response

    def objects(self, start=""):
        """The size of each object, by its name below the prefix."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{self.prefix}/{start}")
        found = (item for page in pages for item in page.get("Contents", []))
        return {item["Key"].removeprefix(f"{self.prefix}/"): item["Size"] for item in found}

    def logs(self):
        return "\n".join(file.read_text()[-4000:] for file in self.folder.glob("*.log"))

    def close(self):
        self.proxy.heal()
        for name in reversed(sorted(self.processes)):
            self.end(name, kill=True)
        for server in (self.proxy, self.relay):
            server.shutdown()
            server.socket.close()
