"""Datasets of unchanged files: their import from folders and buckets, and the commands for them."""

import io
import json
import os
import subprocess
import tarfile
from contextlib import closing

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from deletions import files_of, refused, wait_for_blobs
from support.fleet import fleet
from support.paths import BONFIRE
from support.seaweed import BUCKET
from support.stores import StoreFleet, moto
from support.waiting import wait_until

TABLE = pa.table({"id": [20_000_001], "spam": [True], "items": [[1, 2]], "chat": [[{"a": "b"}]], "share": [0.5]})


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("files")
    with pytest.MonkeyPatch.context() as patch, fleet(folder / "data", "--workers", "1") as running:
        patch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
        yield running


def write(folder, files):
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)


def read(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def add(server, folder, *more):
    return json.loads(server.run("dataset", "add", "--as-files", str(folder), "-o", "json", *more))


def test_files_come_back_unchanged_and_only_changes_are_read(server, tmp_path):
    folder = tmp_path / "pets"
    files = {"cat/1.jpg": b"one", "cat.txt": b"two", ".hidden/_a": b"", "ü \n*\\<b>": b"odd", "gone": b"old"}
    files["large.bin"] = os.urandom(17 << 20)
    write(folder, files)
    write(folder, {"bonfire-data/token": b"secret"})
    (folder / "kitten").symlink_to("cat")
    os.mkfifo(folder / "pipe")
    files["kitten/1.jpg"] = b"one"
    first = add(server, folder)
    size = {"files": 7, "bytes": sum(map(len, files.values()))}
    assert (first["tree"], first["read"], first["changes"]) == (size, size, None)
    assert add(server, folder)["read"] == {"files": 0, "bytes": 0}

    # The same size and time, as after `rsync -t`.
    before = (folder / "cat.txt").stat()
    write(folder, {"cat.txt": b"TWO", "new": b"four"})
    os.utime(folder / "cat.txt", ns=(before.st_atime_ns, before.st_mtime_ns))
    (folder / "gone").unlink()
    second = add(server, folder)
    assert second["read"] == {"files": 2, "bytes": 7}
    old = f"pets@{first['version'][:8]}"
    found = json.loads(server.run("dataset", "diff", old, "pets", "-o", "json"))
    assert [found[kind]["paths"] for kind in ("added", "removed", "changed")] == [["new"], ["gone"], ["cat.txt"]]
    assert "7 files" in server.run("dataset", "list")
    assert "unchanged files" in server.run("dataset", "show", "pets")
    assert "undamaged: 7 files" in server.run("dataset", "verify", "pets")

    server.run("dataset", "export", old, str(tmp_path / "old"))
    assert read(tmp_path / "old") == files
    assert "exists" in refused(server, 2, "dataset", "export", "pets", str(tmp_path / "old"))
    server.run("dataset", "delete", old)
    wait_for_blobs(server, files_of(server, "pets"))
    subprocess.run([BONFIRE, "coordinator", "backup", tmp_path / "backup", "--data", server.data], check=True)
    (tmp_path / "new").mkdir()
    for words in ["coordinator", "restore", "backup"], ["dataset", "export", "pets", "new"]:
        subprocess.run([BONFIRE, *words, "--data", "restored"], cwd=tmp_path, check=True)
    del files["gone"]
    assert read(tmp_path / "new") == files | {"cat.txt": b"TWO", "new": b"four"}
    server.run("dataset", "delete", "pets")
    wait_for_blobs(server, set())
    assert not list((server.data.parent / "cache").rglob("journal-*"))


def test_what_cannot_be_imported_is_named(server, tmp_path):
    def problem(*more):
        return refused(server, 2, "dataset", "add", "--as-files", str(tmp_path), *more)

    assert "there are no files" in problem()
    assert "cannot be used with" in problem("--delimiter", ";")
    for target, text in ("nowhere", "a broken link"), (".", "a link to a folder that contains it"):
        (tmp_path / "link").symlink_to(target)
        assert f"link: {text}" in problem()
        (tmp_path / "link").unlink()
    (tmp_path / os.fsdecode(b"caf\xe9")).touch()
    assert "not UTF-8" in problem()


def test_files_that_a_reader_cannot_use_well_get_a_warning(server, tmp_path):
    pq.write_table(pa.table({"a": [0] * 300_000}), tmp_path / "huge.parquet")
    pq.write_table(pa.table({"a": [0] * 300_000}), tmp_path / "fine.parquet", row_group_size=50_000)
    for name, mode in ("fine.tar", "w"), ("packed.tar", "w:gz"):
        with tarfile.open(tmp_path / name, mode) as archive:
            archive.addfile(tarfile.TarInfo("a.txt"), io.BytesIO())
    said = refused(server, 0, "dataset", "add", "--as-files", str(tmp_path), "--name", "shards")
    assert '1 Parquet file, such as "huge.parquet": 300000 rows' in said
    assert '1 tar or Parquet file, such as "packed.tar"' in said


def test_rows_and_files_are_not_mistaken_for_each_other(server, tmp_path):
    table = tmp_path / "towns.csv"
    table.write_text("size,y\n" + "".join(f"{n},{n % 2}\n" for n in range(40)))
    add(server, table, "--name", "raw")
    server.run("dataset", "add", str(table))
    assert "towns is a dataset of rows" in refused(server, 2, "dataset", "add", "--as-files", str(table))
    assert "of unchanged files" in refused(server, 2, "dataset", "add", str(table), "--name", "raw")
    assert "one has rows" in refused(server, 2, "dataset", "diff", "towns", "raw")
    assert f"--as-files {table} --name raw" in refused(server, 2, "dataset", "update", "raw")
    model = {"kind": "sweep", "version": 1, "task": "classification", "model": {"kind": "linear"}}
    view = {"kind": "feature_view", "entity": "y", "time": "size"}
    for spec in [
        model | {"data": {"dataset": "raw", "label": "y"}},
        model | {"data": {"dataset": "towns", "valid": "raw", "label": "y"}},
        view | {"sql": "select * from raw"},
    ]:
        (tmp_path / "spec.yaml").write_text(json.dumps({"name": "uses", **spec}))
        assert "has no rows" in refused(server, 2, "apply", str(tmp_path / "spec.yaml"))


def test_a_program_is_told_which_columns_are_converted(tmp_path):
    pq.write_table(TABLE.append_column("name", pa.array(["a"])), tmp_path / "rows.parquet")
    spec = {"kind": "sweep", "version": 1, "name": "a", "command": ["true"], "data": {"dataset": "rows.parquet"}}
    (tmp_path / "spec.yaml").write_text(json.dumps(spec))
    done = subprocess.run([BONFIRE, "validate", "spec.yaml"], cwd=tmp_path, capture_output=True, text=True)
    note = '"id" as 64-bit floats; "spam", "chat" as text; "items" as raw bytes (of uint8 or float32). For unchanged'
    assert f"converted columns: {note} files, use data.files" in " ".join(done.stderr.split())


def test_an_import_from_a_bucket_goes_on_after_a_kill(tmp_path):
    files = {"a/1.jpg": b"one", "a/empty": b"", "a b%20+ü.txt": b"odd", "c/small": b"two"}
    files |= {"0.bin": os.urandom(17 << 20), "z.bin": os.urandom(17 << 20)}
    with moto() as port, closing(StoreFleet(tmp_path, port)) as stores, fleet(tmp_path / "own") as server:
        for path, content in (files | {"": b"", "a/": b"", "nothing/": b""}).items():
            stores.s3.put_object(Bucket=BUCKET, Key=f"set.1/{path}", Body=content)
        stores.s3.put_object(Bucket=BUCKET, Key="set.10/other", Body=b"other")
        (tmp_path / "tmp").mkdir()
        environment = stores.credentials | {"XDG_CACHE_HOME": str(tmp_path / "cache"), "TMPDIR": str(tmp_path / "tmp")}
        environment |= {"BONFIRE_COORDINATOR": server.url.removeprefix("http://"), "BONFIRE_TOKEN": server.token}
        words = ["dataset", "add", "--as-files", f"s3://{BUCKET}/set.1"]

        # The store never answers about the last file. The first one is recorded when the pack of the small ones begins.
        stores.proxy.fault = lambda exchange: "z.bin" in exchange.path
        with subprocess.Popen([BONFIRE, *words], env=environment) as first:
            try:
                wait_until(lambda: any(read(tmp_path / "cache").values()), 60, process=first)
            finally:
                first.kill()
        assert sum(map(len, (read(tmp_path / "tmp") | read(tmp_path / "cache")).values())) < 10_000

        stores.proxy.heal()
        resumed = stores.json(*words, environment=environment)
        assert resumed["read"]["bytes"] == resumed["tree"]["bytes"] - len(files["0.bin"])
        files["a/1.jpg"] = b"ONE"
        stores.s3.put_object(Bucket=BUCKET, Key="set.1/a/1.jpg", Body=b"ONE")
        assert stores.json(*words, environment=environment)["read"] == {"files": 1, "bytes": 3}
        stores.run("dataset", "export", "set.1", "out", environment=environment)
        assert read(tmp_path / "out") == files
