"""A released coordinator in a group of today's either knows all of a sweep, or stops."""

import json

import pytest

from support.coordinators import coordinators
from support.paths import BONFIRE, RELEASED
from support.waiting import wait_until

HERE = {"kind": "sweep", "version": 1, "name": "job", "command": ["true"], "workdir": "here"}
# If a program has files, today's client adds the folder of the project, which the released versions lack.
WITH_FILES = HERE | {"workdir": "shared"}
SHARED = WITH_FILES | {"files": []}
RETRIED = HERE | {"retry": {"lost": 100}}


@pytest.mark.parametrize("log_bytes", [1 << 24, 1 << 12], ids=["log", "snapshot"])
@pytest.mark.parametrize(
    ("known", "client_of_known", "unknown"),
    [
        pytest.param(SHARED, BONFIRE, HERE, marks=pytest.mark.released(commit="b6207bfa")),
        pytest.param(SHARED, BONFIRE, WITH_FILES, marks=pytest.mark.released(commit="b6fe9fbe")),
        # Today's client would add hashes to a job in place, which b6fe9fbe does not know.
        pytest.param(HERE, RELEASED, RETRIED, marks=pytest.mark.released(commit="b6fe9fbe")),
    ],
)
def test_a_coordinator_stops_only_at_a_field_that_it_lacks(tmp_path, known, client_of_known, unknown, log_bytes):
    config = tmp_path / "coordinator.toml"
    config.write_text(f"[limits]\nsnapshot_log_bytes = {log_bytes}\n")
    flags = ["--config", str(config)]
    file = tmp_path / "project/job.yaml"
    file.parent.mkdir()
    with coordinators(tmp_path, more=flags) as three:
        old, third = sorted(set(three.ports) - {three.leader()})

        def submit(spec):
            file.write_text(json.dumps(spec))
            client = client_of_known if spec == known else BONFIRE
            return three.execute([client, *three.command("sweep", "submit", file)[1:]])

        def start_released():
            three.kill(old)
            three.binary = RELEASED
            three.start(old, *flags)
            three.binary = BONFIRE

        def newest_snapshot():
            return max((tmp_path / str(old)).glob("log/*.snap"), default=None)

        def submit_and_store(spec):
            """With a small log, today's binary then packs the sweep into a snapshot."""
            assert submit(spec).returncode == 0
            for _ in range(3 if log_bytes < 1 << 20 else 0):
                before = newest_snapshot()
                wait_until(lambda before=before: submit(known) and newest_snapshot() != before)

        submit_and_store(known)
        start_released()
        wait_until(lambda: three.listens(old), details=three.logs)
        assert "is an older version of bonfire" in submit(unknown).stderr
        # The old coordinator responds before it applies its log, and could still stop at an entry.
        # With the third coordinator killed, a submission succeeds only while the old coordinator runs.
        three.kill(third)
        for _ in range(3):
            assert submit(known).returncode == 0
        three.start(third, *flags)
        assert three.processes[old].poll() is None
        three.kill(old)
        three.start(old, *flags)
        three.wait()
        submit_and_store(unknown)
        start_released()
        assert three.processes[old].wait(120) != 0
        expected = "cannot restore the snapshot" if log_bytes < 1 << 20 else "version of bonfire"
        assert expected in three.log_of(old).read_text()
