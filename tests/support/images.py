"""Builds container images, and serves them from a registry on loopback."""

import gzip
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
PYTHON = Path(sys.executable).resolve()


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


def add(archive, name, content):
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def image(version, python=False, programs=(), files=None):
    """The layer and the configuration of an image with a shell, /version, and `files` (bytes or paths)."""
    programs = ["/bin/sh", "/bin/cat", "/bin/sleep", *programs]
    library = Path(sysconfig.get_path("stdlib"))
    if python:
        large = re.compile("test|codecs|ssl|hashlib|tkinter|sqlite|curses|decimal|expat|ctypes|unicodedata|readline")
        programs += [PYTHON, *(path for path in library.glob("lib-dynload/*.so") if not large.search(path.name))]
    linked = subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        for path in {*map(str, programs), *re.findall(r"(/\S+) \(0x", linked)}:
            archive.add(path)
        if python:
            packages = ("collections", "encodings", "importlib", "json", "logging", "pathlib", "re", "urllib")
            for path in [*library.glob("*.py"), *(p for name in packages for p in library.glob(f"{name}/*.py"))]:
                archive.add(path)
            archive.add(PYTHON, "bin/python3")
        for name, content in {"version": version.encode(), **(files or {})}.items():
            if isinstance(content, bytes):
                add(archive, name, content)
            elif name.lstrip("/") not in archive.getnames():
                archive.add(content, name)
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": {"Env": ["PATH=/bin", "PYTHONPATH=/of/image"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(layer.getvalue())]},
    }
    return layer.getvalue(), json.dumps(config).encode()


def save(path, layer, config):
    """Write an image as `docker save` does."""
    with tarfile.open(path, "w") as archive:
        add(archive, "layer.tar", layer)
        add(archive, "config.json", config)
        add(archive, "manifest.json", b'[{"Config": "config.json", "RepoTags": [], "Layers": ["layer.tar"]}]')


class Registry(BaseHTTPRequestHandler):
    def do_GET(self):
        name = self.path.rsplit("/", 1)[1]
        content = self.server.blobs.get(name, b"{}")
        self.send_response(200 if name in self.server.blobs or not name else 404)
        self.send_header("Content-Type", MANIFEST)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Docker-Content-Digest", digest(content))
        self.end_headers()
        self.wfile.write(content if self.command == "GET" else b"")

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def registry():
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        server.blobs = {}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def push(registry, version):
    """Give the tag `latest` to a new image, and return its digest."""
    layer, config = image(version)
    layer = gzip.compress(layer, 1)

    def blob(kind, content):
        registry.blobs[digest(content)] = content
        return {"mediaType": f"application/vnd.docker.{kind}", "size": len(content), "digest": digest(content)}

    parts = {"config": blob("container.image.v1+json", config), "layers": [blob("image.rootfs.diff.tar.gzip", layer)]}
    manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, **parts}).encode()
    registry.blobs["latest"] = registry.blobs[digest(manifest)] = manifest
    return digest(manifest)
