"""The packages of scripts/package.sh, made from the binary of the tests. BONFIRE_DIST names finished ones."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from fleet import BONFIRE

SCRIPT = Path(__file__).parents[2] / "scripts" / "package.sh"


def run(*command, cwd=None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def dist(tmp_path_factory) -> Path:
    if "BONFIRE_DIST" in os.environ:
        return Path(os.environ["BONFIRE_DIST"]).resolve()
    folder = tmp_path_factory.mktemp("dist")
    (folder / f"bonfire_train-0.0.1-py3-none-linux_{os.uname().machine}.whl").write_text("of an earlier build")
    run(SCRIPT, BONFIRE, folder)
    return folder


def test_the_wheel_runs_the_main_example(dist, tmp_path):
    (wheel,) = dist.glob("bonfire_train-*.whl")
    run(sys.executable, "-m", "venv", tmp_path / "env")
    scripts = tmp_path / "env" / "bin"
    run(scripts / "pip", "install", "--no-index", wheel)

    run(scripts / "bonfire", "init", "--example", "digits", cwd=tmp_path)
    sweep = json.loads(run(scripts / "bonfire", "run", "digits.yaml", "-o", "json", cwd=tmp_path))
    assert sweep["state"] == "completed"
    assert sweep["best"]["value"] > 0.95
    module = run(scripts / "python", "-I", "-c", "import bonfire; print(bonfire.log.__code__.co_filename)")
    assert module.startswith(str(tmp_path / "env"))


def test_the_archive_has_the_binary_completions_and_licences(dist, tmp_path):
    (archive,) = dist.glob("bonfire-*-linux-*.tar.gz")
    run("tar", "--extract", "--strip-components=1", "--file", archive, cwd=tmp_path)
    assert run(tmp_path / "bonfire", "--version") == run(BONFIRE, "--version")
    completion = run("bash", "-c", "source completions/bonfire.bash && complete -p bonfire", cwd=tmp_path)
    assert "_bonfire" in completion

    licences = (tmp_path / "licences" / "DEPENDENCIES.txt").read_text()
    crates = {line.split(" ")[0] for line in licences.split("=" * 80)[0].splitlines()}
    assert {"burn", "cudarc", "wgpu", "rdkafka", "openssl-src"} <= crates
    assert not {"proptest", "tch", "bonfire-engine"} & crates
    assert "librdkafka - Apache Kafka C driver library" in licences


def test_the_checksums_cover_both(dist):
    (sums,) = dist.glob("bonfire-*-linux-*.sha256")
    assert run("sha256sum", "--check", sums, cwd=dist).count(": OK") == 2


def test_a_file_that_is_no_binary_is_refused(tmp_path):
    done = subprocess.run([SCRIPT, __file__, tmp_path / "dist"], capture_output=True, text=True)
    assert (done.returncode, "is no program" in done.stderr) == (1, True)
    assert not (tmp_path / "dist").exists()
