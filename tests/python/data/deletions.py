"""Which blobs a coordinator has, and which deletions it refuses."""

import json
import subprocess
import urllib.error
import urllib.request

from support.paths import BONFIRE
from support.waiting import wait_until


def files_of(server, dataset):
    manifest = call(server, "GET", f"/v1/datasets/{dataset}/manifest")[1]
    return {file["blob"]["digest"] for file in manifest["files"]}


def call(server, method, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(
        server.url + path, data, {"Authorization": f"Bearer {server.token}"}, method=method
    )
    try:
        with urllib.request.urlopen(request) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def refused(server, code, *arguments):
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    done = subprocess.run([BONFIRE, *arguments, *place], capture_output=True, text=True)
    assert done.returncode == code, done.stderr
    return done.stderr


def wait_for_blobs(server, expected):
    def blobs():
        return {blob.name for blob in (server.data / "blobs").iterdir()}

    wait_until(lambda: blobs() == expected, 120, details=blobs)
