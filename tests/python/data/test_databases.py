"""Imports from databases keep the types of columns, and notice when a table or its server is not the same any more."""

import json
import sqlite3

import pytest

import database_tables
from database_tables import AGAIN, apply, rows, update
from postgres import database
from sources import accept, call, pass_hours

server = database_tables.server
postgres = database_tables.postgres
maria = database_tables.maria


SHOPS = [
    {"id": "1", "country": "NA", "zip": "00021", "version": "1.10", "name": "None", "day": "1.2.10"},
    {"id": "2", "country": "DE", "zip": "53111", "version": "1.1", "name": "köln 🙂", "day": "1.2.11"},
    {"id": "3", "country": "", "zip": "01067", "version": "2", "name": "null", "day": "3.4.12"},
]
CREATE_SHOPS = "create table shops (id int, country char(2), zip varchar(5), version text, name text, day text)"
INSERT_SHOPS = "insert into shops values " + ", ".join(
    "(" + ", ".join(f"'{value}'" if value else "null" for value in shop.values()) + ")" for shop in SHOPS
)


def ids(server, name):
    return [int(row["id"]) for row in rows(server, name)]


def forget_identity(server, name):
    """Leaves the position as earlier releases stored it."""
    source = call(server, "GET", f"/v1/sources/{name}")
    del source["states"][-1]["identity"]
    call(server, "PUT", f"/v1/sources/{name}", source)


def test_texts_stay_texts(server, postgres, maria):
    postgres.ask(f"{CREATE_SHOPS}; {INSERT_SHOPS}")
    url, ask = maria
    ask(f"set names utf8mb4; use shop; {CREATE_SHOPS} character set utf8mb4; {INSERT_SHOPS}")
    with sqlite3.connect(server.folder / "shops.db") as file:
        file.executescript(f"{CREATE_SHOPS}; {INSERT_SHOPS}")
    for name, address in {"pg": postgres.url, "maria": url, "lite": f"sqlite:{server.folder}/shops.db"}.items():
        server.run("dataset", "add", address, "--table", "shops", "--name", name)
        assert rows(server, name) == SHOPS, name
    server.run("dataset", "add", postgres.url, "--table", "shops", "--name", "typed", "--type", "zip=numeric")
    assert [row["zip"] for row in rows(server, "typed")] == ["21", "53111", "1067"]
    view = server.folder / "view.yaml"
    view.write_text("kind: feature_view\nname: v\nentity: id\ntime: at\nsql: select *, 5 as at from pg\n")
    server.run("apply", str(view))
    assert rows(server, "v") == [shop | {"at": "5"} for shop in SHOPS]


def test_mysql_is_reached_at_its_port(server, maria):
    query = "select 1 as id, host from information_schema.processlist where id = connection_id()"
    server.run("dataset", "add", maria[0], "--query", query, "--name", "client")
    # Clients at the socket have no port.
    assert ":" in rows(server, "client")[0]["host"]


def test_values_do_not_depend_on_the_settings_of_the_server(server, postgres):
    postgres.ask("create database odd")
    settings = ["datestyle = 'SQL, DMY'", "intervalstyle = iso_8601", "extra_float_digits = -10", "timezone = 'CET'"]
    for setting in settings:
        postgres.ask(f"alter database odd set {setting}")
    query = (
        "select 1 as id, date '2025-02-03' as day, timestamptz '2025-02-03 01:00+00' as at, "
        "interval '36 hours' as wait, "
        "1 / 3::float8 as share, 1.5::money as price, true as paid, false as paid, null::bool as known, '1,5' as text"
    )
    server.run("dataset", "add", postgres.url.removesuffix("postgres") + "odd", "--query", query, "--name", "odd")
    expected = ["1", "2025-02-03", "2025-02-03 01:00:00", "129600", repr(1 / 3), "1.5", "true", "false", "", "1,5"]
    assert list(rows(server, "odd")[0].values()) == expected


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("swapped", "create table next as select * from swapped; drop table swapped; alter table next rename to {0}"),
        ("emptied", "truncate {0}; insert into {0} select generate_series(1, 9)"),
        ("refilled", "delete from {0}; insert into {0} select generate_series(1, 9)"),
        ("retyped", "alter table {0} alter id type bigint"),
    ],
)
def test_a_rebuilt_table_does_not_come_twice(server, postgres, name, change):
    postgres.ask(f"create table {name} as select generate_series(1, 9) as id")
    apply(server, name, f"url: '{postgres.url}', table: {name}")
    postgres.ask(change.format(name))
    assert AGAIN in update(server, name)
    postgres.ask(f"insert into {name} values (10); analyze {name}")
    assert AGAIN not in update(server, name)
    assert ids(server, name) == list(range(1, 11))


