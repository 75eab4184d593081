"""R1: writes per second of three etcd nodes on this machine. Each client sends the leader one gRPC call at a time.

usage: etcd_put.py ETCD H2LOAD CLIENTS SECONDS
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from servers import fetch, free_ports, running

NODES = 3
# A PutRequest in Protocol Buffers: a key of 16 bytes in field 1, and a value of 256 bytes in field 2.
PUT = b"\x0a\x10" + b"k" * 16 + b"\x12\x80\x02" + b"v" * 256


def status(url: str) -> tuple[bool, int]:
    """Whether the node leads, and the number of its latest write."""
    answer = json.loads(fetch(f"{url}/v3/maintenance/status", b"{}"))
    return answer.get("leader") == answer["header"]["member_id"], int(answer["header"]["revision"])


def find_leader(urls: list[str]) -> str | None:
    leaders = [url for url in urls if status(url)[0]]
    return leaders[0] if leaders else None


def writes_per_second(h2load: str, leader: str, clients: int, seconds: int, folder: str) -> float:
    body = Path(folder, "body")
    body.write_bytes(b"\0" + len(PUT).to_bytes(4, "big") + PUT)
    command = [h2load, f"--clients={clients}", "--max-concurrent-streams=1", "--threads=1", f"--duration={seconds}"]
    command += ["--warm-up-time=1", "--header=content-type: application/grpc", "--header=te: trailers"]
    _, before = status(leader)
    output = subprocess.check_output([*command, f"--data={body}", f"{leader}/etcdserverpb.KV/Put"], text=True)
    confirmed = int(re.findall(r"(\d+) succeeded", output)[0])
    stored = status(leader)[1] - before
    assert 0 < confirmed <= stored, f"{confirmed} writes were confirmed, and {stored} stored"
    return confirmed / seconds


def main(etcd: str, h2load: str, clients: int, seconds: int) -> float:
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(2 * NODES)]
    for_clients, for_nodes = urls[:NODES], urls[NODES:]
    cluster = ",".join(f"node{number}={url}" for number, url in enumerate(for_nodes))
    with tempfile.TemporaryDirectory() as folder:
        commands = [
            [
                etcd,
                f"--name=node{number}",
                f"--data-dir={folder}/node{number}",
                f"--listen-client-urls={for_clients[number]}",
                f"--advertise-client-urls={for_clients[number]}",
                f"--listen-peer-urls={for_nodes[number]}",
                f"--initial-advertise-peer-urls={for_nodes[number]}",
                f"--initial-cluster={cluster}",
                "--log-level=error",
            ]
            for number in range(NODES)
        ]
        with running(commands, lambda: find_leader(for_clients)) as leader:
            return writes_per_second(h2load, leader, clients, seconds, folder)


if __name__ == "__main__":
    print(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
