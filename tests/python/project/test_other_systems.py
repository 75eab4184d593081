"""A build for macOS or Windows stops with one sentence, before any of our crates is compiled."""

import subprocess

import pytest

from support.paths import ROOT

GUARD = "bonfire-linux-only"


def our_crates(target, *flags):
    """Those in the dependency tree of the binary."""
    command = ["cargo", "tree", "--locked", "--edges=normal", "--prefix=none", f"--target={target}", *flags]
    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {line.split()[0] for line in lines if line.startswith("bonfire")}


@pytest.mark.parametrize("target", ["aarch64-apple-darwin", "x86_64-pc-windows-msvc"])
def test_all_crates_wait_for_the_guard(target):
    assert our_crates(target, f"--invert={GUARD}") == our_crates("x86_64-unknown-linux-gnu") | {GUARD}


def test_only_other_systems_build_the_guard():
    assert GUARD not in our_crates("aarch64-unknown-linux-musl")


def test_the_guard_says_what_to_use(tmp_path):
    command = ["rustc", "--crate-type=lib", "--error-format=short", ROOT / "crates/linux-only/src/lib.rs"]
    failed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "runs only on Linux: on Windows, build it in WSL 2; on macOS" in failed.stderr
    assert "1 previous error" in failed.stderr
