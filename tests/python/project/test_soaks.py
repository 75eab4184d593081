"""The soaks are seldom run, so these tests check what is quick: their imports, and the script for releases."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from support.waiting import wait_until

ROOT = Path(__file__).parents[3]
SOAKS = ROOT / "tests/soak"
LACK_PACKAGES = {"pretrained"}  # its tests import packages that only its own requirements.txt has
WITH_TESTS = sorted({file.relative_to(SOAKS).parts[0] for file in SOAKS.rglob("test_*.py")} - LACK_PACKAGES)


@pytest.mark.parametrize("name", WITH_TESTS)
def test_the_python_tests_of_a_soak_can_be_collected(name):
    # One process for each soak, because several folders have modules of the same name.
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", "", SOAKS / name]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_the_scripts_name_tests_and_soaks_that_exist():
    scripts = "".join(script.read_text() for script in SOAKS.glob("*/run.sh"))
    patterns = set(re.findall(r"(?<![\w/])tests/[\w/{},-]++(?:\.\w+)?(?![*$])", scripts))
    paths = subprocess.check_output(["bash", "-c", "echo " + " ".join(patterns)], text=True).split()  # expands {a,b}
    assert len(paths) > 30
    assert [path for path in paths if not (ROOT / path.rstrip(",")).exists()] == []

    (for_a_release,) = re.findall(r"BONFIRE_SOAKS:-([^}]+)", scripts)
    assert [name for name in for_a_release.split() if not (SOAKS / name / "run.sh").exists()] == []


class Checkout:
    """A repository with the real scripts, and with soaks that write what they do into a log."""

    def __init__(self, folder, **soaks):
        self.root = folder / "checkout"
        self.log = folder / "log"
        self.log.touch()
        for file in ["scripts/soak.sh", "tests/support/soak.sh", "tests/soak/release/run.sh"]:
            (self.root / file).parent.mkdir(parents=True)
            shutil.copy(ROOT / file, self.root / file)
        for name, script in soaks.items():
            (self.root / "tests/soak" / name).mkdir()
            (self.root / "tests/soak" / name / "run.sh").write_text(script)

        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
        for arguments in ["init --quiet", "add .", "commit --quiet --message soaks"]:
            subprocess.run([*git, *arguments.split()], cwd=self.root, check=True)
        self.environment = {
            **os.environ,
            "CARGO_TARGET_DIR": str(folder / "target"),
            "BONFIRE_SOAKS": " ".join(soaks),
            "LOG": str(self.log),
            "OMP_NUM_THREADS": "3",  # nproc prints this number
        }

    def start(self, **variables):
        self.log.write_text("")
        environment = {**self.environment, **variables}
        return subprocess.Popen(["scripts/soak.sh", "release"], cwd=self.root, env=environment, start_new_session=True)

    def release(self, **variables):
        status = self.start(**variables).wait()
        return status, sorted(self.log.read_text().split())


def test_a_release_repeats_only_what_has_not_passed_on_the_same_code(tmp_path):
    checkout = Checkout(tmp_path, a='echo a >>"$LOG"', b='echo b >>"$LOG"\n${FAULT:-}\ntrue', c='echo c >>"$LOG"')

    interrupted = checkout.start(FAULT="sleep 600")
    wait_until(lambda: "b" in checkout.log.read_text())
    while interrupted.poll() is None:  # a shell that is just starting `sleep` can miss the signal
        os.killpg(interrupted.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            interrupted.wait(1)
    assert checkout.log.read_text().split() == ["a", "b"]

    assert checkout.release(FAULT="false") == (1, ["b", "c"])
    assert checkout.release() == (0, ["b"])
    assert checkout.release() == (0, [])

    (checkout.root / "new.rs").write_text("fn main() {}")
    assert checkout.release() == (0, ["a", "b", "c"])
    assert checkout.release(BONFIRE_KILLS="1") == (0, ["a", "b", "c"])


def test_seeds_are_spread_over_the_cores_and_only_failed_blocks_are_repeated(tmp_path):
    # A block goes on only when three have begun, so blocks that ran one after the other would time out.
    block = """
        echo "$BONFIRE_SIM_SEEDS" >>"$LOG"
        until [ "$(wc -l <"$LOG")" -ge "${TOGETHER:-3}" ]; do sleep 0.05; done
        [ "$BONFIRE_SIM_SEEDS" != "${FAILING:-}" ]
    """
    checkout = Checkout(tmp_path, seeds=f"for_blocks_of_seeds seeds timeout 60 sh -c '{block}'")
    assert checkout.release(BONFIRE_SIM_SEEDS="10..20") == (0, ["10..14", "14..18", "18..20"])

    blocks = ["0..500", "1000..1500", "1500..1700", "500..1000"]
    assert checkout.release(BONFIRE_SIM_SEEDS="0..1700", FAILING="500..1000") == (1, blocks)
    assert checkout.release(BONFIRE_SIM_SEEDS="0..1700", TOGETHER="1") == (0, ["500..1000"])
    assert checkout.release(BONFIRE_SIM_SEEDS="7") == (1, [])
