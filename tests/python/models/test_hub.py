"""The Hugging Face Hub and its cache. huggingface_hub is the judge, and the hub is a mock."""

import hashlib
import json
import os
import subprocess
import threading
import time

import pytest

from model_folder import Folder
from support import needs
from support.network import web_server
from support.paths import BONFIRE

WEIGHTS = "model.safetensors"
PAGE = {"Content-Type": "text/html"}, b"<p>blocked</p>"
DOWNLOAD = """
from huggingface_hub import hf_hub_download
for name in ["config.json", "model.safetensors", "tokenizer.json"]:
    hf_hub_download("ann/tiny", name)
"""


class Hub(Folder):
    """A user's folder, and a mirror that has the model ann/tiny and delivers its weights itself."""

    def __init__(self, path):
        super().__init__(path)
        self.spec("bert")
        self.files = {file.name: file.read_bytes() for file in (path / "bert").iterdir()}
        self.commit, self.instead, self.ended = "5a" * 20, lambda: None, threading.Event()

    def answer(self, request):
        if found := self.instead():
            return found
        name, headers = request.path.split("/")[-1], {"X-Repo-Commit": self.commit}
        if name == "content":
            return 200, {"ETag": f'"{"c" * 64}"'}, self.files[WEIGHTS]
        if name not in self.files:
            return 404, headers | {"X-Error-Code": "EntryNotFound"}, b""
        content = self.files[name]
        if name != WEIGHTS:
            return 200, headers | {"ETag": f'"{hashlib.sha1(content).hexdigest()}"'}, content
        headers |= {"X-Linked-ETag": f'"{hashlib.sha256(content).hexdigest()}"', "X-Linked-Size": len(content)}
        return 302, headers | {"Location": f"{self.server.url}/content"}, b""

    def ours(self):
        return self.attempt("validate", "spec.yaml", "--set=model.name=ann/tiny")

    def theirs(self):
        variables = self.variables | {"HF_HUB_DISABLE_TELEMETRY": "1"}
        command = [needs.torch_python(), "-c", DOWNLOAD]
        return subprocess.run(command, cwd=self.path, env=variables, capture_output=True, text=True)

    def requests(self, client):
        """Those that a client sends, which must succeed."""
        self.server.requests.clear()
        done = client()
        assert done.returncode == 0, done.stderr
        return [request for request in self.server.requests if "/api/" not in request.path]

    def downloads(self, client):
        return [request.path.split("/")[-1] for request in self.requests(client) if request.command == "GET"]


@pytest.fixture
def hub(tmp_path):
    hub = Hub(tmp_path)
    with web_server(hub.answer) as hub.server:
        hub.variables["HF_ENDPOINT"] = hub.server.url + "/"
        yield hub
        hub.ended.set()


def test_the_cache_is_shared_and_equal_weights_are_downloaded_once(hub):
    assert "content" in hub.downloads(hub.ours)
    assert hub.downloads(hub.theirs) == []
    hub.commit = "6b" * 20
    assert hub.downloads(hub.theirs) == []
    assert hub.downloads(hub.ours) == []
    hub.commit = "7c" * 20
    assert "content" not in hub.downloads(hub.ours)


@pytest.mark.slow
def test_the_cache_is_used_whenever_huggingface_hub_uses_it(hub):
    hub.requests(hub.theirs)
    hub.variables["HF_HUB_ETAG_TIMEOUT"] = "1"
    for answer, is_used in [
        ((403, *PAGE), True),
        ((200, *PAGE), True),
        ((404, *PAGE), True),
        ((401, {"X-Error-Code": "GatedRepo"}, b""), True),
        ((503, {"Retry-After": 200}, b""), True),
        (None, True),
        ((404, {"X-Error-Code": "RevisionNotFound"}, b""), False),
    ]:
        hub.instead = lambda answer=answer: answer or hub.ended.wait()
        began, ours = time.monotonic(), hub.ours()
        assert time.monotonic() - began < 30
        assert (ours.returncode == 0, hub.theirs().returncode == 0) == (is_used, is_used), (answer, ours.stderr)
        assert ("the copy in" in ours.stderr) == is_used


