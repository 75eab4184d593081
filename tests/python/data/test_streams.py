"""Datasets from streams: each message once, whatever is interrupted."""

import csv
import json
import os
import random
import subprocess
import threading
import time

import pytest

from sources import accept, call
from streams import Kafka, nats_server
from support.fleet import fleet
from support.paths import BONFIRE

KILLS = int(os.environ.get("BONFIRE_IMPORT_KILLS", "15"))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("streams")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        yield running


@pytest.fixture(scope="module")
def nats():
    with nats_server() as running:
        yield running


@pytest.fixture(scope="module")
def kafka():
    return Kafka()


def refused(server, *arguments):
    """What a command that fails says."""
    with pytest.raises(AssertionError) as failure:
        server.run(*arguments)
    return str(failure.value)


def apply(server, name, text):
    file = server.folder / f"{name}.yaml"
    file.write_text(f"kind: dataset\nname: {name}\n{text}")
    return server.run("apply", str(file))


def rows(server, name):
    file = server.folder / f"{name}.csv"
    server.run("dataset", "export", name, str(file))
    with file.open(newline="") as lines:
        return list(csv.DictReader(lines))


def column(server, name, of="id"):
    return [row[of] for row in rows(server, name)]


def test_new_messages_are_added(server, nats):
    nats.add("orders")
    nats.send("orders.eu", {"id": 1, "size": 2.5}, {"id": 2, "size": 3})
    nats.send("orders.us", {"id": 3, "size": 4})
    url = f"{nats.url}/orders"
    server.run("dataset", "add", url)
    server.run("dataset", "add", f"{url}?subject=orders.eu", "--name", "eu")
    assert (column(server, "orders"), column(server, "eu")) == (["1", "2", "3"], ["1", "2"])
    # A message may lack a column, and another one may have a new one.
    nats.send("orders.eu", {"id": 4}, {"id": 5, "town": "ulm"})
    server.run("dataset", "update", "orders")
    server.run("dataset", "update", "eu")
    assert column(server, "eu") == ["1", "2", "4", "5"]
    assert rows(server, "orders")[-1] == {"id": "5", "size": "", "town": "ulm"}
    version = json.loads(server.run("dataset", "show", "orders", "-o", "json"))["version"]
    server.run("dataset", "update", "orders")
    assert json.loads(server.run("dataset", "show", "orders", "-o", "json"))["version"] == version


def test_the_newest_message_of_a_key_counts(server, nats):
    nats.add("stock")
    change = [{"after": {"id": n % 3, "left": n}} for n in range(7)]
    nats.send("stock.a", *change, {"after": None})
    apply(server, "stock", f"source: {{ url: '{nats.url}/stock', rows: after }}\nkey: [id]\n")
    assert sorted(column(server, "stock", "left")) == ["4", "5", "6"]
    nats.send("stock.a", {"after": {"id": 1, "left": 70}}, {"after": {"id": 1, "left": 71}})
    server.run("dataset", "update", "stock")
    assert sorted(column(server, "stock", "left")) == ["5", "6", "71"]


def test_deletes_remove_rows(server, nats):
    def send(*changes):
        """As Debezium does."""
        for op, number in changes:
            row = {"size": number, "shop": "a", "id": number}
            event = {"op": op, "before": None if op == "c" else row, "after": None if op == "d" else row}
            nats.send("people.a", {"payload": event}, *[b""] * (op == "d"))

    def update(*flags):
        server.run("dataset", "update", "people", *flags)
        return sorted(column(server, "people"))

    nats.add("people")
    send(("c", 1), ("c", 2), ("c", 3), ("c", 4), ("d", 4))
    source = f"source: {{ url: '{nats.url}/people', rows: payload.after }}\n"
    apply(server, "people", source + "key: [id, shop]\n")
    assert update() == ["1", "2", "3"]
    send(("d", 2))
    assert update() == ["1", "3"]
    send(("d", 1), ("c", 1), ("u", 3), ("d", 3), ("c", 5), ("d", 9))
    assert update() == update("--all") == ["1", "5"]
    send(("d", 1), ("d", 5))
    assert update() == update() == []
    send(("c", 6))
    assert update() == ["6"]
    send(("c", 7))
    nats.send("people.a", {"payload": {"op": "t"}})
    send(("c", 8))
    assert update() == ["8"]
    nats.add("keyless")
    nats.send("keyless.a", {"payload": {"op": "c", "after": {"id": 1}}})
    apply(server, "keyless", source.replace("people", "keyless"))
    nats.send("keyless.a", {"payload": {"op": "d", "before": {"id": 1}}})
    assert "it deletes a row, but the dataset has no key" in refused_update(server, "keyless")


def refused_update(server, name):
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    done = subprocess.run([BONFIRE, "dataset", "update", name, *place], capture_output=True, text=True, check=False)
    assert done.returncode != 0
    return done.stderr


