"""Commands read a project's folder while another process creates and deletes temporary files there."""

import json
import subprocess
import sys

import pytest

from support.fleet import fleet
from support.paths import BONFIRE

SAVING = """
import itertools, os, shutil
for number in itertools.count():
    os.mkdir(f"save{number}")
    for part in range(30):
        open(f"save{number}/{part}.tmp", "w").close()
    shutil.rmtree(f"save{number - 3}", ignore_errors=True)
    if number == 3:
        print(flush=True)
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "train.py").write_text("print('loss:', open('loss.txt').read())")
    (folder / "loss.txt").write_text("0.25")
    monkeypatch.chdir(folder)
    with subprocess.Popen([sys.executable, "-c", SAVING], stdout=subprocess.PIPE) as saving:
        try:
            saving.stdout.readline()
            yield folder
            assert saving.poll() is None
        finally:
            saving.kill()


def test_a_submission_has_the_files_that_stay(project, tmp_path):
    spec = {"kind": "sweep", "version": 1, "name": "busy", "command": ["grep", "-x", "0.25", "loss.txt"]}
    (project / "spec.yaml").write_text(json.dumps(spec))
    with fleet(tmp_path / "data") as running:
        for _ in range(5):
            assert running.json("run", "spec.yaml")["state"] == "completed"


def test_init_copies_the_files_that_stay(project):
    done = subprocess.run([BONFIRE, "init", "-o", "json", "--", sys.executable, "train.py"], capture_output=True)
    assert done.returncode == 0, done.stderr
    assert "loss" in (project / json.loads(done.stdout)["spec"]).read_text()
