"""Makes certificates with OpenSSL, and has servers that show whether a client accepts one."""

import socketserver
import ssl
import struct
import subprocess
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

CONFIG = """[ca]
default_ca = own
[own]
database = {name}.index
new_certs_dir = .
certificate = {name}.crt
private_key = {name}.key
rand_serial = yes
unique_subject = no
default_md = sha256
default_days = 2
default_crl_days = 2
policy = policy
[policy]
commonName = optional
"""
AUTHORITY = "basicConstraints=critical,CA:TRUE"


class Maker:
    """Writes NAME.crt and NAME.key into a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def openssl(self, line: str) -> None:
        done = subprocess.run(["openssl", *line.split()], capture_output=True, text=True, cwd=self.folder)
        assert done.returncode == 0, done.stderr

    def make(self, name, issuer=None, extensions="", subject=None, options="", key="ec") -> Path:
        """Without an issuer, it is self-signed. `extensions` are separated by spaces."""
        (self.folder / f"{name}.cnf").write_text(CONFIG.format(name=name))
        (self.folder / f"{name}.index").write_text("")
        (self.folder / "extensions").write_text(extensions.replace(" ", "\n"))
        key += " -pkeyopt ec_paramgen_curve:P-256" * (key == "ec")
        self.openssl(f"req -new -nodes -newkey {key} -subj /CN={subject or name} -keyout {name}.key -out request")
        options += " -extfile extensions" * bool(extensions) + " -selfsign" * (not issuer)
        self.openssl(f"ca -batch -notext -config {issuer or name}.cnf -in request -out {name}.crt {options}")
        return self.folder / f"{name}.crt"

    def revocations(self, file, issuer, *revoked, options="") -> Path:
        for name in revoked:
            self.openssl(f"ca -config {issuer}.cnf -revoke {name}.crt")
        self.openssl(f"ca -config {issuer}.cnf -gencrl -out {file} {options}")
        return self.folder / file

    def join(self, file, *parts) -> Path:
        (self.folder / file).write_text("".join((self.folder / part).read_text() for part in parts))
        return self.folder / file


class Login(socketserver.BaseRequestHandler):
    """Notes what a client sends after it has accepted the server, and then refuses it."""

    def handle(self):
        self.request.settimeout(20)
        with suppress(OSError):
            self.talk()
        self.request.close()

    def encrypt(self):
        self.request = self.server.context.wrap_socket(self.request, server_side=True)

    def note(self, goodbye=b""):
        if (message := self.request.recv(4096)) and message != goodbye:
            self.server.logins.append(message)


class Https(Login):
    def talk(self):
        self.encrypt()
        self.note()
        self.request.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")


class Postgres(Login):
    """Asks for the password as text. Without a certificate, it does not encrypt."""

    def talk(self):
        if len(self.request.recv(4096)) == 8:
            self.request.sendall(b"S" if self.server.context else b"N")
            if self.server.context:
                self.encrypt()
            self.request.recv(4096)
        self.request.sendall(struct.pack(">cii", b"R", 8, 3))
        self.note()
        fields = b"SFATAL\0C28P01\0Mno entry\0\0"
        self.request.sendall(struct.pack(">ci", b"E", len(fields) + 4) + fields)


class MySql(Login):
    def send(self, number, body):
        self.request.sendall(struct.pack("<I", len(body) | number << 24) + body)

    def talk(self):
        abilities = 0x8201 | 0x800 * bool(self.server.context)
        fields = struct.pack("<I8sxHBHHB10x12sx", 1, b"a" * 8, abilities, 45, 2, 8, 21, b"b" * 12)
        self.send(0, b"\n8.0.0\0" + fields + b"mysql_native_password\0")
        if self.server.context:
            self.request.recv(36)
            self.encrypt()
        self.note(goodbye=b"\1\0\0\0\1")  # COM_QUIT
        self.send(3 if self.server.context else 2, struct.pack("<BH", 255, 1045) + b"#28000no entry")


@contextmanager
def listening(handler, chain=None, key=None, version=ssl.TLSVersion.TLSv1_3):
    with socketserver.TCPServer(("127.0.0.1", 0), handler) as server:
        server.context, server.logins, server.port = None, [], server.server_address[1]
        if chain:
            server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            server.context.set_ciphers("DEFAULT:@SECLEVEL=0")
            server.context.maximum_version = version
            server.context.load_cert_chain(chain, key or chain.with_suffix(".key"))
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
