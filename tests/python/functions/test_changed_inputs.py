"""`tune` uses stored values only if it knows of nothing that may have changed them."""

import importlib
import os
import shutil
import socket
import sqlite3
import subprocess
import tempfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from support import python_module
from support.fleet import fleet
from support.python_module import GRID, values
from support.waiting import wait_until

bonfire = python_module.bonfire


@pytest.fixture
def told(bonfire, capsys):
    """Tunes a function, and returns its warnings, and why it has started a new sweep."""

    def tune(function, **options):
        bonfire.tune(function, {"x": [1, 2]}, **options, **GRID)
        lines = "".join(capsys.readouterr()).splitlines()
        return "\n".join(line for line in lines if line.startswith("warning") or "is a new sweep, because" in line)

    return tune


@pytest.mark.slow
@pytest.mark.parametrize("in_process", [False, True])
def test_what_any_trial_has_read_is_compared(bonfire, told, tmp_path, in_process):
    (tmp_path / "parts").mkdir()
    for name in ("1.csv", "2.csv", "unread.csv"):
        (tmp_path / name).write_text("1")

    def objective(x):
        with tempfile.TemporaryDirectory() as folder, (tmp_path / "history").open("a") as history:
            for scratch in (Path(folder, "a"), tmp_path / "scratch"):
                scratch.write_text("a")
                history.write(scratch.read_text())
            bonfire.save(folder)
        with closing(sqlite3.connect(tmp_path / "rows.db")) as rows:
            count = len(rows.execute("select * from t").fetchall())
        return count + int((tmp_path / f"{x}.csv").read_text()) + len(list((tmp_path / "parts").glob("*")))

    with closing(sqlite3.connect(tmp_path / "rows.db", isolation_level=None)) as rows:
        rows.execute("create table t (a)")
        assert told(objective, in_process=in_process) == ""
        (tmp_path / "unread.csv").write_text("5")
        assert told(objective, in_process=in_process) == ""
        rows.execute("insert into t values (1)")
    (tmp_path / "2.csv").write_text("5")
    (tmp_path / "parts/new").touch()
    expected = f"because {tmp_path}/2.csv, {tmp_path}/parts, {tmp_path}/rows.db have changed"
    assert expected in told(objective, in_process=in_process)
    assert told(objective, in_process=in_process) == ""
    assert values(bonfire.load()) == [objective(1), objective(2)]
    shutil.rmtree("bonfire-data/opened")
    assert "cannot compare the files that its trials have read" in told(objective, in_process=in_process)


def test_reads_of_imports_and_of_compiled_code_and_versions_are_compared(told, tmp_path, monkeypatch):
    site, named = tmp_path / "site-packages", tmp_path / "named"
    (site / "booster-1.0.dist-info").mkdir(parents=True)
    for file in (site / "booster.py", tmp_path / "table", named):
        file.touch()
    Path("loads.py").write_text(f"import booster\nTEXT = open({str(tmp_path)!r} + '/table').read()")
    monkeypatch.syspath_prepend(site)
    monkeypatch.syspath_prepend(os.getcwd())

    def objective(x):
        import loads

        return len(loads.TEXT) + named.stat().st_size

    spec = {"env": [f"PYTHONPATH={site}"]}
    assert told(objective, spec=spec) == ""
    for file in (tmp_path / "table", named):
        file.write_text("1")
    (site / "booster-1.0.dist-info").rename(site / "booster-2.0.dist-info")
    assert f"{named}, {tmp_path}/table, the version of booster have changed" in told(objective, spec=spec)


