"""Vectors, bytes, unknown dates and intervals from databases; new columns in files; names for data catalogs."""

import sqlite3
import threading
from http.server import ThreadingHTTPServer

import pytest

from database_tables import AGAIN, apply, maria, postgres, rows, server, update  # noqa: F401
from sources import Catalog, accept, call, show

# ruff: noqa: F811


def kinds(server, name):
    return {column["name"]: (column["kind"], column["width"]) for column in show(server, name)["columns"]}


def test_vectors_are_lists(server, postgres):
    postgres.ask("create table texts (id int primary key, vector float8[], tags int[])")
    postgres.ask("insert into texts values (1, '{0.5,1e-3}', '{1}'), (2, null, '{1,2}')")
    apply(server, "texts", f"url: '{postgres.url}', table: texts")
    postgres.ask("insert into texts values (3, '{-2,4}', '{3}')")
    assert AGAIN not in update(server, "texts")
    assert kinds(server, "texts") == {"id": ("numeric", 1), "vector": ("image", 2), "tags": ("categorical", 1)}
    vector = show(server, "texts")["columns"][1]
    assert (vector["min"], vector["max"], vector["nulls"]) == (-2, 4, 1)
    assert [row["tags"] for row in rows(server, "texts")] == ["{1}", "{1,2}", "{3}"]
    postgres.ask("insert into texts values (4, '{1,2,3}', null)")
    assert "its lists differ in length" in update(server, "texts")
    assert len(rows(server, "texts")) == 4


def test_columns_that_are_stored_as_categories_stay_so(server, postgres):
    postgres.ask("create table old (id int primary key, vector real[], ends date)")
    postgres.ask("insert into old values (1, '{1,2}', 'infinity')")
    source = f"url: '{postgres.url}', table: old"
    settings = "incremental: true\nevolve: false\n"
    apply(server, "old", source, settings + "types: { vector: categorical, ends: categorical }")
    # Earlier releases chose these types by themselves.
    call(server, "PUT", "/v1/sources/old", call(server, "GET", "/v1/sources/old") | {"types": {}})
    postgres.ask("insert into old values (2, '{3,4}', '2025-01-31')")
    assert "to read lists of numbers" in update(server, "old", accept(server, "old"))
    server.run("dataset", "update", "old", "--all")
    found = [(row["vector"], row["ends"]) for row in rows(server, "old")]
    assert found == [("{1,2}", "infinity"), ("{3,4}", "2025-01-31")]
    apply(server, "old", source, "types: { vector: image }")
    assert kinds(server, "old")["vector"] == ("image", 2)


def test_unknown_dates_are_missing_and_intervals_are_seconds(server, postgres, maria):
    postgres.ask("create table plans (id int, day date, at timestamptz, wait interval)")
    postgres.ask(
        "insert into plans values (1, '1970-01-02', '-infinity', '-30 hours'), "
        "(2, 'infinity', '1970-01-01 00:01+00', '1.5 seconds'), (3, '0001-01-01', '0001-01-01 00:00+00', null)"
    )
    url, ask = maria
    ask(
        "use shop; set sql_mode = ''; create table plans (id int, day date, at datetime, wait time(1)); "
        "insert into plans values (1, '1970-01-02', '0000-00-00', '-30:00:00'), "
        "(2, '2024-05-00', '1970-01-01 00:01', '00:00:01.5'), (3, '0001-01-01', '2024-00-00', null)"
    )
    for name, address in {"pg-plans": postgres.url, "maria-plans": url}.items():
        server.run("dataset", "add", address, "--table", "plans", "--name", name)
        found = [list(row.values()) for row in rows(server, name)]
        expected = [["1", "1970-01-02", "", "-108000"], ["2", "", "1970-01-01 00:01:00", "1.5"], ["3", "", "", ""]]
        assert found == expected, name


