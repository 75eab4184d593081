"""Generated projects: each trial of `bonfire.tune` must give what a direct call gives.

The seed also chooses between a script and a notebook, and between this machine and a fleet.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from jupyter_client import KernelManager

import function_project
from support import needs
from support.fleet import fleet
from support.paths import BONFIRE
from support.python_module import PATH, VARIABLES

FIRST, END = map(int, os.environ.get("BONFIRE_FUNCTION_SEEDS", "1..3").split(".."))
IS_SOAK = "BONFIRE_FUNCTION_SEEDS" in os.environ


@pytest.fixture(scope="module")
def projects(tmp_path_factory):
    return tmp_path_factory.mktemp("projects")


@pytest.fixture(scope="module")
def far_fleet(tmp_path_factory, projects):
    """As on another machine, its workers do not see the projects, if this system allows mounts."""
    folder = tmp_path_factory.mktemp("fleet")
    hide = f"""unshare --map-root-user --mount sh -c 'mount -t tmpfs tmpfs {projects} && exec "$@"' sh"""
    can_hide = shutil.which("unshare") and needs.may_mount()
    (folder / "up").write_text(f"#!/bin/sh\nexport PATH='{PATH}'\nexec {hide if can_hide else ''} {BONFIRE} \"$@\"")
    (folder / "up").chmod(0o755)
    with fleet(folder / "data", "--workers", "2", binary=str(folder / "up")) as running:
        yield {"coordinator": running.url, "token_file": str(running.data / "token")}


def run_script(cells, work):
    (work / "main.py").write_text("\n".join(cells))
    command = [sys.executable, "main.py", "--width", "5"]
    done = subprocess.run(command, cwd=work, env=VARIABLES, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stderr


def run_notebook(cells, work):
    manager, told = KernelManager(transport="ipc", ip=str(work.parent / "k")), []
    manager.kernel_spec.argv[0] = sys.executable
    manager.start_kernel(cwd=work, env=VARIABLES)
    client = manager.client()
    try:
        client.start_channels()
        client.wait_for_ready(120)
        for cell in cells:
            reply = client.execute_interactive(cell, output_hook=lambda m: told.append(m["content"].get("text", "")))
            assert reply["content"]["status"] == "ok", "\n".join(reply["content"]["traceback"])
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
    return "".join(told)


@pytest.mark.parametrize("seed", range(FIRST, END))
def test_trials_equal_direct_calls(seed, projects, request):
    folder = projects / str(seed)
    run, options = [run_script, run_notebook][seed % 2], request.getfixturevalue("far_fleet") if seed & 2 else {}

    def play():
        project = function_project.write(folder, seed)
        print(project.story)
        last = f"judge(FUNCTION, FILES, {options | {'name': f'seed{seed}'}}, {str(folder / 'report')!r})"
        told = run([*project.cells, Path(__file__).with_name("function_judge.py").read_text(), last], folder / "work")
        return project, told, json.loads((folder / "report").read_text())

    project, told, report = play()
    assert len(report["trials"]) == 3 and report["trials"] == report["calls"]
    assert report["checkpoint"] == (report["best"] if project.has_checkpoint else None)
    assert "warning" not in told
    if IS_SOAK and "unseeded" not in project.story:
        # The same script, in another process, finds its sweep.
        (folder / "work/raw/empty").rmdir()
        _, told, again = play()
        assert again["sweep"] == report["sweep"], told
    shutil.rmtree(folder)
