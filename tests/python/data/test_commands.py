"""Datasets from the output or the files of a command, and feature views without SQL."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from moto.server import ThreadedMotoServer

from database_tables import rows
from sources import call, show
from support.fleet import fleet
from support.paths import BONFIRE
from support.waiting import wait_until

TOWNS = pa.table({"id": [1, 2], "town": ["ulm", "bonn"]})
EXPECTED = [{"id": "1", "town": "ulm"}, {"id": "2", "town": "bonn"}]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("commands")
    with pytest.MonkeyPatch.context() as patch, fleet(folder / "data", "--workers", "1") as running:
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        running.folder = folder
        yield running


def write(server, name, kind="dataset", **keys):
    file = server.folder / f"{name}.yaml"
    file.write_text(json.dumps({"kind": kind, "name": name, **keys}))
    return str(file)


def shell(script):
    return {"command": ["sh", "-c", script]}


def test_formats_of_the_output(server):
    folder = server.folder
    (folder / "as-csv").write_text('"id","town"\n"1","ulm"\n"2","bonn"\n')
    (folder / "as-tsv").write_text("id\ttown\n1\tulm\n2\tbonn\n")
    (folder / "as-lines").write_text("".join(json.dumps(row) + "\n" for row in TOWNS.to_pylist()))
    (folder / "as-list").write_text(json.dumps(TOWNS.to_pylist(), indent=2))
    pq.write_table(TOWNS, folder / "as-parquet")
    for name, create in {"as-stream": pa.ipc.new_stream, "as-file": pa.ipc.new_file}.items():
        with create(folder / name, TOWNS.schema) as writer:
            writer.write_table(TOWNS, max_chunksize=1)
    for name in ["as-csv", "as-tsv", "as-lines", "as-list", "as-parquet", "as-stream", "as-file"]:
        server.run("apply", write(server, name, source={"command": ["cat", name]}))
        assert rows(server, name) == EXPECTED, name
    assert show(server, "as-csv")["source"] == "the output of cat"


def test_types_of_arrow(server):
    wait = pa.array([(1, 2, 3_000_000_000)], pa.month_day_nano_interval())
    table = pa.table({"id": [1], "wait": wait, "vector": [[0.5, 1.5]]})
    for name, compression in {"typed": None, "packed": "lz4"}.items():
        options = pa.ipc.IpcWriteOptions(compression=compression)
        with pa.ipc.new_stream(server.folder / name, table.schema, options=options) as writer:
            writer.write_table(table)
    server.run("apply", write(server, "typed", source=shell("cat typed")))
    _, wait, vector = show(server, "typed")["columns"]
    assert (wait["max"], vector["width"]) == (32 * 86_400 + 3, 2)
    for script, problem in {
        "cat packed": "without compression",
        "head -c -20 typed": "output of sh: the Arrow",
    }.items():
        with pytest.raises(AssertionError, match=problem):
            server.run("apply", write(server, "packed", source=shell(script)))


def test_files_that_a_command_writes(server):
    pq.write_table(TOWNS, server.folder / "part")
    script = "echo starting; mkdir -p out/year=2025; cp part out/year=2025/0.parquet; touch out/_SUCCESS"
    server.run("apply", write(server, "written", source=shell(script) | {"url": "out"}))
    assert rows(server, "written") == [row | {"year": "2025"} for row in EXPECTED]
    with pytest.raises(AssertionError, match="has failed"):
        server.run("apply", write(server, "written", source=shell("exit 1") | {"url": "out"}))


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        (shell("echo id; echo 3; echo no such table >&2; exit 7"), r"exit status: 7\)\s+\| no such table"),
        (shell("echo access denied; exit 1"), r"\| access denied"),
        (shell("echo id; echo 3; kill -9 $$"), "SIGKILL"),
        (shell("true"), "has printed no rows"),
        (shell("echo id; echo -1"), "id > 0"),
        ({"command": ["no-such-engine"]}, "cannot run no-such-engine"),
        ({"command": ["true", "postgres://ann:secret@db/shop"]}, "seems to contain a password"),
        ({"command": ["true"], "incremental": True}, "does not say which rows are new"),
        ({"command": ["true"], "url": "sqlite:a.db"}, "url names the files"),
        ({"command": []}, "neither a url nor a command"),
    ],
)
def test_a_failure_adds_nothing(server, source, problem):
    server.run("apply", write(server, "fails", source=shell("echo id; echo 1")))
    with pytest.raises(AssertionError, match=problem):
        server.run("apply", write(server, "fails", source=source, checks=["id > 0"]))
    assert len(show(server, "fails")["versions"]) == 1


def test_a_stored_command_runs_only_for_those_who_ask(server, monkeypatch):
    def runs():
        return len((server.folder / "runs").read_text().split())

    server.run("apply", write(server, "mine", source=shell("echo x >> runs; echo id; wc -l < runs")))
    server.run("dataset", "update", "mine")
    assert rows(server, "mine") == [{"id": "2"}]
    monkeypatch.setenv("XDG_STATE_HOME", str(server.folder / "colleague"))
    with pytest.raises(AssertionError, match=r"(?s)echo x >> runs.*--accept"):
        server.run("dataset", "update", "mine")
    assert runs() == 2
    server.run("dataset", "update", "mine", "--run-command")
    server.run("dataset", "update", "mine")
    assert runs() == 4
    stored = call(server, "GET", "/v1/sources/mine")
    for change in [shell("echo y >> runs"), {"folder": str(server.folder / "state")}, {"url": "runs"}]:
        call(server, "PUT", "/v1/sources/mine", stored | change)
        with pytest.raises(AssertionError, match="--accept"):
            server.run("dataset", "update", "mine")
    assert runs() == 4


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_the_command_ends_with_bonfire(server, how):
    def has_ended():
        try:
            return Path(f"/proc/{int(mark.read_text())}/stat").read_text().split()[2] == "Z"
        except OSError:
            return True

    mark = server.folder / f"pid-{how}"
    # The pipe holds less than this output, so the mark appears only after bonfire has begun to read.
    script = f"head -c 2000000 /dev/zero; sleep 600 & echo $! > new; mv new {mark.name}; wait"
    file = write(server, "slow", source=shell(script))
    command = [BONFIRE, "apply", file, "--coordinator", server.url, "--token", server.token]
    environment = os.environ | {"TMPDIR": str(server.folder)}
    with subprocess.Popen(command, start_new_session=True, env=environment) as process:
        wait_until(mark.exists, 120)
        process.send_signal(how)
    assert process.returncode != 0
    wait_until(has_ended, 120)
    assert "slow" not in server.run("dataset", "list")


def test_a_view_without_sql(server):
    script = "open('computed', 'a').write('x'); print('id,at,spent\\n1,10,5\\n1,20,7\\n2,10,3')"
    server.run("apply", write(server, "spending", source={"command": [sys.executable, "-c", script]}))
    view = {"kind": "feature_view", "entity": "id", "time": "at", "dataset": "spending"}
    server.run("apply", write(server, "spent", **view))
    assert json.loads(server.run("feature", "get", "spent", "--entity", "1", "-o", "json"))["spent"] == 7
    (server.folder / "labels.csv").write_text("id,at,y\n" + "".join(f"1,{at},{at}\n" for at in range(5, 45)))
    data = {"dataset": "./labels.csv", "label": "y", "entity": "id", "time": "at", "join": ["spent"]}
    model = {"task": "regression", "model": {"kind": "mlp", "hidden": [2]}, "train": {"epochs": 1}}
    server.run("run", write(server, "uses", "sweep", version=1, data=data, **model))
    assert [row["spent"] for row in rows(server, "labels.joined")] == [""] * 5 + ["5"] * 10 + ["7"] * 25
    server.run("dataset", "update", "spent")
    assert (server.folder / "computed").read_text() == "x"
    server.run("apply", write(server, "spending", source=shell("echo id,at,spent; echo 1,30,9")))
    server.run("dataset", "update", "spent")
    assert rows(server, "spent") == [{"id": "1", "at": "30", "spent": "9"}]
    for change, problem in [
        ({"time": "day"}, "has no column day"),
        ({"dataset": "nothing"}, "no dataset is named nothing"),
        ({"sql": "select 1"}, "both sql and a dataset"),
        ({"incremental": True}, "set incremental in the files of its datasets"),
    ]:
        with pytest.raises(AssertionError, match=problem):
            server.run("apply", write(server, "wrong", **view | change))


def test_files_that_a_command_writes_to_a_bucket(server, monkeypatch):
    store = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    store.start()
    endpoint = "http://{}:{}".format(*store.get_host_and_port())
    for name in ["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"]:
        monkeypatch.setenv(name, endpoint)
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]:
        monkeypatch.setenv(name, "test")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    pq.write_table(TOWNS, server.folder / "upload")
    script = (
        "import boto3; s3 = boto3.client('s3'); s3.create_bucket(Bucket='shop'); "
        "s3.upload_file('upload', 'shop', 'out/0.parquet'); s3.put_object(Bucket='shop', Key='out/_SUCCESS', Body='{}')"
    )
    source = {"command": [sys.executable, "-c", script], "url": "s3://shop/out/"}
    try:
        server.run("apply", write(server, "uploaded", source=source))
    finally:
        store.stop()
    assert rows(server, "uploaded") == EXPECTED
