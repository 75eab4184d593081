"""A GPU has one owner: among the workers of a machine, and beside processes from outside the fleet."""

import pytest

from support.lab import open_lab
from support.waiting import wait_until

ON_ONE_MACHINE = {"STAND_IN_MACHINE": "box"}


@pytest.fixture
def lab(tmp_path):
    with open_lab(tmp_path) as opened:
        yield opened


def offered(lab, worker):
    return sorted(set(lab.worker(worker).get("devices", [])) - {"cpu"})


def cells(lab):
    return [gpu for machine in lab.json("top")["machines"] for gpu in machine["gpus"]]


def test_the_first_worker_of_a_machine_has_its_gpus_also_after_a_restart(lab):
    lab.start("first", 2, **ON_ONE_MACHINE)
    lab.start("second", 2, **ON_ONE_MACHINE)
    assert [offered(lab, "first"), offered(lab, "second")] == [["cuda:0", "cuda:1"], []]
    assert len(cells(lab)) == 2
    assert "leaves out cuda:0, cuda:1, which another worker" in lab.log_of("second").read_text()
    assert "gpus-of-another-worker=cuda:0, cuda:1" in lab.run("fleet", "list")

    lab.processes["first"].kill()
    lab.processes["first"].wait()
    lab.start("first", 2, **ON_ONE_MACHINE)
    lab.submit("job", resources={"gpu": 2})
    assert lab.complete("job") == ["first GPU-0a,GPU-1a"]
    wait_until(lambda: len(cells(lab)) == 2)


def test_the_gpus_of_a_dead_worker_are_counted_once_beside_their_new_owner(lab):
    lab.start("dead", 2, **ON_ONE_MACHINE)
    lab.end("dead", kill=True)
    lab.start("new", 2, **ON_ONE_MACHINE)
    wait_until(lambda: lab.worker("dead")["state"] == "lost")
    assert {machine["worker"]: len(machine["gpus"]) for machine in lab.json("top")["machines"]} == {"dead": 0, "new": 2}


def test_only_workers_that_name_a_gpu_share_it(lab):
    flags = {"named": ["--gpus=0"], "also-named": ["--gpus=0"], "rest": [], "late": ["--gpus=0,1"]}
    for worker in flags:
        lab.start(worker, 2, *flags[worker], **ON_ONE_MACHINE)
    assert [offered(lab, worker) for worker in flags] == [["cuda:0"], ["cuda:0"], ["cuda:1"], ["cuda:0"]]


def test_another_fleet_has_the_same_gpus_but_takes_a_used_one_last(lab, tmp_path_factory):
    end = lab.folder / "end"
    work = f"until [ -e {end} ]; do sleep 0.1; done"
    lab.start("first", 2, **ON_ONE_MACHINE)
    with open_lab(tmp_path_factory.mktemp("other")) as other:
        other.site = lab.site
        other.start("second", 2, **ON_ONE_MACHINE)
        assert offered(other, "second") == ["cuda:0", "cuda:1"]
        lab.submit("one", work)
        other.submit("two", work)
        wait_until(lambda: lab.starts("one") and other.starts("two"), details=lambda: lab.logs() + other.logs())
        assert {start.split()[1] for start in lab.starts("one") + other.starts("two")} == {"GPU-0a", "GPU-1a"}
        wait_until(lambda: "another fleet" in str(other.set_aside("second")))

        end.touch()
        other.submit("both", resources={"gpu": 2})
        assert other.complete("both") == ["second GPU-0a,GPU-1a"]
        lab.wait_for("first", {})


@pytest.mark.parametrize("gpus, variables", [(1, {}), (2, {"BONFIRE_GPU_USED_PERCENT": "100"})])
def test_two_fleets_share_the_only_gpu_or_on_purpose(lab, tmp_path_factory, gpus, variables):
    lab.start("first", gpus, **ON_ONE_MACHINE)
    lab.submit("one", "exec sleep 600")
    wait_until(lambda: lab.starts("one"))
    with open_lab(tmp_path_factory.mktemp("other")) as other:
        other.site = lab.site
        other.start("second", gpus, **ON_ONE_MACHINE, **variables)
        other.submit("two")
        assert lab.starts("one") == ["first GPU-0a"] and other.complete("two") == ["second GPU-0a"]


def test_a_gpu_with_a_foreign_process_is_not_free_but_takes_trials(lab):
    foreign = lab.fault("m", "GPU-0a.foreign")
    foreign.touch()
    # The driver lists no process on the second GPU, as in a container. The third GPU drives a display.
    lab.fault("m", "GPU-1a.load").write_text("80")
    lab.fault("m", "GPU-2a.load").write_text("4")
    lab.start("m", 3)
    wait_until(lambda: [gpu["state"] for gpu in cells(lab)] == ["busy", "busy", "free"], details=lambda: cells(lab))
    first = cells(lab)[0]
    assert (first["load_percent"], first["memory_used_bytes"], first["memory_bytes"]) == (None, 2**30, 2**34)
    assert lab.run("top").count("foreign process") == 2
    # Released programs expect a number as the load of each entry.
    assert [gpu["load_percent"] for gpu in lab.worker("m")["gpus"]] == [80, 4]

    lab.submit("all", resources={"gpu": 3})
    assert lab.complete("all") == ["m GPU-0a,GPU-1a,GPU-2a"]
    foreign.unlink()
    wait_until(lambda: cells(lab)[0]["state"] == "free")
