"""A fleet with a store. Between them are proxies that count bytes and cause faults."""

import base64
import http.client
import logging
import os
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from moto.server import ThreadedMotoServer

from support import needs
from support.fleet import Fleet
from support.ports import free_ports
from support.relay import Relay
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS, client, with_credentials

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
        announced = {name.lower(): value for name, value in headers}.get("content-length", "0")
        self.send_header("content-length", announced if self.command == "HEAD" else str(len(body)))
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


class StoreFleet(Fleet):
    """Only coordinators get credentials."""

    environment = WITHOUT_CREDENTIALS
    command_seconds_max = 600

    def __init__(self, folder, store_port):
        super().__init__(folder / "data")
        self.cwd, self.prefix = folder, folder.name
        self.store = f"s3://{BUCKET}/{self.prefix}"
        self.s3 = client(store_port)
        self.port = free_ports(1)[0]
        self.proxy, self.relay = Proxy(store_port), Relay(self.port)
        for server in (self.proxy, self.relay):
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.address = self.relay.address
        self.credentials = with_credentials(self.proxy.server_port)

    def config(self, orphan_seconds=3600):
        file = self.folder / "coordinator.toml"
        file.write_text(f'store = "{self.store}"\n[limits]\nblob_orphan_seconds = {orphan_seconds}\n')
        return file

    def coordinator(self, orphan_seconds=3600):
        address = self.address  # clients go on using the relay
        self.start_coordinator("--config", self.config(orphan_seconds), port=self.port, environment=self.credentials)
        self.address = address

    def worker(self):
        place = ["--coordinator", self.address, "--token", self.token, "--data", self.folder / "worker"]
        self.spawn("worker", "worker", "--slots", "1", *place)

    def attempt(self, *arguments, environment=None):
        """Runs a command. Without an environment, it talks to the coordinator."""
        return self.execute([self.binary, *arguments], environment) if environment else super().attempt(*arguments)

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

    def close(self):
        self.proxy.heal()
        for name in reversed(sorted(self.processes)):
            self.end(name, kill=True)
        for server in (self.proxy, self.relay):
            server.shutdown()
            server.socket.close()
