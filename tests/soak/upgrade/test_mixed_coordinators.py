"""A released coordinator in a group of today's either knows all of a sweep, or stops."""

import json

import pytest

from support.coordinators import coordinators
from support.paths import BONFIRE, RELEASED
from support.waiting import wait_until

HERE = {"kind": "sweep", "version": 1, "name": "job", "command": ["true"], "workdir": "here"}


@pytest.mark.parametrize("log_bytes", [1 << 24, 1 << 12], ids=["log", "snapshot"])
@pytest.mark.parametrize(
    ("known", "unknown"),
    [
        pytest.param(HERE | {"workdir": "shared"}, HERE, marks=pytest.mark.released(commit="b6207bfa")),
        pytest.param(HERE, HERE | {"retry": {"lost": 100}}, marks=pytest.mark.released(commit="b6fe9fbe")),
    ],
)
def test_a_coordinator_stops_only_at_a_field_that_it_lacks(tmp_path, known, unknown, log_bytes):
    config = tmp_path / "coordinator.toml"
    config.write_text(f"[limits]\nsnapshot_log_bytes = {log_bytes}\n")
    flags = ["--config", str(config)]
    file = tmp_path / "project/job.yaml"
    file.parent.mkdir()
    with coordinators(tmp_path, more=flags) as three:
        old = min(set(three.ports) - {three.leader()})

        def submit(spec):
            file.write_text(json.dumps(spec))
            return three.attempt("sweep", "submit", file)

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
        three.wait()
        assert submit(known).returncode == 0
        assert "is an older version of bonfire" in submit(unknown).stderr
        assert three.processes[old].poll() is None
        three.kill(old)
        three.start(old, *flags)
        three.wait()
        submit_and_store(unknown)
        start_released()
        assert three.processes[old].wait(120) != 0
        expected = "cannot restore the snapshot" if log_bytes < 1 << 20 else "version of bonfire"
        assert expected in three.log_of(old).read_text()