def test_what_cannot_be_compared_is_named(told, monkeypatch):
    rows, seen = (row for row in range(9)), []
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()

        def objective(x):
            import pyarrow

            seen.append(pyarrow.scalar(x).as_py())
            socket.create_connection(address).close()
            return next(rows) + subprocess.call(["true"])

        assert told(objective, in_process=True) == ""
        assert (
            "cannot compare the answers of the server 127.0.0.1, the variable rows, "
            "the variable seen (trials change it), what pyarrow reads, what the program true reads"
        ) in told(objective, in_process=True)

    Path("dated.py").write_text("import time\nNOW = time.time()\ndef f(x): return NOW")
    monkeypatch.syspath_prepend(os.getcwd())
    monkeypatch.setenv("REGION", "north")
    first, second = (told(importlib.import_module("dated").f, spec={"env": ["REGION"]}) for _ in range(2))
    assert first == "" and "cannot compare the environment variable REGION, the variable dated.NOW" in second


def test_a_cache_from_before_the_first_trial_is_named(told, monkeypatch):
    Path("rows.csv").write_text("1")
    Path("keeps.py").write_text("import functools\n@functools.cache\ndef rows(): return int(open('rows.csv').read())")
    monkeypatch.syspath_prepend(os.getcwd())
    module = importlib.import_module("keeps")
    module.rows()
    first, second = (told(lambda x: module.rows(), in_process=True) for _ in range(2))
    assert first == "" and "cannot compare the variable keeps.rows" in second


def test_too_many_files_are_named(told, tmp_path, monkeypatch):
    monkeypatch.setattr(importlib.import_module("bonfire._runner._opened"), "_ENTRIES_MAX", 1)
    for name in "12":
        (tmp_path / name).write_text(name)
    first, second = (told(lambda x: int((tmp_path / str(x)).read_text()), in_process=True) for _ in range(2))
    assert first == "" and "the files after the first 1" in second


def test_on_a_fleet_only_a_file_that_was_not_sent_is_named(told, tmp_path):
    for file in (Path("sent.csv"), tmp_path / "shared.csv"):
        file.write_text("1")
    with fleet(tmp_path / "data", "--workers", "1") as running:
        options = {"coordinator": running.url, "token_file": running.data / "token", "files": ["sent.csv"]}
        assert [told(lambda x: int(Path("sent.csv").read_text()), **options) for _ in range(2)] == ["", ""]
        first, second = (told(lambda x: int((tmp_path / "shared.csv").read_text()), **options) for _ in range(2))
    assert "cannot compare" not in first and f"cannot compare {tmp_path}/shared.csv on " in second


def test_moved_links_and_files_that_appear_are_compared(told, tmp_path):
    for version in "12":
        (tmp_path / version).write_text(version)
    (tmp_path / "latest").symlink_to("1")

    def objective(x):
        os.makedirs(tmp_path / f"made{x}" / "inner")
        return int((tmp_path / "latest").resolve().read_text()) + (tmp_path / "optional").exists()

    assert told(objective) == told(objective) == ""
    for x in "12":
        shutil.rmtree(tmp_path / f"made{x}")
    (tmp_path / "optional").touch()
    (tmp_path / "latest").unlink()
    (tmp_path / "latest").symlink_to("2")
    assert f"because {tmp_path}/latest, {tmp_path}/optional have changed" in told(objective)


def test_data_that_changes_during_a_sweep_is_named(told, tmp_path):
    (tmp_path / "rows").write_text("1")

    def objective(x):
        return (tmp_path / "rows").write_text((tmp_path / "rows").read_text() + "1")

    assert f"different versions of {tmp_path}/rows," in told(objective, parallel=1)


def test_an_unfinished_sweep_in_doubt_goes_on_only_if_the_user_says_so(bonfire, tmp_path):
    def objective(x):
        while x == 2 and subprocess.call(["test", "-e", tmp_path / "go"]) and not bonfire.should_stop():
            time.sleep(0.05)
        return x + subprocess.call(["true"])

    def tune(**options):
        return bonfire.tune(objective, {"x": [1, 2]}, parallel=1, **options, **GRID)

    first = tune(wait=False)
    wait_until(lambda: any(trial["state"] == "completed" for trial in bonfire.load().trials))
    first.pause()
    (tmp_path / "go").touch()
    with pytest.raises(RuntimeError, match=r'cannot compare what the program .* resume="keep"'):
        tune()
    assert tune(resume="keep").name == first.name and values(bonfire.load()) == [1, 2]
