"""What holds for all Python tests: where they find programs, their time limit, and what becomes of skipped ones."""

import os
import signal
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NoReturn

import pytest

HERE = Path(__file__).parent
# For each of setup, test and teardown; 0 for no limit. .config/nextest.toml has the same limit for Rust.
SECONDS_MAX = float(os.environ.get("BONFIRE_TEST_SECONDS", "900"))

pytest.register_assert_rewrite("support")

Report = pytest.TestReport | pytest.CollectReport


def pytest_configure() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent / "target")).absolute()
    installed = [*target.glob("programs/*/bin"), target / "azurite/node_modules/.bin"]
    # Debian has servers outside the PATH of ordinary users.
    servers = [Path("/usr/sbin"), *sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)]
    folders = [*os.environ["PATH"].split(os.pathsep), *map(str, servers + installed)]
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys(folders))
    # A background job of a script ignores SIGINT, and so would all that it starts, but tests interrupt their programs.
    # A handler is not inherited. With one that does nothing, only this process still ignores the signal.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, lambda *_: None)


def children() -> set[int]:
    found: set[int] = set()
    for file in Path("/proc/self/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            found.update(map(int, file.read_text().split()))
    return found


@contextmanager
def time_limit() -> Iterator[None]:
    """Fails in the line that hangs, and kills the processes that the block has started."""
    earlier = children()

    def fail(*_: object) -> NoReturn:
        for process in children() - earlier:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        pytest.fail(f"no end after {SECONDS_MAX:g} s; BONFIRE_TEST_SECONDS sets this limit")

    signal.signal(signal.SIGALRM, fail)
    # The alarm repeats, because cleaning up may hang, too.
    signal.setitimer(signal.ITIMER_REAL, SECONDS_MAX, 60)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Limits the time, and measures the processor time of this process and of the children that end meanwhile."""
    before = sum(os.times()[:4])
    try:
        with time_limit():
            return (yield)
    finally:
        item.user_properties = [("processor_seconds", sum(os.times()[:4]) - before)]


pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call


def refuse_skip(report: Report) -> Report:
    """With CI=true, a test that would be skipped fails, unless tests/may-skip.txt names it."""
    if report.skipped and os.environ.get("CI") == "true":
        lines = (HERE / "may-skip.txt").read_text().splitlines()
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


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """With --durations, names the most expensive files. Adds skipped tests to the list of scripts/test.sh."""
    if hasattr(config, "workerinput"):  # the main process of xdist gets all reports
        return
    if config.option.durations is not None:
        seconds: Counter[str] = Counter()
        for reports in terminalreporter.stats.values():
            for report in reports:
                if isinstance(report, pytest.TestReport):
                    seconds[report.fspath] += dict(report.user_properties).get("processor_seconds", 0)
        terminalreporter.section("files with the most processor time")
        for name, used in seconds.most_common(config.option.durations or None):
            terminalreporter.line(f"{used:.0f}s {name}")
    if path := os.environ.get("BONFIRE_SKIPPED"):
        with open(path, "a") as file:
            for report in terminalreporter.stats.get("skipped", []):
                print(report.longrepr[2].removeprefix("Skipped: "), report.nodeid, sep="\t", file=file)
