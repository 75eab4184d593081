"""Ports for servers that tests start.

A port is unused until its server has started, and again while a test restarts the server. So it is not enough that
nobody listens on a port: each process of the tests claims blocks of ports, and hands out each port only once.
"""

import random
import socket
import threading
from collections.abc import Iterator
from itertools import islice

BLOCK_LENGTH = 100
# Outgoing connections use the ports from 32768 on. One of them could take a port before its server does.
# PyTorch's launchers listen on 29400 and 29500 by default.
BLOCKS = range(10_000, 29_400, BLOCK_LENGTH)

_claims: list[socket.socket] = []


def claim_block() -> range:
    """Consecutive ports that no other test gets until this process ends."""
    for first in random.SystemRandom().sample(BLOCKS, len(BLOCKS)):
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            # Like a port, an abstract name is unique in a network namespace, and is free again when its process ends.
            claim.bind(f"\0bonfire-test-ports-{first}")
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return range(first, first + BLOCK_LENGTH)
    raise OSError("the tests have claimed all blocks of ports")


def _is_unused(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def _unused_pairs() -> Iterator[int]:
    while True:
        yield from (port for port in claim_block()[::2] if _is_unused(port) and _is_unused(port + 1))


_pairs = _unused_pairs()
_pairs_lock = threading.Lock()


def free_ports(count: int) -> list[int]:
    """Ports that belong to the caller, each with the port after it, which a coordinator needs, too."""
    with _pairs_lock:
        return list(islice(_pairs, count))
