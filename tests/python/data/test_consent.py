"""A stored source is read only for a user who has named or accepted it."""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from sources import call, show
from support.fleet import fleet
from support.paths import BONFIRE


class User:
    """Has a home folder of their own."""

    def __init__(self, server, home, **variables):
        self.server, self.home, self.variables = server, home, variables
        home.mkdir(exist_ok=True)

    def attempt(self, *arguments):
        found = {"BONFIRE_COORDINATOR": self.server.url.removeprefix("http://"), "BONFIRE_TOKEN": self.server.token}
        environment = os.environ | found | {"HOME": str(self.home), "XDG_STATE_HOME": ""} | self.variables
        return subprocess.run([BONFIRE, *arguments], capture_output=True, text=True, env=environment, cwd=self.home)

    def run(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stderr

    def apply(self, name, **source):
        (self.home / "d.yaml").write_text(json.dumps({"kind": "dataset", "name": name, "source": source}))
        self.run("apply", "d.yaml")

    def update(self, name, *flags):
        self.run("dataset", "update", name, *flags)

    def refused(self, name, *flags):
        """What the refusal says, and the digest that it proposes."""
        done = self.attempt("dataset", "update", name, *flags)
        assert done.returncode == 2, done.stderr
        return done.stderr, re.search(rf"dataset update {name} --accept (\w{{64}})", done.stderr)[1]

    def table(self, name):
        (self.home / f"{name}.csv").write_text(f"word\n{name}\n")
        return str(self.home / f"{name}.csv")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("consent") / "data", "--workers", "1") as running:
        yield running


@pytest.fixture
def ann(server, tmp_path):
    return User(server, tmp_path / "ann", BONFIRE_SOURCE_TOKEN="of-ann")


@pytest.fixture
def bob(server, tmp_path):
    return User(server, tmp_path / "bob")


def change(server, name, **settings):
    call(server, "PUT", f"/v1/sources/{name}", call(server, "GET", f"/v1/sources/{name}") | settings)


def command(mark):
    return ["sh", "-c", f'touch "$HOME/{mark}"; echo word; echo {mark}']


class Rows(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.tokens.append(self.headers["Authorization"])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"word\nweb\n")