def test_tombstones_remove_rows(server, kafka):
    keys = {"objects": lambda n: json.dumps({"id": n}), "values": str, "others": lambda n: str(3 - n)}
    for topic, key in keys.items():
        for number in (1, 2):
            kafka.send(topic, {"id": number}, key=key(number))
        apply(server, topic, f"source: {{ url: '{kafka.url}/{topic}' }}\nkey: [id]\n")
        kafka.send(topic, None, key=key(1))
    server.run("dataset", "update", "objects")
    server.run("dataset", "update", "values")
    # The keys of the last topic are not the ids, so they do not say which row is meant.
    assert "it deletes a row, but has no id" in refused_update(server, "others")
    assert [column(server, topic) for topic in keys] == [["2"], ["2"], ["1", "2"]]


def test_a_topic_on_another_cluster_is_read_again(server, kafka):
    kafka.send("moved", {"id": 1})
    apply(server, "moved", f"source: {{ url: '{kafka.url}/moved' }}\nkey: [id]\n")
    other = Kafka()
    other.send("moved", {"id": 2}, {"id": 3})
    call(server, "PUT", "/v1/sources/moved", call(server, "GET", "/v1/sources/moved") | {"url": f"{other.url}/moved"})
    server.run("dataset", "update", "moved", accept(server, "moved"))
    assert column(server, "moved") == ["1", "2", "3"]


def test_messages_that_cannot_be_read(server, nats):
    nats.add("odd")
    url = f"{nats.url}/odd"
    nats.send("odd.a", *({"id": n} for n in range(50)), b"{")
    assert "message 51: it is not JSON" in refused(server, "dataset", "add", url)
    server.run("dataset", "add", url, "--unreadable-max", "0.1")
    assert len(rows(server, "odd")) == 50
    # One that is no number, and nothing else.
    nats.send("odd.a", {"id": "many"})
    server.run("dataset", "update", "odd")
    nats.send("odd.a", {"id": 50})
    server.run("dataset", "update", "odd")
    assert len(rows(server, "odd")) == 51
    assert column(server, "odd.unreadable", "row") == ["{", '{"id":"many"}']


def test_what_a_stream_has_lost_is_said(server, nats):
    nats.add("short", max_msgs=3)
    nats.send("short.a", {"id": 0})
    server.run("dataset", "add", f"{nats.url}/short")
    nats.send("short.a", *({"id": n} for n in range(1, 8)))
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    command = [BONFIRE, "dataset", "update", "short", *place]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert "message 2 to 5 were deleted before they were read" in done.stderr
    assert column(server, "short") == ["0", "5", "6", "7"]
    nats.run(nats.streams.delete_stream("short"))
    assert "stream not found" in refused(server, "dataset", "update", "short")
    nats.add("short")
    nats.send("short.a", {"id": 100})
    server.run("dataset", "update", "short")
    assert column(server, "short") == ["0", "5", "6", "7", "100"]
    nats.add("queue", retention="workqueue")
    assert "are deleted once they are delivered" in refused(server, "dataset", "add", f"{nats.url}/queue")


def test_topics(server, kafka):
    kafka.send("clicks", *({"id": n} for n in range(100)))
    kafka.send("clicks", *({"id": n} for n in range(100, 120)), partition=1)
    apply(server, "clicks", f"source: {{ url: '{kafka.url}/clicks' }}\n")
    assert sorted(map(int, column(server, "clicks"))) == list(range(120))
    kafka.send("clicks", {"id": 120}, partition=2)
    server.run("dataset", "update", "clicks")
    server.run("dataset", "update", "clicks")
    kafka.send("clicks", {"id": 121}, None, partition=2)
    assert "partition 2, message 2: it deletes a row" in refused_update(server, "clicks")
    assert sorted(map(int, column(server, "clicks"))) == list(range(121))
    assert "security" in refused(server, "dataset", "add", f"{kafka.url}/clicks?acks=all", "--name", "a")


def check_kills(server, name, url, send):
    """Updates that are killed while messages come in neither lose nor repeat one."""
    send([{"id": 0}])
    server.run("dataset", "add", url, "--name", name)
    is_over = threading.Event()
    sent = [1]

    def write():
        draw = random.Random(3)
        while not is_over.is_set():
            count = draw.randrange(1, 30)
            send([{"id": n} for n in range(sent[0], sent[0] + count)])
            sent[0] += count
            time.sleep(draw.random() / 20)

    writer = threading.Thread(target=write)
    writer.start()
    draw = random.Random(7)
    place = ["--coordinator", server.url.removeprefix("http://"), "--token", server.token]
    killed = 0
    while killed < KILLS:
        process = subprocess.Popen([BONFIRE, "dataset", "update", name, *place], stderr=subprocess.DEVNULL)
        time.sleep(draw.random() * 0.3)
        killed += process.poll() is None
        process.kill()
        process.wait()
    is_over.set()
    writer.join()
    server.run("dataset", "update", name)
    assert sorted(map(int, column(server, name))) == list(range(sent[0]))


def test_updates_from_nats_that_are_killed(server, nats):
    nats.add("busy")
    check_kills(server, "busy", f"{nats.url}/busy", lambda rows: nats.send("busy.a", *rows))


def test_updates_from_kafka_that_are_killed(server, kafka):
    check_kills(server, "taps", f"{kafka.url}/taps", lambda rows: kafka.send("taps", *rows))