def test_a_refreshed_view_does_not_come_twice(server, postgres):
    postgres.ask("create table parts as select generate_series(1, 3) as id, 1 as size")
    postgres.ask("create materialized view sums as select * from parts; create unique index on sums (id)")
    apply(server, "sums", f"url: '{postgres.url}', table: sums")
    for size, how in [(2, ""), (3, "concurrently")]:
        postgres.ask(f"update parts set size = {size} where id = 1; refresh materialized view {how} sums")
        assert AGAIN in update(server, "sums")
        assert [row["size"] for row in rows(server, "sums")] == [str(size), "1", "1"]


def test_partitions(server, postgres):
    postgres.ask("create table older as select 3 as id")
    postgres.ask("create table days (id int) partition by list (id)")
    postgres.ask("create table day1 partition of days for values in (1); insert into days values (1)")
    apply(server, "days", f"url: '{postgres.url}', table: days")
    postgres.ask("create table day2 partition of days for values in (2); insert into days values (2)")
    assert AGAIN not in update(server, "days")
    for change in [
        "alter table days attach partition older for values in (3)",
        "truncate day1; insert into days values (1)",
    ]:
        postgres.ask(change)
        assert AGAIN in update(server, "days")
        assert ids(server, "days") == [1, 2, 3]


def test_a_restored_database_is_read_again(server, postgres):
    postgres.ask("create table moved as select 1 as id")
    apply(server, "moved", f"url: '{postgres.url}', table: moved")
    # The position is from a time after the backup.
    source = call(server, "GET", "/v1/sources/moved")
    source["states"][-1]["position"]["next"] += 1_000
    call(server, "PUT", "/v1/sources/moved", source)
    postgres.ask("insert into moved values (2)")
    assert "transaction ids have gone back" in update(server, "moved")
    assert ids(server, "moved") == [1, 2]
    with database() as other:
        other.ask("create table moved as select generate_series(1, 3) as id")
        source = call(server, "GET", "/v1/sources/moved")
        call(server, "PUT", "/v1/sources/moved", source | {"url": other.url})
        assert "on another server" in update(server, "moved", accept(server, "moved"))
    assert ids(server, "moved") == [1, 2, 3]


def test_positions_of_earlier_releases_go_on(server, postgres):
    postgres.ask("create table kept as select generate_series(1, 3) as id")
    apply(server, "kept", f"url: '{postgres.url}', table: kept")
    forget_identity(server, "kept")
    postgres.ask("delete from kept where id = 1; insert into kept values (4)")
    assert AGAIN not in update(server, "kept")
    assert ids(server, "kept") == [1, 2, 3, 4]
    forget_identity(server, "kept")
    postgres.ask("truncate kept; insert into kept values (4), (5)")
    assert AGAIN in update(server, "kept")
    assert ids(server, "kept") == [4, 5]
    # They stored t and f.
    postgres.ask("create table flags as select 1 as id, true as paid")
    apply(server, "flags", f"url: '{postgres.url}', table: flags")
    forget_identity(server, "flags")
    assert "booleans are now read as true and false" in update(server, "flags")
    # They stored the key NA as a missing value.
    postgres.ask("create table lands (id int, code text); insert into lands values (1, null), (2, 'DE')")
    apply(server, "lands", f"url: '{postgres.url}', table: lands", "incremental: true\nkey: [code]")
    forget_identity(server, "lands")
    postgres.ask("update lands set code = 'NA' where id = 1")
    assert AGAIN in update(server, "lands")
    assert ids(server, "lands") == [1, 2]


@pytest.mark.parametrize("kind", ["postgres", "maria", "sqlite"])
def test_updates_by_a_cursor(server, request, kind):
    if kind == "postgres":
        running = request.getfixturevalue(kind)
        url, ask = running.url, running.ask
    elif kind == "maria":
        url, ask_server = request.getfixturevalue(kind)

        def ask(sql):
            ask_server(f"use shop; {sql}")
    else:
        url = f"sqlite:{server.folder}/visits.db"
        ask = sqlite3.connect(server.folder / "visits.db").executescript
    name = f"visits-{kind}"
    ask("create table visits (id int, at date); insert into visits values (1, '2025-01-05'), (2, '2025-01-06')")
    apply(server, name, f"url: '{url}', table: visits, cursor: at", "key: [id]")
    pass_hours(server, name)
    ask("delete from visits where id = 1; insert into visits values (3, null)")
    for _ in range(2):
        assert AGAIN not in update(server, name)
        assert ids(server, name) == [1, 2, 3]
    ask("delete from visits; insert into visits values (4, '2025-01-01')")
    assert "the cursor has gone back" in update(server, name)
    pass_hours(server, name)
    ask("drop table visits; create table visits (id bigint, at date)")
    ask("insert into visits values (5, '2024-01-01'), (6, '2025-03-01')")
    assert AGAIN in update(server, name)
    assert ids(server, name) == [5, 6]
    assert json.loads(server.run("dataset", "show", name, "-o", "json"))["columns"][1]["kind"] == "numeric"
