import pytest

from job_fleet import job_fleet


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