def test_bytes_are_hexadecimal(server, maria):
    create = "create table files (id int, uuid binary(16), content blob, name varbinary(9))"
    insert = f"insert into files values (1, x'{'00ff' * 8}', x'1e05', x'756c6d'), (2, null, x'0012', null)"
    url, ask = maria
    ask(f"use shop; {create}; {insert}")
    with sqlite3.connect(server.folder / "files.db") as file:
        file.executescript(f"{create}; {insert}")
    expected = [["1", "00ff00ff-00ff-00ff-00ff-00ff00ff00ff", "1e05", "ulm"], ["2", "", "0012", ""]]
    for name, address in {"maria-files": url, "lite-files": f"sqlite:{server.folder}/files.db"}.items():
        server.run("dataset", "add", address, "--table", "files", "--name", name)
        assert [list(row.values()) for row in rows(server, name)] == expected, name
    apply(server, "keyed", f"url: '{url}', table: files, cursor: id", "key: [content]")
    # Earlier releases read bytes as text, so that new keys would not match theirs.
    stored = call(server, "GET", "/v1/sources/keyed")
    identity = stored["states"][-1]["identity"]
    identity["columns"] = [column.removesuffix(" binary") for column in identity["columns"]]
    call(server, "PUT", "/v1/sources/keyed", stored)
    assert AGAIN in update(server, "keyed")
    assert AGAIN not in update(server, "keyed")


def test_newer_files_may_have_new_columns(server):
    days = server.folder / "days"
    days.mkdir()
    (days / "1.csv").write_text("id,amount\n1,5\n")
    apply(server, "growing", "url: days", "")
    (days / "2.csv").write_text("id,coupon,amount\n2,spring,6\n")
    assert 'column "coupon": new in 2.csv' in update(server, "growing")
    assert [list(row.values()) for row in rows(server, "growing")] == [["1", "5", ""], ["2", "6", "spring"]]
    with pytest.raises(AssertionError, match=r"coupon.*evolve is false"):
        apply(server, "fixed", "url: days", "evolve: false")


def test_incremental_on_a_view_is_refused(server, postgres):
    postgres.ask("create view numbers as select generate_series(1, 3) as id")
    with pytest.raises(AssertionError, match=r"(?s)numbers is a view.*cursor"):
        apply(server, "numbers", f"url: '{postgres.url}', table: numbers")
    apply(server, "numbers", f"url: '{postgres.url}', table: numbers, cursor: id", "key: [id]")
    assert len(rows(server, "numbers")) == 3


def test_a_catalog_gets_the_full_names_of_tables(server, postgres, maria, monkeypatch):
    # The schema with the user's name comes first in the search path.
    postgres.ask("create schema owner; create table owner.sales as select 1 as id")
    postgres.ask("create table public.refunds as select 1 as id")
    url, ask = maria
    ask("create table shop.sales as select 1 as id")
    with ThreadingHTTPServer(("127.0.0.1", 0), Catalog) as listening:
        listening.events = []
        threading.Thread(target=listening.serve_forever, daemon=True).start()
        monkeypatch.setenv("OPENLINEAGE_URL", f"http://127.0.0.1:{listening.server_port}")
        apply(server, "sales", f"url: '{postgres.url}', table: sales", "")
        apply(server, "sales", f"url: '{postgres.url}', query: 'select count(*) from sales, refunds'", "")
        apply(server, "sales", f"url: '{url}', query: 'select id from sales s'", "")
        listening.shutdown()
    postgres.ask("drop schema owner cascade")
    inputs = [event["inputs"] for _, _, event in listening.events if event["eventType"] == "COMPLETE"]
    names = [["postgres.owner.sales"], ["postgres.owner.sales", "postgres.public.refunds"], ["shop.sales"]]
    assert [[table["name"] for table in tables] for tables in inputs] == names
    assert inputs[0][0]["namespace"] == f"postgres://127.0.0.1:{postgres.port}"
