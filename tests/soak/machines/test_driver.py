"""Faults of a driver for which a worker waits too long for the usual tests. `scripts/soak.sh machines` runs this."""

import shutil

from support.lab import open_lab
from support.waiting import wait_until


def test_a_driver_that_hangs_stops_neither_the_worker_nor_its_other_gpus(tmp_path):
    with open_lab(tmp_path) as lab:
        lab.start("m", 3)
        lab.submit("long", "until [ -e $1.end ]; do sleep 0.1; done")
        wait_until(lambda: lab.starts("long"))
        lab.fault("m", "GPU-1a.hangs").touch()
        lab.submit("short")
        assert "not answered" in lab.wait_for("m", {"cuda:1": "unhealthy"})["cuda:1"][1]
        assert lab.complete("short") == ["m GPU-2a"]
        (tmp_path / "long.end").touch()
        assert lab.complete("long") == ["m GPU-0a"]

        lab.start("new", 1, before=f"touch {lab.fault('new', 'GPU-0a.hangs')}")
        assert "not answered" in lab.wait_for("new", {None: "no-driver"})[None][1]
        lab.processes["new"].terminate()
        assert lab.processes["new"].wait(120) == 0

        lab.fault("m", "GPU-1a.hangs").unlink()
        lab.wait_for("m", {})
        lab.fault("m", "driver.mismatch").touch()
        # The update that causes a mismatch replaces the library.
        library = tmp_path / "libnvidia-ml.so.1"
        shutil.move(shutil.copy(library, tmp_path / "new"), library)
        lab.wait_for("m", {f"cuda:{number}": "unhealthy" for number in range(3)})


def test_memory_that_a_trial_leaves_behind_keeps_the_next_one_waiting(tmp_path):
    with open_lab(tmp_path) as lab:
        lab.start("m", 1)
        used = lab.fault("m", "GPU-0a.used")
        lab.submit("first", f"touch {used}; exit 0")
        lab.complete("first")
        lab.submit("second")
        lab.wait_for("m", {"cuda:0": "occupied"})
        assert not lab.starts("second")
        used.unlink()
        assert lab.complete("second") == ["m GPU-0a"]
