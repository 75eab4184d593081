"""Damaged and interrupted backups and restores, and commands on a copy of a running fleet."""

import json
import os
import random
import shutil
import subprocess

import pytest
import zstandard

from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

EMPTY = "kind: sweep\nversion: 1\nname: empty\nmodel: { kind: noop }\n"


def attempt(*words):
    return subprocess.run([BONFIRE, *words], capture_output=True, text=True, timeout=120)


def sweeps(data):
    return [sweep["state"] for sweep in json.loads(attempt("sweep", "list", "--data", data, "-o", "json").stdout)]


def unpacked(content):
    return zstandard.ZstdDecompressor().decompressobj().decompress(content)


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    folder = tmp_path_factory.mktemp("backup")
    (folder / "empty.yaml").write_text(EMPTY)
    assert attempt("run", folder / "empty.yaml", "--data", folder / "data").returncode == 0
    assert attempt("coordinator", "backup", folder / "file", "--data", folder / "data").returncode == 0
    return folder / "file"


def test_a_changed_bit_or_a_missing_end_is_refused(backup, tmp_path):
    whole, chance = backup.read_bytes(), random.Random(0)
    damaged = [whole[:-1], whole[: len(whole) // 2]]
    for place in chance.sample(range(len(whole)), 30):
        damaged.append(whole[:place] + bytes([whole[place] ^ 1 << chance.randrange(8)]) + whole[place + 1 :])
    for content in damaged:
        (tmp_path / "damaged").write_bytes(content)
        done = attempt("coordinator", "restore", tmp_path / "damaged", "--data", tmp_path / "data")
        if done.returncode == 0:  # a few bits of the format do not change what is unpacked
            assert unpacked(content) == unpacked(whole)
            shutil.rmtree(tmp_path / "data")
        else:
            assert "undamaged" in done.stderr and not (tmp_path / "data").exists()


def test_a_killed_restore_cannot_be_started_and_can_be_repeated(backup, tmp_path):
    data, pipe = tmp_path / "data", tmp_path / "pipe"
    os.mkfifo(pipe)
    command = [BONFIRE, "coordinator", "restore", pipe, "--data", data]
    with subprocess.Popen(command) as restoring, pipe.open("wb", buffering=0) as source:
        source.write(backup.read_bytes()[:-4])
        wait_until((data / "format").exists, 180)
        assert "another restore" in attempt("coordinator", "restore", backup, "--data", data).stderr
        restoring.kill()
    for words in (["coordinator", "--port", "0"], ["sweep", "list"], ["coordinator", "backup", tmp_path / "new"]):
        assert "has not finished" in attempt(*words, "--data", data).stderr
    assert attempt("coordinator", "restore", backup, "--data", data).returncode == 0
    assert sweeps(data) == ["completed"]


def test_a_backup_deletes_what_a_killed_one_has_left(backup, tmp_path):
    for name in (".file.123.part", ".file.mine.part", ".other.123.part"):
        (tmp_path / name).touch()
    assert attempt("coordinator", "backup", tmp_path / "file", "--data", backup.parent / "data").returncode == 0
    assert {file.name for file in tmp_path.iterdir()} == {"file", ".file.mine.part", ".other.123.part"}


def test_commands_on_a_copy_do_not_reach_the_original(tmp_path):
    (tmp_path / "empty.yaml").write_text(EMPTY)
    with fleet(tmp_path / "live", "--workers", "1") as live:
        live.run("run", str(tmp_path / "empty.yaml"))
        subprocess.run(["cp", "-a", live.data, tmp_path / "copy"], check=False)  # temporary files may vanish
        assert attempt("sweep", "delete", "empty", "--data", tmp_path / "copy").returncode == 0
        assert (sweeps(tmp_path / "copy"), sweeps(live.data)) == ([], ["completed"])
