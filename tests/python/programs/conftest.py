import pytest

from job_fleet import job_fleet
from slow_fleet import SlowFleet


@pytest.fixture
def jobs(tmp_path):
    """A `JobFleet` without processes."""
    with job_fleet(tmp_path) as fleet:
        yield fleet


@pytest.fixture
def ready(jobs):
    """A `JobFleet` with its coordinator, and the worker `w1`."""
    jobs.coordinator()
    jobs.worker()
    return jobs


@pytest.fixture
def slow(tmp_path):
    running = SlowFleet(tmp_path)
    yield running
    for process in running.processes.values():
        process.kill()
        process.wait()
    for relay in running.relays:
        relay.shutdown()
        relay.server_close()
