"""Datasets that stay in their bucket or folder, on a fleet whose worker has no credentials."""

import json
import sys
import time
from contextlib import closing

import pytest

from support.own_checkpoints import write_spec
from support.seaweed import BUCKET
from support.stores import StoreFleet, moto

READ = """import bonfire, sys
print("sum", sum(row["tokens"].sum() for row in bonfire.Dataset("*.bin", window=50_000, dtype="uint8")))"""
SIZE = 2_000_000


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with moto() as port, closing(StoreFleet(tmp_path_factory.mktemp("places"), port)) as fleet:
        config, listed = fleet.config(), [f"s3://{BUCKET}/open", fleet.store, str(fleet.folder)]
        config.write_text(f"in_place = {json.dumps(listed)}\n{config.read_text()}")
        fleet.start_coordinator("--config", config, environment=fleet.credentials)
        fleet.worker()
        fleet.environment = {**fleet.credentials, "XDG_CACHE_HOME": str(fleet.folder / "cache")}
        yield fleet


def add(fleet, source):
    return fleet.attempt("dataset", "add", "--as-files", "--in-place", source)


def read(fleet, files, **data):
    """The log and the reason of a trial."""
    write_spec(fleet.folder, command=[sys.executable, "-c", READ], files=[], data={"files": files, **data})
    fleet.attempt("sweep", "watch", fleet.run("sweep", "submit", "tune.yaml").strip())
    return fleet.run("trial", "logs", "last/0") + str(fleet.json("trial", "show", "last/0")["reason"])


def put(fleet, key, value, size=SIZE):
    fleet.s3.put_object(Bucket=BUCKET, Key=key, Body=bytes([value]) * size)


def test_a_bucket_is_read_where_it_is_and_never_deleted(fleet):
    put(fleet, "open/a/ü +%20#.bin", 1)
    put(fleet, "open/a/deep/2.bin", 2)
    fleet.proxy.counts.clear()
    assert f"sum {3 * SIZE}" in read(fleet, f"s3://{BUCKET}/open/a/", in_place=True, stream=True)
    assert sum(fleet.proxy.counts) + sum(fleet.objects().values()) < SIZE / 10
    backup = fleet.execute([fleet.binary, "coordinator", "backup", "backup", "--data", fleet.data])
    assert f"lacks the files that are read in place from s3://{BUCKET}/open/a" in backup.stdout, backup.stderr
    fleet.run("dataset", "verify", "a")
    fleet.run("sweep", "delete", fleet.json("sweep", "show", "last")["sweep"])
    fleet.run("dataset", "delete", "a")
    fleet.run("gc")
    assert fleet.s3.list_objects_v2(Bucket=BUCKET, Prefix="open/a/")["KeyCount"] == 2


@pytest.mark.parametrize(("size", "stream"), [(SIZE, True), (0, False)])
def test_a_changed_object_is_named(fleet, size, stream):
    put(fleet, f"open/b{size}/1.bin", 1)
    assert add(fleet, f"s3://{BUCKET}/open/b{size}").returncode == 0
    put(fleet, f"open/b{size}/1.bin", 2, size)
    assert "/1.bin has changed" in read(fleet, f"b{size}", stream=stream)
    assert "/1.bin has changed" in fleet.attempt("dataset", "verify", f"b{size}").stderr


def test_a_bucket_that_refuses_presigned_urls_is_read_through_the_coordinator(fleet):
    put(fleet, "open/c.bin", 3)
    fleet.proxy.fault = lambda request: request.is_signed and "/open/" in request.path and request.respond(403, b"")
    assert f"sum {3 * SIZE}" in read(fleet, f"s3://{BUCKET}/open/c.bin", in_place=True)
    fleet.proxy.heal()


def test_only_listed_places_are_read_also_behind_links(fleet, tmp_path):
    put(fleet, "open-not/1.bin", 1)
    (tmp_path / "1.bin").write_bytes(bytes(SIZE))
    for source, problem in [
        (f"s3://{BUCKET}/open-not", "in_place lists"),
        (f"{fleet.store}/blobs", "own store"),
        (tmp_path, "in_place lists"),
        (fleet.data, "data directory"),
        (fleet.folder / "worker", "data directory"),
    ]:
        assert problem in add(fleet, source).stderr
    objects = json.dumps([{"file": f"{fleet.store}/owner"}, {"file": f"s3://{BUCKET}/open-not/1.bin"}])
    signed = fleet.request("POST", "/v1/ranges/addresses", objects, {"content-type": "application/json"})
    assert json.loads(signed.content) == [None, None]

    file = fleet.folder / "shared/texts/1.bin"
    file.parent.mkdir(parents=True)
    file.write_bytes(bytes(SIZE))
    assert add(fleet, file.parent).returncode == 0
    file.write_bytes(b"1" * SIZE)
    assert f"{file} has changed" in read(fleet, "texts", stream=True)
    file.unlink()
    file.symlink_to(tmp_path / "1.bin")
    assert "outside the folders" in read(fleet, "texts", stream=True)
    assert "outside the folders" in add(fleet, file.parent).stderr


def test_an_archived_object_is_named_when_it_is_added(fleet):
    for name, kind in [("cold", "DEEP_ARCHIVE"), ("quick", "GLACIER_IR")]:
        fleet.s3.put_object(Bucket=BUCKET, Key=f"open/old/{name}.bin", Body=b"1", StorageClass=kind)
    assert "archived, such as open/old/cold.bin. " in add(fleet, f"s3://{BUCKET}/open/old").stderr


def test_renewed_keys_are_read_again(tmp_path):
    def log_in(key):
        (tmp_path / "keys").write_text(f"[default]\naws_access_key_id = {key}\naws_secret_access_key = made-up\n")

    def refuse_old_key(request):
        return "Credential=old" in request.path + request.headers.get("Authorization", "") and request.respond(403, b"")

    with moto() as port, closing(StoreFleet(tmp_path, port)) as fleet:
        config = fleet.config()
        config.write_text(f'in_place = ["s3://{BUCKET}/open"]')
        from_file = {"AWS_ACCESS_KEY_ID": "", "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "keys")}
        log_in("old")
        fleet.start_coordinator("--config", config, environment=fleet.credentials | from_file)
        fleet.worker()
        fleet.environment = {**fleet.credentials, "XDG_CACHE_HOME": str(tmp_path / "cache")}
        put(fleet, "open/renewed/1.bin", 1)
        assert add(fleet, f"s3://{BUCKET}/open/renewed").returncode == 0
        fleet.proxy.fault = refuse_old_key
        assert add(fleet, f"s3://{BUCKET}/open/renewed").returncode != 0
        log_in("new")
        time.sleep(1)  # the file is read once a second
        assert f"sum {SIZE}" in read(fleet, "renewed", stream=True)
