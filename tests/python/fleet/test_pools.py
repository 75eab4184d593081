"""The jobs of a pool when another coordinator takes the lead."""

import json

import pytest

from support.coordinators import coordinators
from support.paths import BONFIRE
from support.waiting import wait_until


@pytest.mark.slow
def test_a_new_leader_finds_the_jobs_of_the_last_one(tmp_path):
    # The workers only start when the file `go` exists, so the first leader never sees them.
    start = f"cd {tmp_path}; echo $BONFIRE_JOB >> started; (until [ -e go ]; do sleep 0.1; done; $BONFIRE_WORKER) &"
    config, spec = tmp_path / "pool.toml", tmp_path / "spec.yaml"
    config.write_text(f"""
[[pools]]
name = "here"
kind = "command"
max = 4
idle = "10s"
worker = ["{BONFIRE}", "worker"]
start = '{start}'
stop = 'echo $BONFIRE_JOB >> {tmp_path}/stopped'
""")
    spec.write_text("""
kind: sweep
version: 1
name: two
model: { kind: noop }
search: { limit: { trials: 2 }, parameters: { model.x: { min: 0.0, max: 1.0 } } }
""")

    def lines(name):
        return sorted((tmp_path / name).read_text().split()) if (tmp_path / name).exists() else []

    with coordinators(tmp_path, more=["--config", str(config)]) as three:

        def jobs():
            return [job["job"] for job in json.loads(three.run("fleet", "status", "-o", "json"))["pools"][0]["jobs"]]

        try:
            leader = three.leader()
            three.run("sweep", "submit", str(spec))
            wait_until(lambda: len(lines("started")) == 2, 120, details=three.logs)
            three.kill(leader)
            three.leader()
            wait_until(jobs, 120, details=three.logs)
            assert jobs() == lines("started")
        finally:
            (tmp_path / "go").touch()
        wait_until(lambda: not jobs(), 120, details=three.logs)
        assert json.loads(three.run("sweep", "show", "last", "-o", "json"))["state"] == "completed"
        assert len(lines("started")) == 2 and lines("stopped") == lines("started")
