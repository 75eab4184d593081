"""Datasets from HTTP APIs: their pages, rate limits, headers and formats."""

import gzip
import io
import json
import re
from email.utils import formatdate

import openpyxl
import pyarrow
import pyarrow.parquet
import pytest

from support.fleet import fleet
from support.network import BEHIND_PROXY, Proxy, User, certificates, running, web_server
from support.paths import ROOT

ROWS = [{"id": number, "size": number % 7} for number in range(1, 26)]
PAGE = ROOT / "docs" / "reference" / "data.md"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("apis") / "data", "--workers", "1") as started:
        yield started


@pytest.fixture
def user(server, tmp_path):
    return User(server, tmp_path)


def test_the_example_of_the_manual_behind_a_proxy(user):
    def answer(request):
        if (request.headers["X-Api-Key"], request.headers["Authorization"]) != ("k3y", None):
            return 401, {}, b""
        after = int(request.query.get("starting_after", 0))
        return {"data": ROWS[after : after + 10], "has_more": after + 10 < len(ROWS)}

    keys = certificates(user.home)
    example = re.search(r"### HTTP APIs.*?```yaml\n(.*?)```", PAGE.read_text(), re.S)[1]
    with web_server(answer, keys / "named.crt") as api, running(Proxy) as proxy:
        file = user.write("orders.yaml", example.replace("example.org", f"{BEHIND_PROXY}:{api.server_port}"))
        network = {"https_proxy": proxy.url.replace("//", "//ann:k@"), "SSL_CERT_FILE": keys / "root.crt"}
        assert "BONFIRE_SOURCE_TOKEN is not set" in user.start("apply", file, **network).stderr
        for command in [["apply", file], ["dataset", "update", "orders"]]:
            done = user.start(*command, BONFIRE_SOURCE_TOKEN="k3y", **network)
            assert done.returncode == 0, done.stderr
    shown = user.fleet.run("dataset", "show", "orders", "-o", "json")
    assert json.loads(shown)["rows"] == len(ROWS) and "k3y" not in shown


def test_a_secret_in_a_header_is_not_stored(user):
    with web_server(lambda _: ROWS) as api:
        error = user.error({"url": api.url, "headers": {"X-Api-Key": "k3y"}})
        assert "write $BONFIRE_SOURCE_TOKEN" in error and not api.requests
        headers = {"Accept": "application/json", "Authorization": "Token $BONFIRE_SOURCE_KEY"}
        assert user.rows({"url": api.url, "headers": headers}, BONFIRE_SOURCE_KEY="k3y") == len(ROWS)


def test_pages_of_odata_on_another_host(user):
    def answer(request):
        start = int(request.query.get("$skip", 0))
        following = f"http://localhost:{request.server.server_port}/?$skip={start + 10}"
        return {"value": ROWS[start : start + 10]} | ({"@odata.nextLink": following} if start < 20 else {})

    with web_server(answer) as api:
        source = {"url": api.url, "pages": {"url": "@odata.nextLink"}}
        assert user.rows(source) == len(ROWS)
        api.requests.clear()
        assert "token must not be sent" in user.error(source, BONFIRE_SOURCE_TOKEN="k")
        assert len(api.requests) == 1
        for incomplete in [api.url, {"url": api.url, "rows": "value"}, {"url": api.url, "pages": {"url": "next"}}]:
            assert 'pages: { url: "@odata.nextLink" }' in user.error(incomplete)
        assert user.rows({"url": api.url, "pages": "one"}) == 10


@pytest.mark.parametrize("last", [{"users": None}, {"users": []}, {"kind": "list"}, None, (204, {}, b"")])
def test_the_last_page_is_empty(user, last):
    pages = {
        None: {"users": ROWS[:9], "next": "a"},
        "a": {"next": "b"},
        "b": {"users": ROWS[9:], "next": "c"},
        "c": last,
    }
    with web_server(lambda request: pages[request.query.get("at")]) as api:
        assert user.rows({"url": api.url, "pages": {"cursor": {"parameter": "at", "from": "next"}}}) == len(ROWS)


def test_pages_that_end_too_early(user):
    def answer(request):
        page = int(request.query.get("page", 0))
        if "failing" in request.path and page:
            return {"error": "try later"}
        return {"rows": ROWS[page * 10 : page * 10 + 10], "total_count": len(ROWS)}

    with web_server(answer) as api:
        pages = {"pages": {"page": "page"}}
        assert "than the 15 that were read: it says that there are 25" in user.error({"url": api.url, **pages})
        assert user.rows({"url": f"{api.url}?page=0", **pages}) == len(ROWS)
        assert "no list of rows, but error" in user.error({"url": f"{api.url}/failing", **pages})


def test_rate_limits(user):
    answers = [
        (403, {"Retry-After": formatdate(0, usegmt=True)}, b""),
        (403, {"X-RateLimit-Remaining": 0, "X-RateLimit-Reset": 1}, b""),
        ROWS,
        (429, {"Retry-After": 3_600}, b""),
        (403, {"X-RateLimit-Remaining": 59}, b""),
    ]
    with web_server(lambda _: answers.pop(0)) as api:
        assert user.rows(api.url) == len(ROWS)
        error = user.error(api.url)
        assert "rate limit" in error and "in 60 minutes" in error
        assert "BONFIRE_SOURCE_TOKEN" in user.error(api.url)


def test_the_format_comes_from_the_answer(user):
    parquet, sheet, workbook = io.BytesIO(), io.BytesIO(), openpyxl.Workbook()
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(ROWS), parquet)
    for row in [ROWS[0].keys(), *map(dict.values, ROWS)]:
        workbook.active.append(list(row))
    workbook.save(sheet)
    lines = gzip.compress("".join(f"{json.dumps(row)}\n" for row in ROWS).encode())
    for path, body in [("a.csv", parquet.getvalue()), ("7", sheet.getvalue()), ("export", lines)]:
        with web_server(lambda _, body=body: (200, {"Content-Type": "application/octet-stream"}, body)) as files:
            assert user.rows(f"{files.url}/{path}") == len(ROWS)
            columns = json.loads(user.fleet.run("dataset", "show", "rows", "-o", "json"))["columns"]
            assert [column["name"] for column in columns] == ["id", "size"]
