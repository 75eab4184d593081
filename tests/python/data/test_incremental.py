"""Tables that are read again and again: no row is lost, and none comes twice."""

import csv
import json
import os
import random
import subprocess
import threading
import time

import pytest

from postgres import PASSWORD, database
from support.fleet import fleet
from support.paths import BONFIRE

KILLS = int(os.environ.get("BONFIRE_IMPORT_KILLS", "15"))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("incremental")
    with pytest.MonkeyPatch.context() as patch, fleet(folder / "data", "--workers", "1") as running:
        patch.setenv("PGPASSWORD", PASSWORD)
        running.folder = folder
        yield running


@pytest.fixture(scope="module")
def postgres():
    with database() as running:
        yield running


def apply(server, name, text):
    file = server.folder / f"{name}.yaml"
    file.write_text(f"kind: dataset\nname: {name}\n{text}")
    return server.run("apply", str(file))


def ids(server, name):
    """The ids of a dataset, sorted."""
    file = server.folder / f"{name}.csv"
    server.run("dataset", "export", name, str(file))
    with file.open(newline="") as rows:
        return sorted(int(row["id"]) for row in csv.DictReader(rows))


def test_a_transaction_that_stays_open(server, postgres):
    postgres.ask("create table late (id serial primary key, note text)")
    postgres.ask("insert into late (note) select 'early' from generate_series(1, 5000)")
    with postgres.session() as one:
        # It takes numbers first and ends last, in part within a savepoint.
        one("begin; insert into late (note) values ('late'); savepoint a; insert into late (note) values ('late');")
        postgres.ask("insert into late (note) values ('between')")
        apply(server, "late", f"source: {{ url: '{postgres.url}', table: late }}\nincremental: true\n")
        assert ids(server, "late") == list(range(1, 5001))
        one("commit;")
    server.run("dataset", "update", "late")
    assert ids(server, "late") == list(range(1, 5004))
    # Nothing new gives no new version; a changed row takes the place of the old one.
    before = json.loads(server.run("dataset", "show", "late", "-o", "json"))
    server.run("dataset", "update", "late")
    after = json.loads(server.run("dataset", "show", "late", "-o", "json"))
    assert after["version"] == before["version"]
    postgres.ask("update late set note = 'changed' where id = 17")
    server.run("dataset", "update", "late")
    assert ids(server, "late") == list(range(1, 5004))
    assert "changed" in (server.folder / "late.csv").read_text()
    # Another column: everything is read again.
    postgres.ask("alter table late add column size int default 3")
    server.run("dataset", "update", "late")
    assert ids(server, "late") == list(range(1, 5004))


def test_updates_that_are_killed(server, postgres):
    """Without a key, so that a row that came twice would stay."""
    postgres.ask("create table busy (id serial, size real)")
    postgres.ask("insert into busy (size) select n from generate_series(1, 2000) n")
    apply(server, "busy", f"source: {{ url: '{postgres.url}', table: busy }}\nincremental: true\n")
    is_over = threading.Event()

    def write(seed):
        draw = random.Random(seed)
        with postgres.session() as run:
            while not is_over.is_set():
                count = draw.randrange(1, 40)
                run(f"begin; insert into busy (size) select n from generate_series(1, {count}) n;")
                time.sleep(draw.random() / 20)
                run(draw.choice(["commit;", "commit;", "rollback;"]))

    writers = [threading.Thread(target=write, args=(seed,)) for seed in range(3)]
    for writer in writers:
        writer.start()
    draw = random.Random(7)
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    killed = 0
    while killed < KILLS:
        process = subprocess.Popen([BONFIRE, "dataset", "update", "busy", *place], stderr=subprocess.DEVNULL)
        time.sleep(draw.random() * 0.3)
        killed += process.poll() is None
        process.kill()
        process.wait()
    is_over.set()
    for writer in writers:
        writer.join()
    server.run("dataset", "update", "busy")
    assert ids(server, "busy") == [int(line) for line in postgres.ask("select id from busy order by id").split()]


def test_rows_in_quarantine_are_looked_at_again(server, postgres):
    postgres.ask("create table people (id int primary key, age int)")
    postgres.ask("insert into people select n, n % 90 from generate_series(1, 1000) n")
    postgres.ask("update people set age = 900 where id <= 3")
    checks = 'checks: ["count(distinct id) = count(*)", { sql: "age < 120", otherwise: quarantine }]\n'
    source = f"source: {{ url: '{postgres.url}', table: people }}\nincremental: true\n"
    apply(server, "people", source + checks)
    assert ids(server, "people") == list(range(4, 1001))
    assert ids(server, "people.quarantine") == [1, 2, 3]
    with pytest.raises(AssertionError, match="the rows come from people: "):
        server.run("dataset", "update", "people.quarantine")
    shown = json.loads(server.run("dataset", "show", "people", "-o", "json"))
    assert [check["failed"] for check in shown["checks"]] == [3, 0]
    # One is corrected where it comes from, and one good row goes bad.
    postgres.ask("update people set age = 30 where id = 1")
    postgres.ask("update people set age = 300 where id = 10")
    server.run("dataset", "update", "people")
    assert ids(server, "people") == [1, *range(4, 10), *range(11, 1001)]
    assert ids(server, "people.quarantine") == [2, 3, 10]
    # The check was wrong.
    apply(server, "people", source + checks.replace("120", "901"))
    assert ids(server, "people") == list(range(1, 1001))
    assert ids(server, "people.quarantine") == []
    # Nothing is new, and what is known of the rows stays known.
    server.run("dataset", "update", "people")
    shown = json.loads(server.run("dataset", "show", "people", "-o", "json"))
    assert [check["failed"] for check in shown["checks"]] == [0, 0]
    with pytest.raises(AssertionError, match="does not hold in 1 row, the first one with age = 900"):
        apply(server, "people", source + 'checks: ["age <> 900 or id = 2"]\n')
