"""Datasets from HTTP, an object store and databases, each a real one or a server that fails as real ones do."""

import csv
import json
import shutil
import sqlite3
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlparse

import boto3
import pytest
from azure.storage.blob import BlobServiceClient
from moto.server import ThreadedMotoServer

import mariadb
from postgres import PASSWORD, database, place
from sources import Catalog, pass_hours, show
from support import needs
from support.fleet import fleet
from support.paths import BONFIRE

ROWS = "id,town,size\n" + "".join(
    f"{number},{'ulm' if number % 3 else 'bonn'},{number / 4}\n" for number in range(5_000)
)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sources")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        yield running


class Unreliable(BaseHTTPRequestHandler):
    """Is busy at first, and breaks off in the middle."""

    def do_GET(self):
        self.server.asked.append(self.headers["Range"])
        if len(self.server.asked) == 1:
            self.send_response(429)
            self.send_header("Retry-After", "1")
            self.end_headers()
            return
        body = ROWS.encode()
        start = int((self.headers["Range"] or "bytes=0-").split("=")[1].rstrip("-"))
        self.send_response(206 if start else 200)
        self.send_header("ETag", '"1"')
        if start:
            self.send_header("Content-Range", f"bytes {start}-{len(body) - 1}/{len(body)}")
        self.send_header("Content-Length", str(len(body) - start))
        self.end_headers()
        end = len(body) // 2 if start == 0 else len(body)
        self.wfile.write(body[start:end])

    def log_message(self, *_):
        pass


