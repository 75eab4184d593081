"""Servers with streams: NATS, and Kafka as its own client mocks it."""

import asyncio
import json
import shutil
import subprocess
import tempfile
import threading
from contextlib import contextmanager

import nats
from confluent_kafka import Producer

from postgres import place
from support import needs
from support.waiting import wait_until


class Nats:
    """A server, and a client that runs beside the test."""

    def __init__(self, port: int, **login) -> None:
        self.url = f"nats://127.0.0.1:{port}"
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()
        self.client = self.run(nats.connect(self.url, **login))
        self.streams = self.client.jetstream()

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(30)

    def add(self, name: str, **settings) -> None:
        self.run(self.streams.add_stream(name=name, subjects=[f"{name}.>"], **settings))

    def send(self, subject: str, *messages) -> None:
        for message in messages:
            data = message if isinstance(message, bytes) else json.dumps(message).encode()
            self.run(self.streams.publish(subject, data))

    def close(self) -> None:
        self.run(self.client.close())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()


@contextmanager
def nats_server(*arguments, **login):
    """Runs until the end of the block."""
    program = needs.program("nats-server")
    folder, _, port = place("bonfire-nats-", "root")
    command = [program, "-js", "-sd", folder, "-a", "127.0.0.1", "-p", str(port), "-l", folder / "log", *arguments]
    with subprocess.Popen(command) as process:
        try:
            log = folder / "log"
            wait_until(lambda: log.exists() and "Server is ready" in log.read_text(), process=process)
            client = Nats(port, **login)
            yield client
            client.close()
        finally:
            process.kill()
    shutil.rmtree(folder)


class Kafka:
    """Brokers inside the client's library, which others can reach, too."""

    def __init__(self) -> None:
        self.folder = tempfile.TemporaryDirectory(prefix="bonfire-kafka-")
        settings = {"bootstrap.servers": "none", "test.mock.num.brokers": 1, "enable.idempotence": True}
        self.producer = Producer(settings)
        brokers = self.producer.list_topics(timeout=20).brokers.values()
        self.url = "kafka://" + ",".join(f"{broker.host}:{broker.port}" for broker in brokers)

    def send(self, topic: str, *messages, partition: int = 0, key: str | None = None) -> None:
        for message in messages:
            data = message if isinstance(message, bytes | None) else json.dumps(message).encode()
            self.producer.produce(topic, data, key, partition=partition)
        assert self.producer.flush(20) == 0
