"""The conversion of a data directory of 0.6.0 is killed, or finds the disk full, at each of its writes."""

import os
import re
import shutil
import subprocess
from itertools import count

import pytest

from support.paths import BONFIRE, ROOT
from support.released import StoredFleet, opened
from support.waiting import wait_until

pytestmark = pytest.mark.slow


def trials_in(folder):
    with opened(folder, "data", BONFIRE) as fleet:
        sweeps = [fleet.get(f"/v1/sweeps/{sweep['sweep']}") for sweep in fleet.get("/v1/sweeps")]
    keys = "trial", "state", "parameters", "epochs", "value"
    return [[trial[key] for key in keys] for sweep in sweeps for trial in sweep["trials"]]


def log_of(folder):
    """The snapshot and the segments, without the zeros that reserve space."""
    files = [*folder.glob("data/log/0*.log"), *folder.glob("data/log/0*.snap")]
    return {file.name: file.read_bytes().rstrip(b"\0") for file in files}


def format_of(folder):
    return (folder / "data/format").read_text()


def is_converted(folder):
    return re.fullmatch(r"bonfire-data \d+\.\d+\n", format_of(folder))


def start_with_fault(folder, variables):
    """Returns the coordinator's log, when it has ended or has finished the conversion."""
    fleet = StoredFleet(folder, {"data": 0}, False, BONFIRE)
    fleet.environment = os.environ | variables | {"STAND_IN_FOLDER": str(folder / "data")}
    fleet.start_member("data", "--worker-timeout=1h")
    wait_until(lambda: fleet.processes["data"].poll() is not None or is_converted(folder), details=fleet.logs)
    fleet.end("data", kill=True)
    return fleet.logs()


@pytest.mark.parametrize("fault", ["STAND_IN_KILL_AT", "STAND_IN_FULL_AT"])
def test_a_directory_opens_after_a_fault_at_each_write(tmp_path, fault):
    library = tmp_path / "disk.so"
    source = ROOT / "tests/support/stand_in/failing_disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library, "-ldl"], check=True)
    archive = ROOT / "tests/released/single-coordinators.tar.xz"
    subprocess.run(["tar", "-xf", archive, "0.6.0"], cwd=tmp_path, check=True)
    released = tmp_path / "0.6.0"
    expected = trials_in(shutil.copytree(released, tmp_path / "undisturbed"))
    assert len(expected) > 10

    formats = []
    for number in count(1):
        folder = shutil.copytree(released, tmp_path / str(number))
        log = start_with_fault(folder, {"LD_PRELOAD": str(library), fault: str(number)})
        formats.append(format_of(folder))
        was_finished = is_converted(folder)
        if format_of(folder) == format_of(released):
            assert log_of(folder) == log_of(released), number
        if fault == "STAND_IN_FULL_AT" and not was_finished:
            assert re.search("[Nn]o space|full", log), log

        assert trials_in(folder) == expected, number
        assert is_converted(folder) and not list(folder.glob("data/log/*.part"))
        shutil.rmtree(folder)
        if was_finished:
            break

    assert formats.count(format_of(released)) >= 4 and sum("converting" in text for text in formats) >= 3, formats
