"""With CI=true, a test that would be skipped fails, unless tests/may-skip.txt names it."""

import os
from collections.abc import Generator
from pathlib import Path

import pytest

Report = pytest.TestReport | pytest.CollectReport


def refuse_skip(report: Report) -> Report:
    if report.skipped and os.environ.get("CI") == "true":
        lines = Path(__file__).with_name("may-skip.txt").read_text().splitlines()
        allowed = [line.split()[0] for line in lines if line and not line.startswith("#")]
        if not any(report.nodeid.startswith(name) for name in allowed):
            report.outcome = "failed"
            report.longrepr = f"{report.longrepr}: provide what it needs, or name it in tests/may-skip.txt"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return refuse_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return refuse_skip((yield))