def test_a_read_only_cache_may_lack_the_file_for_the_pooling(hub):
    hub.requests(hub.theirs)
    hub.files["modules.json"] = b'[{"path": "2_Dense", "type": "Dense"}]'
    folders = [path for path in (hub.path / ".cache/huggingface").rglob("*") if path.is_dir()]
    for folder in folders:
        folder.chmod(0o555)
    as_user = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.getuid() == 0 else []
    command = [*as_user, BONFIRE, "validate", "spec.yaml", "--set=model.name=ann/tiny"]
    done = subprocess.run(command, cwd=hub.path, env=hub.variables, capture_output=True, text=True)
    for folder in folders:
        folder.chmod(0o755)
    assert done.returncode == 0 and "are not used: Dense" in done.stderr, done.stderr
    assert not list(hub.path.glob(".cache/**/modules.json"))


def test_a_complete_cache_is_not_written_to(hub):
    hub.requests(hub.ours)
    folders = [path for path in (hub.path / ".cache/huggingface").rglob("*") if path.is_dir()]
    for folder in folders:
        os.utime(folder, (0, 0))
    hub.requests(hub.ours)
    assert {folder.stat().st_mtime for folder in folders} == {0}


@pytest.mark.slow
@pytest.mark.parametrize(
    "variables",
    [
        {"HF_HOME": "~/other", "HUGGING_FACE_HUB_TOKEN": "old"},
        {"HUGGINGFACE_HUB_CACHE": "${HOME}/old", "HF_TOKEN": " new\n", "HUGGING_FACE_HUB_TOKEN": "old"},
        {"HF_HUB_CACHE": "$HOME/new", "HUGGINGFACE_HUB_CACHE": "old", "HF_TOKEN": "", "HF_TOKEN_PATH": "~/token"},
        {"XDG_CACHE_HOME": "~/caches", "HF_TOKEN": "new", "HF_HUB_DISABLE_IMPLICIT_TOKEN": "yes"},
    ],
)
def test_variables_mean_the_same(hub, variables):
    (hub.path / "token").write_text("stored\n")
    hub.variables |= variables
    ours, theirs = hub.requests(hub.ours), hub.requests(hub.theirs)
    assert {request.command for request in theirs} == {"HEAD"}
    assert {r.headers["Authorization"] for r in ours} == {r.headers["Authorization"] for r in theirs}
    hub.variables["TRANSFORMERS_OFFLINE"] = "ON"
    assert hub.requests(hub.ours) == hub.requests(hub.theirs) == []


def test_refusals_say_what_is_wrong(hub):
    hub.variables["HF_TOKEN"] = "secret"
    for status, headers, expected in [
        (403, {"X-Error-Code": "GatedRepo"}, "is gated; ask for access"),
        (404, {"X-Error-Code": "RevisionNotFound"}, "has no revision main"),
        (401, {}, "check that your token is valid"),
        (429, {"RateLimit": '"resolvers";r=0;t=600'}, "try again in 10 minutes"),
    ]:
        hub.instead = lambda answer=(status, headers, b""): answer
        said = hub.ours().stderr
        assert expected in said and "set HF_TOKEN" not in said


def test_a_network_that_is_too_large_is_refused_before_its_download(hub):
    hub.files["shard.safetensors"] = hub.files.pop(WEIGHTS)
    index = {"metadata": {"total_size": 14_483_464_192}, "weight_map": {"a": "shard.safetensors"}}
    hub.files["model.safetensors.index.json"] = json.dumps(index).encode()

    done = hub.ours()

    assert done.returncode != 0 and "larger than 8.0 GiB" in done.stderr and "own script" in done.stderr, done.stderr
    assert not [request for request in hub.server.requests if "shard" in request.path]
