"""What a company's network has: a proxy, its own certificates, and web servers."""

import json
import os
import select
import socket
import ssl
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from support.paths import BONFIRE

# Nothing listens at this address. Only the proxy knows that it means 127.0.0.1.
BEHIND_PROXY = "127.0.0.2"


class User:
    """Runs commands with a home folder of their own, and with no other variables than the given ones."""

    def __init__(self, fleet, home: Path) -> None:
        self.fleet, self.home = fleet, home

    def start(self, *arguments, **variables) -> subprocess.CompletedProcess:
        fleet = ["--coordinator", self.fleet.url.removeprefix("http://"), "--token", self.fleet.token]
        environment = {"PATH": os.environ["PATH"], "HOME": self.home, **variables}
        environment = {name: str(value) for name, value in environment.items()}
        return subprocess.run([BONFIRE, *arguments, *fleet], capture_output=True, text=True, env=environment)

    def apply(self, source, variables) -> subprocess.CompletedProcess:
        source = {"url": source} if isinstance(source, str) else source
        file = self.home / "rows.yaml"
        file.write_text(json.dumps({"kind": "dataset", "name": "rows", "source": source}))
        return self.start("apply", file, **variables)

    def rows(self, source, **variables) -> int:
        """Imports a source, and counts its rows."""
        done = self.apply(source, variables)
        assert done.returncode == 0, done.stderr
        return json.loads(self.fleet.run("dataset", "show", "rows", "-o", "json"))["rows"]

    def error(self, source, **variables) -> str:
        """What an import prints that must fail."""
        done = self.apply(source, variables)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def write(self, name: str, text: str, mode: int = 0o600) -> Path:
        file = self.home / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
        file.chmod(mode)
        return file


def certificates(folder: Path) -> Path:
    """Creates NAME.crt and NAME.key for several names. `self` and `plain` are made as in PostgreSQL's manual."""

    def openssl(line: str) -> None:
        subprocess.run(["openssl", *line.split()], check=True, capture_output=True, cwd=folder)

    def request(name: str, host: str, more: str) -> None:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
        openssl(f"req -new -nodes {key} -subj /CN={host} -keyout {name}.key {more}")

    request("self", "localhost", "-x509 -sha384 -out self.crt")
    for name in ["root", "other"]:
        request(name, name, f"-x509 -out {name}.crt")
    (folder / "names").write_text(f"subjectAltName=DNS:localhost,IP:{BEHIND_PROXY}\n")
    for name, host, more in [("plain", "localhost", ""), ("named", "server", "-extfile names"), ("ann", "ann", "")]:
        request(name, host, "-out request")
        openssl(f"x509 -req -in request -CA root.crt -CAkey root.key -CAcreateserial -out {name}.crt {more}")
    return folder


class Quiet(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status: int, headers: dict, body: bytes) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


@contextmanager
def running(handler, context=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def web_server(answer, certificate: Path | None = None, version=ssl.TLSVersion.TLSv1_3):
    """`answer` gets a request. It returns a body (bytes, or a value for JSON), or status, headers and body."""

    class Handler(Quiet):
        def do_GET(self):
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            self.query = dict(parse_qsl(urlsplit(self.path).query))
            self.server.requests.append(self)
            found = answer(self)
            status, headers, body = found if isinstance(found, tuple) else (200, {}, found)
            self.reply(status, headers, body if isinstance(body, bytes) else json.dumps(body).encode())

        do_HEAD = do_POST = do_PUT = do_GET

    context = None
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.maximum_version = version
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return running(Handler, context)


class Proxy(Quiet):
    """Serves the user ann with the password k, and connects only to this machine."""

    rbufsize = 0

    def do_CONNECT(self):
        self.server.requests.append(self.path)
        if self.headers["Proxy-Authorization"] != "Basic YW5uOms=":
            self.reply(407, {}, b"")
            return
        is_tunnel = self.command == "CONNECT"
        url = urlsplit(f"//{self.path}" if is_tunnel else self.path)
        with socket.create_connection(("127.0.0.1", url.port)) as server:
            if is_tunnel:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            else:
                headers = "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
                server.sendall(f"{self.command} {url.path}?{url.query} HTTP/1.0\r\n{headers}\r\n".encode())
            other = {server: self.connection, self.connection: server}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)

    do_GET = do_HEAD = do_POST = do_CONNECT
