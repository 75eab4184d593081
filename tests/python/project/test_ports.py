"""Tests that run at the same time never get the same port for their servers."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

TESTS = Path(__file__).parents[2]
# Nobody listens on these ports, as before a server has started, or during its restart.
ASKING = """
import sys
from support.ports import free_ports
print([port for _ in range(100) for port in free_ports(2)], flush=True)
sys.stdin.read()
"""


def test_a_port_is_handed_out_once_although_its_server_has_not_started():
    ports = []
    with ExitStack() as running:
        for _ in range(4):
            command = [sys.executable, "-c", ASKING]
            process = subprocess.Popen(command, cwd=TESTS, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            running.enter_context(process)
            ports += json.loads(process.stdout.readline())

    assert len({*ports, *(port + 1 for port in ports)}) == 2 * 4 * 200
