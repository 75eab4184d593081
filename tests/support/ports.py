"""Ports for servers that tests start."""

import random
import socket

# Outgoing connections use the ports from 32768 on. One of them could take a port before its server does.
EVEN = range(10_000, 32_000, 2)


def free_ports(count: int) -> list[int]:
    """Ports on which nobody listens, nor on the port after each, which a coordinator needs, too."""
    found: list[int] = []
    for port in random.sample(EVEN, len(EVEN)):
        try:
            for needed in (port, port + 1):
                socket.create_server(("127.0.0.1", needed)).close()
        except OSError:
            continue
        found.append(port)
        if len(found) == count:
            return found
    raise OSError("no port is free")
