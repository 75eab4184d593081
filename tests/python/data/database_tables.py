"""Database servers, and datasets from their tables."""

import csv
import subprocess

import pytest

import mariadb
from postgres import PASSWORD, database
from support.fleet import fleet
from support.paths import BONFIRE

AGAIN = "so all rows are read again"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("databases")
    with pytest.MonkeyPatch.context() as patch, fleet(folder / "data", "--workers", "1") as running:
        patch.setenv("PGPASSWORD", PASSWORD)
        patch.setenv("MYSQL_PWD", mariadb.PASSWORD)
        running.folder = folder
        yield running


@pytest.fixture(scope="module")
def postgres():
    with database() as running:
        yield running


@pytest.fixture(scope="module")
def maria():
    with mariadb.database() as running:
        yield running


def apply(server, name, source, more="incremental: true"):
    file = server.folder / f"{name}.yaml"
    file.write_text(f"kind: dataset\nname: {name}\nsource: {{ {source} }}\n{more}\n")
    server.run("apply", str(file))


def update(server, name, *flags):
    """The notes of an update."""
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    done = subprocess.run([BONFIRE, "dataset", "update", name, *flags, *place], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stderr


def rows(server, name):
    file = server.folder / f"{name}.csv"
    server.run("dataset", "export", name, str(file))
    with file.open(newline="") as lines:
        return sorted(csv.DictReader(lines), key=lambda row: int(row["id"]))
