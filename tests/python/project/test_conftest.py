"""What tests/conftest.py promises for all tests."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support.paths import ROOT

SKIPS = "from support import needs\ndef test_it(): needs.program('no-such-program')"


@pytest.fixture
def run(tmp_path):
    """Runs the text as a file of tests, with SIGINT ignored as in a background job."""

    def run(text, **variables):
        (tmp_path / "test_one.py").write_text(text)
        environment = {"PATH": os.defpath, "PYTHONPATH": str(ROOT / "tests"), **variables}
        return subprocess.run(
            [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "conftest"],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_IGN),
        )

    return run


def test_a_test_that_hangs_fails_and_leaves_no_process(run, tmp_path):
    text = """
import pathlib, subprocess
def test_it():
    with subprocess.Popen(["sleep", "600"]) as process:
        pathlib.Path("pid").write_text(str(process.pid))
        process.wait()
"""
    done = run(text, BONFIRE_TEST_SECONDS="2")
    assert done.returncode == 1 and "no end after 2 s" in done.stdout, done.stdout
    assert not Path("/proc", (tmp_path / "pid").read_text()).exists()


def test_programs_of_a_background_job_can_be_interrupted(run):
    done = run("import subprocess\ndef test_it(): assert subprocess.call('kill -INT $$', shell=True) == -2")
    assert done.returncode == 0, done.stdout


def test_a_skipped_test_is_listed_with_its_reason(run, tmp_path):
    assert run(SKIPS, BONFIRE_SKIPPED="list").returncode == 0
    assert (tmp_path / "list").read_text() == "no-such-program is not installed\ttest_one.py::test_it\n"


def test_a_skipped_test_fails_in_ci(run):
    done = run(SKIPS, CI="true")
    assert done.returncode == 1 and "tests/may-skip.txt" in done.stdout, done.stdout