def test_a_transfer_that_breaks_off_goes_on(server):
    with ThreadingHTTPServer(("127.0.0.1", 0), Unreliable) as listening:
        listening.asked = []
        threading.Thread(target=listening.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{listening.server_port}/towns.csv?key=secret"
        server.run("dataset", "add", url)
        listening.shutdown()
    found = show(server, "towns")
    assert found["rows"] == 5_000
    assert found["source"] == url.split("?")[0]
    assert listening.asked == [None, None, f"bytes={len(ROWS) // 2}-"]


class Api(BaseHTTPRequestHandler):
    """Gives rows in pages, to those who have the token, and is too busy for every third request."""

    def do_GET(self):
        self.server.asked += 1
        is_known = self.headers["Authorization"] == "Bearer key"
        status = 401 if not is_known else 503 if self.server.asked % 3 == 0 else 200
        after = int(parse_qs(urlparse(self.path).query).get("after", ["0"])[0])
        rows = [{"id": number, "town": {"name": "ulm"}} for number in range(after, min(after + 400, 1_500))]
        body = json.dumps({"data": rows, "next": after + 400 if rows else None}).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def test_an_api_with_pages(server, monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as listening:
        listening.asked = 0
        threading.Thread(target=listening.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{listening.server_port}/orders?limit=400"
        pages = "pages: { cursor: { parameter: after, from: next } }"
        file = server.folder / "api.yaml"
        file.write_text(f"kind: dataset\nname: api\nsource: {{ url: '{url}', rows: data, {pages} }}\n")
        with pytest.raises(AssertionError, match="BONFIRE_SOURCE_TOKEN"):
            server.run("apply", str(file))
        monkeypatch.setenv("BONFIRE_SOURCE_TOKEN", "key")
        server.run("apply", str(file))
        server.run("dataset", "update", "api")
        listening.shutdown()
    assert show(server, "api")["rows"] == 1_500


def test_files_of_a_bucket(server, monkeypatch):
    moto = ThreadedMotoServer("127.0.0.1", 0)
    moto.start()
    host, port = moto.get_host_and_port()
    url = f"http://{host}:{port}"
    settings = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1", "AWS_ENDPOINT": url}
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    store = boto3.client("s3", endpoint_url=url, region_name="us-east-1")
    store.create_bucket(Bucket="shop")
    for year in [2024, 2025]:
        store.put_object(Bucket="shop", Key=f"sales/year={year}/a.csv", Body=ROWS.encode())
    store.put_object(Bucket="shop", Key="sales/notes.txt", Body=b"no rows")
    server.run("dataset", "add", "s3://shop/sales/*.csv")
    found = show(server, "sales")
    assert found["rows"] == 10_000
    assert "year" in [column["name"] for column in found["columns"]]
    server.run("dataset", "add", "s3://shop/sales/year=2024/a.csv", "--name", "one")
    assert show(server, "one")["rows"] == 5_000
    with pytest.raises(AssertionError, match="no files"):
        server.run("dataset", "add", "s3://shop/none/*.csv")
    moto.stop()


def test_files_of_azure(server, monkeypatch):
    program = needs.program("azurite-blob")
    needs.program("node")
    folder, _, port = place("bonfire-azure-", "root")
    url = f"http://127.0.0.1:{port}"
    listen = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--location", folder]
    quiet = ["--silent", "--disableTelemetry", "--skipApiVersionCheck"]
    with subprocess.Popen([program, *listen, *quiet], stdout=subprocess.PIPE, text=True) as process:
        try:
            while "listens" not in process.stdout.readline():
                assert process.poll() is None
            # The account that it always has.
            key = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
            client = BlobServiceClient(f"{url}/devstoreaccount1", credential=key)
            client.create_container("shop")
            for year in (2024, 2025):
                client.get_blob_client("shop", f"sales/year={year}/a.csv").upload_blob(ROWS)
            monkeypatch.setenv("AZURE_STORAGE_USE_EMULATOR", "true")
            monkeypatch.setenv("AZURITE_BLOB_STORAGE_URL", url)
            server.run("dataset", "add", "az://shop/sales/**/*.csv", "--name", "azure")
            monkeypatch.setenv("XDG_CACHE_HOME", str(server.folder))
            unchanged = ["dataset", "add", "--as-files", "az://shop/sales", "--name", "azure-files", "-o", "json"]
            assert [json.loads(server.run(*unchanged))["read"]["files"] for _ in range(2)] == [2, 0]
        finally:
            process.kill()
    shutil.rmtree(folder)
    found = show(server, "azure")
    assert (found["rows"], len(found["columns"])) == (10_000, 4)


def test_an_sqlite_file(server):
    path = server.folder / "shop.db"
    with sqlite3.connect(path) as database:
        database.execute("create table orders (id integer, town text, price real)")
        rows = [(number, None if number % 10 == 0 else "ulm", number / 3) for number in range(9_000)]
        database.executemany("insert into orders values (?, ?, ?)", rows)
    server.run("dataset", "add", f"sqlite:{path}", "--query", "select * from orders where id < 8000", "--name", "lite")
    found = show(server, "lite")
    assert found["rows"] == 8_000
    assert {column["name"]: column["nulls"] for column in found["columns"]} == {"id": 0, "town": 800, "price": 0}


def test_a_column_tells_what_is_new(server):
    path = server.folder / "visits.db"
    with sqlite3.connect(path) as database:
        database.execute("create table visits (id integer, at text, size real)")
        database.executemany("insert into visits values (?, ?, 1)", [(n, f"2025-01-{n:02}") for n in range(1, 29)])
    file = server.folder / "visits.yaml"
    source = f"kind: dataset\nname: visits\nsource: {{ url: 'sqlite:{path}', table: visits, cursor: at }}\n"
    file.write_text(source)
    with pytest.raises(AssertionError, match="cursor needs a key"):
        server.run("apply", str(file))
    file.write_text(source + "key: [id]\n")
    server.run("apply", str(file))
    pass_hours(server, "visits")
    with sqlite3.connect(path) as database:
        # Seen before, and older than the last value: only a column that grows tells that a row has changed.
        database.execute("update visits set size = 2 where id = 3")
        database.execute("update visits set size = 3, at = '2025-02-01' where id = 4")
        database.execute("insert into visits values (29, '2025-01-28', 1)")
    server.run("dataset", "update", "visits")
    rows = server.folder / "visits.csv"
    server.run("dataset", "export", "visits", str(rows))
    with rows.open(newline="") as lines:
        sizes = {int(row["id"]): float(row["size"]) for row in csv.DictReader(lines)}
    assert sizes == {number: 3 if number == 4 else 1 for number in range(1, 30)}


def test_rows_that_cannot_be_read(server):
    file = server.folder / "broken.csv"
    lines = [f"{number},{number / 2}" for number in range(500)]
    lines[300] = "300,half"
    # A short row has a missing value, unless unreadable rows are skipped.
    for row, first_error in [("17,8.5,9", "line 19"), ("17", "line 302")]:
        lines[17] = row
        file.write_text("id,size\n" + "\n".join(lines) + "\n")
        with pytest.raises(AssertionError, match=first_error):
            server.run("dataset", "add", str(file))
    with pytest.raises(AssertionError, match="2 of 500 rows cannot be read"):
        server.run("dataset", "add", str(file), "--unreadable-max", "0.001")
    server.run("dataset", "add", str(file), "--unreadable-max", "0.01")
    assert show(server, "broken")["rows"] == 498
    found = show(server, "broken.unreadable")
    assert (found["rows"], [column["name"] for column in found["columns"]]) == (2, ["problem", "row"])
    with pytest.raises(AssertionError, match="add the files of broken again"):
        server.run("dataset", "update", "broken.unreadable")


def test_a_worker_imports(server):
    (server.folder / "near.csv").write_text("id,size\n1,2\n2,3\n")
    source = f"source: {{ url: '{server.folder}/near.csv' }}\n"
    (server.folder / "near.yaml").write_text("kind: dataset\nname: near\n" + source)
    variables = {
        "BONFIRE_COORDINATOR": server.url.removeprefix("http://"),
        "BONFIRE_TOKEN_FILE": str(server.data / "token"),
    }
    sweep = {"kind": "sweep", "version": 1, "name": "import-near", "files": ["near.yaml"], "env": variables}
    sweep["command"] = [BONFIRE, "apply", "near.yaml"]
    (server.folder / "import.yaml").write_text(json.dumps(sweep))
    server.run("run", str(server.folder / "import.yaml"))
    assert show(server, "near")["rows"] == 2


def test_a_catalog_hears_of_imports(server, monkeypatch):
    file = server.folder / "towns.yaml"
    (server.folder / "towns.csv").write_text("id,town\n1,ulm\n2,bonn\n")
    file.write_text("kind: dataset\nname: towns\nsource: { url: towns.csv }\n")
    with ThreadingHTTPServer(("127.0.0.1", 0), Catalog) as listening:
        listening.events = []
        threading.Thread(target=listening.serve_forever, daemon=True).start()
        monkeypatch.setenv("OPENLINEAGE_URL", f"http://127.0.0.1:{listening.server_port}/")
        monkeypatch.setenv("OPENLINEAGE_API_KEY", "key")
        server.run("apply", str(file))
        file.write_text(file.read_text() + "checks: [id > 1]\n")
        with pytest.raises(AssertionError):
            server.run("apply", str(file))
        listening.shutdown()
    assert {(path, key) for path, key, _ in listening.events} == {("/api/v1/lineage", "Bearer key")}
    events = [event for _, _, event in listening.events]
    assert [event["eventType"] for event in events] == ["START", "COMPLETE", "START", "FAIL"]
    assert len({event["run"]["runId"] for event in events}) == 2
    assert events[1]["inputs"] == [{"namespace": "file", "name": str(server.folder / "towns.csv")}]
    output = events[1]["outputs"][0]
    assert (output["namespace"], output["name"]) == ("bonfire", "towns")
    assert [field["name"] for field in output["facets"]["schema"]["fields"]] == ["id", "town"]
    assert output["outputFacets"]["outputStatistics"]["rowCount"] == 2
    assert "id > 1" in events[3]["run"]["facets"]["errorMessage"]["message"]


def test_columns_that_a_file_fixes(server):
    (server.folder / "sizes.csv").write_text("id,zip\n1,01067\n2,53111\n")
    file = server.folder / "sizes.yaml"
    start = "kind: dataset\nname: sizes\nsource: { url: sizes.csv }\n"
    file.write_text(start + "schema: { id: numeric, zip: categorical }\n")
    server.run("apply", str(file))
    assert [column["kind"] for column in show(server, "sizes")["columns"]] == ["numeric", "categorical"]
    file.write_text(start + "schema: { id: numeric, town: categorical }\n")
    with pytest.raises(AssertionError, match="town"):
        server.run("apply", str(file))
    assert len(show(server, "sizes")["versions"]) == 1


def test_an_update_reads_dates_and_numbers_as_before(server):
    rows = server.folder / "weights.csv"
    rows.write_text('at,weight\n31/01/2024,"1,34"\n30/01/2024,"2,5"\n')
    (server.folder / "weights.yaml").write_text("kind: dataset\nname: weights\nsource: { url: weights.csv }\n")
    server.run("apply", str(server.folder / "weights.yaml"))
    rows.write_text('at,weight\n05/02/2024,"9,072"\n04/02/2024,"8,125"\n')
    server.run("dataset", "update", "weights")
    assert [column["max"] for column in show(server, "weights")["columns"]] == [1_707_091_200, 9.072]


@pytest.fixture(scope="module")
def postgres():
    with database() as running:
        yield running


def test_a_table_of_postgresql(server, postgres, monkeypatch):
    url, ask = postgres.url, postgres.ask
    ask(
        "create table orders as select n as id, 'town ' || n % 7 as town, n / 3.0 as price, now() as at "
        "from generate_series(1, 20000) n"
    )
    with pytest.raises(AssertionError, match="PGPASSWORD"):
        server.run("dataset", "add", url, "--table", "orders")
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    file = server.folder / "orders.yaml"
    file.write_text(f"kind: dataset\nname: orders\nsource: {{ url: '{url}', table: orders }}\n")
    server.run("apply", str(file))
    found = show(server, "orders")
    assert found["rows"] == 20_000
    assert {column["name"]: column["kind"] for column in found["columns"]}["town"] == "categorical"
    assert PASSWORD not in json.dumps(found)

    ask("insert into orders values (20001, 'town 1', 1, now())")
    server.run("dataset", "update", "orders")
    found = show(server, "orders")
    assert (found["rows"], len(found["versions"])) == (20_001, 2)
    query = "select id, at, price from orders -- of all towns"
    source = f"source: {{ url: '{url}', query: '{query}', cursor: at }}\nkey: [id]\n"
    file.write_text("kind: dataset\nname: recent\n" + source)
    server.run("apply", str(file))
    pass_hours(server, "recent")
    # Only a later time shows that a row has changed.
    ask("update orders set price = -1 where id = 3; update orders set price = -2, at = now() where id = 4")
    server.run("dataset", "update", "recent")
    rows = server.folder / "recent.csv"
    server.run("dataset", "export", "recent", str(rows))
    with rows.open(newline="") as lines:
        changed = [row["id"] for row in csv.DictReader(lines) if float(row["price"]) < 0]
    assert (show(server, "recent")["rows"], changed) == (20_001, ["4"])
    with pytest.raises(AssertionError, match='relation "gone" does not exist'):
        server.run("dataset", "add", url, "--table", "gone")


def test_a_table_of_mariadb(server, monkeypatch):
    with mariadb.database() as (url, ask):
        ask("create table shop.orders (id int primary key, `to``wn` varchar(20), price decimal(10, 2), at datetime)")
        ask(
            "insert into shop.orders select seq, if(seq % 5 = 0, null, 'köln'), seq / 3, '2025-01-01 10:00:00' "
            "from shop.seq_1_to_9000"
        )
        with pytest.raises(AssertionError, match="MYSQL_PWD"):
            server.run("dataset", "add", url, "--table", "orders", "--name", "maria")
        monkeypatch.setenv("MYSQL_PWD", mariadb.PASSWORD)
        server.run("dataset", "add", url, "--table", "orders", "--name", "maria")
        server.run("dataset", "add", url, "--query", 'select id from orders where id < 8 or "a" = 3', "--name", "few")
        with pytest.raises(AssertionError, match="doesn't exist"):
            server.run("dataset", "add", url, "--table", "gone")
        file = server.folder / "grows.yaml"
        source = f"source: {{ url: '{url}', table: orders, cursor: at }}\nkey: [id]\n"
        file.write_text("kind: dataset\nname: grows\n" + source)
        server.run("apply", str(file))
        pass_hours(server, "grows")
        ask("update shop.orders set price = 7, at = '2025-01-02' where id = 3")
        ask("insert into shop.orders values (9001, 'ulm', 1, '2025-01-03')")
        server.run("dataset", "update", "grows")
        assert show(server, "grows")["rows"] == 9_001
    found = show(server, "maria")
    kinds = {column["name"]: (column["kind"], column["nulls"]) for column in found["columns"]}
    assert found["rows"] == 9_000
    assert kinds["to`wn"] == ("categorical", 1_800) and kinds["at"] == ("numeric", 0)
    assert show(server, "few")["rows"] == 7