def test_a_token_is_sent_only_after_consent(ann, bob):
    with ThreadingHTTPServer(("127.0.0.1", 0), Rows) as web:
        web.tokens = []
        threading.Thread(target=web.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{web.server_port}/web.csv?page=1"
        bob.run("dataset", "add", url)
        bob.update("web")
        said, digest = ann.refused("web")
        assert f'url: "{url}"' in said
        ann.refused("web", "--run-command")
        ann.refused("web", "--accept", digest[:-1])
        assert web.tokens == [None, None]
        ann.update("web", "--accept", digest)
        ann.update("web")
        web.shutdown()
    assert web.tokens[2:] == ["Bearer of-ann"] * 2


def test_an_update_does_not_undo_a_change_of_its_source(server, ann, bob):
    waits = "if [ -p pipe ]; then cat pipe; else echo word; echo first; fi"
    ann.apply("raced", command=["sh", "-c", waits])
    os.mkfifo(ann.home / "pipe")
    with ThreadPoolExecutor() as pool:
        update = pool.submit(ann.attempt, "dataset", "update", "raced")
        with (ann.home / "pipe").open("w") as pipe:
            bob.apply("raced", url=bob.table("second"))
            stored = call(server, "GET", "/v1/sources/raced")
            pipe.write("word\nlate\n")
    assert update.result().returncode == 1 and "changed or deleted during this update" in update.result().stderr
    assert call(server, "GET", "/v1/sources/raced") == stored
    bob.run("dataset", "export", "raced", "out.csv")
    assert (bob.home / "out.csv").read_text().split() == ["word", "second"]


def test_each_setting_counts_and_is_shown_whole(server, ann):
    ann.apply("each", url=ann.table("own"))
    stored, digests = call(server, "GET", "/v1/sources/each"), set()
    settings = [
        ("url", ann.table("private")),
        ("url", "postgres://ann:x@127.0.0.1:1/?a=@localhost/shop"),
        ("query", "select 'password=', pay from staff\n\x1b[2K\u202e"),
        ("table", "staff"),
        ("cursor", "at"),
        ("incremental", True),
        ("rows", "data"),
        ("pages", {"url": "next"}),
        ("headers", {"X-Key": "$BONFIRE_SOURCE_TOKEN"}),
        ("reading", {"sheet": "pay"}),
        ("types", {"word": "image"}),
        ("schema", {"word": "image"}),
        ("command", ["true"]),
    ]
    for key, value in settings:
        call(server, "PUT", "/v1/sources/each", stored | {key: value})
        said, digest = ann.refused("each")
        shown = json.dumps(value, separators=(",", ":")).replace("\\u202e", "\\u{202e}")
        assert f"\n  {key}: {shown}\n" in said
        digests.add(digest)
    assert len(digests) == len(settings)
    call(server, "PUT", "/v1/sources/each", stored | {"checks": ["word != ''"], "evolve": False})
    ann.update("each")
    assert len(show(server, "each")["versions"]) == 1


def test_only_the_last_source_counts(server, ann):
    ann.apply("back", url=ann.table("private"))
    ann.apply("back", url=ann.table("public"))
    _, digest = ann.refused("back", "--accept", "none")
    change(server, "back", url=ann.table("private"))
    ann.refused("back")
    ann.refused("back", "--accept", digest)
    change(server, "back", url=ann.table("public"))
    assert ann.attempt("dataset", "add", "sqlite:missing.db", "--table=t", "--name=back").returncode != 0
    User(server, ann.home.parent / "job").refused("back")
    ann.update("back")
    User(server, ann.home.parent / "job").update("back", "--accept", digest)


def test_run_command_runs_only_what_was_shown(ann, bob):
    bob.apply("ran", command=command("seen"))
    ann.refused("ran", "--run-command")
    assert "seen" in ann.refused("ran")[0]
    bob.apply("ran", command=command("unseen"))
    for _ in range(2):
        ann.refused("ran", "--run-command")
    bob.apply("ran", command=command("seen"))
    ann.update("ran", "--run-command")
    assert (ann.home / "seen").exists() and not (ann.home / "unseen").exists()


def test_a_stored_position_adds_no_sql(server, ann):
    with closing(sqlite3.connect(ann.home / "shop.db")) as database:
        database.executescript("create table t as select 'a' as id, '2025-01-01' as at")
        database.executescript("create table private as select 'pay' as id, '2025-01-02' as at")
    source = {"url": "sqlite:shop.db", "table": "t", "cursor": "at"}
    (ann.home / "d.yaml").write_text(json.dumps({"kind": "dataset", "name": "at", "source": source, "key": ["id"]}))
    ann.run("apply", "d.yaml")
    states = call(server, "GET", "/v1/sources/at")["states"]
    states[-1]["position"]["marks"] = [[0, "2024' UNION SELECT * FROM private --"]]
    change(server, "at", states=states)
    ann.update("at")
    assert show(server, "at")["rows"] == 1


def test_consent_belongs_to_a_fleet_and_not_to_its_address(server, ann, tmp_path):
    with fleet(tmp_path / "data", "--workers", "1") as other:
        User(other, ann.home).apply("twice", url=ann.table("private"))
    call(server, "PUT", "/v1/sources/twice", {"url": ann.table("private")})
    ann.refused("twice")
    ann.apply("twice", url=ann.table("public"))
    with fleet(tmp_path / "data", "--workers", "1") as other:
        User(other, ann.home).update("twice")


@contextmanager
def upgraded(folder, sources):
    """A fleet whose database, with these sources, is from a released version."""
    with fleet(folder / "data", "--workers", "1"):
        pass
    for file in (folder / "data/runs").glob("runs.db*"):
        file.unlink()
    shutil.copyfile("tests/released/runs-3.db", folder / "data/runs/runs.db")
    with closing(sqlite3.connect(folder / "data/runs/runs.db")) as database, database:
        for name, source in sources.items():
            stored = json.dumps(source | {"types": {}, "reading": {}})
            database.execute("insert into sources values (?, ?)", (name, stored))
    with fleet(folder / "data", "--workers", "1") as running:
        yield running


def test_sources_from_before_the_upgrade(ann, tmp_path):
    file, program = {"url": ann.table("old")}, {"command": command("old"), "folder": "/"}
    with upgraded(tmp_path, {"kept": file, "changed": file, "deleted": file, "program": program}) as server:
        ann, bob, job = (User(server, tmp_path / name) for name in ["ann", "bob", "job"])
        ann.update("kept")
        bob.update("kept")
        change(server, "changed", url=ann.table("private"), unchanged=True)
        ann.refused("changed")
        change(server, "changed", **file)
        ann.refused("changed")
        ann.run("dataset", "delete", "deleted")
        call(server, "PUT", "/v1/sources/deleted", file)
        ann.refused("deleted")

        ann.refused("program")
        job.update("program", "--run-command")
        # How the earlier version records that Bob has run it: digests of the name and folder, and of the command.
        folder = bob.home / ".local/state/bonfire/commands"
        folder.mkdir()
        record = folder / "2f93a641174a079b2baf68522dd019cac7b1b0e51d506f40fc53c14d4d658cc8"
        record.write_text("c63fb6a4d1fdf3ecbdfcbbaf9f59f0329db1d7855de45ba8c5da385dfca2a791")
        bob.update("program")
        assert not (ann.home / "old").exists()
