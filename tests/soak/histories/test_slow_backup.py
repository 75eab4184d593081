"""A backup that waits for its whole time limit. Only `scripts/soak.sh histories` runs it."""

import signal
import subprocess

from support.coordinators import coordinators
from support.paths import BONFIRE


def test_a_backup_of_a_frozen_coordinator_ends_and_says_what_it_waits_for(tmp_path):
    with coordinators(tmp_path) as three:
        three.wait()
        port = next(port for port, role in three.roles().items() if role != "leader")
        command = [BONFIRE, "coordinator", "backup", tmp_path / "fleet.backup", "--data", tmp_path / str(port)]
        three.processes[port].send_signal(signal.SIGSTOP)
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=180)
        finally:
            three.processes[port].send_signal(signal.SIGCONT)
    assert done.returncode == 1 and "waiting for the coordinator to answer" in done.stderr, done.stderr
