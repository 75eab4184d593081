"""The crates as git dependencies of other projects. run.sh has made the machines; the first one has the coordinator."""

import json
import os
import re
import shutil
import subprocess
from contextlib import closing

import pytest

from support import needs
from support.outside_projects import BUILD, build, outside
from support.paths import ROOT
from support.rust_programs import RustFleet, by_hand, printed, write_images


def on(machine):
    return ["ip", "netns", "exec", f"{os.environ['MACHINES']}-{machine}"]


def sockets(machine, *selection):
    command = [*on(machine), "ss", "--tcp", "--numeric", "--info", "--processes", "--oneline", *selection]
    return subprocess.check_output(command, text=True)


class Machines(RustFleet):
    def command(self, *words):
        return [*on(1), *super().command(*words)]


@pytest.fixture
def fleet(tmp_path):
    with closing(Machines(tmp_path / "fleet")) as fleet:
        fleet.start_coordinator("--listen", "10.77.0.1", launcher=[*on(1), fleet.binary])
        for machine in range(2, 6):
            launcher, address = [*on(machine), fleet.binary], f"10.77.0.{machine}"
            fleet.worker(f"m{machine}", "--ports=7500-7501", launcher=launcher, address=address)
        yield fleet


def built_by_spec(folder, name):
    """The machines cannot reach the registry."""
    return {"command": f"cd '{folder}' && {BUILD} --offline", "product": f"{folder}/target/debug/{name}"}


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = outside("burn", tmp_path_factory.mktemp("project"))
    shutil.copy(ROOT / "rust/variants/main.rs", folder / "src/bin/variants.rs")
    shutil.copy(ROOT / "rust/variants/loops.rs", folder / "src/bin/loops.rs")
    build(folder)
    return folder


def test_only_four_crates_of_bonfire_are_needed(project):
    names = re.findall(r'name = "bonfire-(\w+)"', (project / "Cargo.lock").read_text())
    assert names == ["burn", "collective", "pinning", "trial"]


@pytest.mark.parametrize("name", ["learner", "own-loop"])
def test_four_machines_and_then_three_give_the_weights_of_a_run_by_hand(project, fleet, tmp_path, name):
    parameters, built = {"images": 203, "epochs": 6, "model.channels": 3}, built_by_spec(project, name)
    settings = {"resources": {"workers": {"min": 2, "max": 4}}, "checkpoint": {"every": "3 steps"}}
    trial = fleet.submit([built["product"]], parameters, freezes=True, build=built, **settings)
    fleet.wait_for_line(trial, "frozen")
    for machine in range(2, 6):
        connections = [line for line in sockets(machine).splitlines() if f'"{name}"' in line]
        assert len(connections) == 3 and all(re.search(r":750[01] ", line) for line in connections), connections
        [group] = (tmp_path / f"m{machine}").glob("spool/**/group")
        assert re.search(r"(?m)^tls \w+ \w+$", group.read_text()) and group.stat().st_mode & 0o077 == 0
    fleet.kill_frozen(trial)
    assert printed(fleet.complete(trial)) == printed(by_hand(tmp_path, [built["product"]], parameters, shards=4))
    assert 0 < fleet.starts(trial)[-1] < 42


def test_a_loop_of_steps_loses_one_of_four_machines_and_keeps_its_best_model(project, fleet, tmp_path):
    command, parameters = [project / "target/debug/loops", "steps"], {"epochs": 120, "model.channels": 1}
    settings = {"resources": {"workers": {"min": 2, "max": 4}}, "checkpoint": {"every": "4 steps"}}
    trial = fleet.submit(command, parameters, freezes=True, **settings)
    fleet.kill_frozen(trial)
    log, expected = fleet.complete(trial), by_hand(tmp_path, command, parameters, shards=4)
    for name in ["checksum of the weights", "checksum of the best model"]:
        assert printed(log, name) == printed(expected, name)
    assert 0 < fleet.starts(trial)[-1] < 120 and fleet.ended(trial)["exact"]


def test_each_of_four_machines_downloads_a_quarter(project, fleet, tmp_path):
    def downloaded():
        """What the machines have received, but for the few gradients all from the coordinator."""
        links = [subprocess.check_output([*on(at), "ip", "-json", "-s", "link", "show", "net0"]) for at in range(2, 6)]
        return [json.loads(link)[0]["stats64"]["rx"]["bytes"] for link in links]

    count, size, command = 10_000, 30_000, [project / "target/debug/variants", "files"]
    parameters = {"epochs": 1, "batch_size": 128, "model.channels": 1}
    write_images(tmp_path / "images", count, size)
    before = downloaded()
    trial = fleet.submit(command, parameters, data={"files": "./images", "stream": True}, resources={"workers": 4})
    log = fleet.complete(trial)
    shares = [(new - old) / (count * size) for new, old in zip(downloaded(), before, strict=True)]
    print("downloaded shares:", shares)
    assert all(0.24 < share < 0.29 for share in shares)
    assert printed(log) == printed(by_hand(tmp_path, command, parameters, shards=4))


def test_a_loop_with_tch_loses_a_machine(fleet, tmp_path, monkeypatch):
    [torch] = needs.torch_python().parents[1].glob("lib/*/site-packages/torch")
    variables = {"LIBTORCH": str(torch), "LD_LIBRARY_PATH": f"{torch}/lib", "OMP_NUM_THREADS": "1"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    build(folder := outside("tch", tmp_path / "tch"))
    built, parameters = built_by_spec(folder, "wave"), {"lr": 0.02}
    trial = fleet.submit(
        [built["product"]], parameters, freezes=True, build=built, env=variables, resources={"workers": 2}
    )
    fleet.kill_frozen(trial)
    fleet.complete(trial)
    fleet.run("checkpoint", "export", trial, tmp_path / "last")
    by_hand(tmp_path, [built["product"]], parameters, shards=2)
    assert (tmp_path / "last/weights.safetensors").read_bytes() == (tmp_path / "weights.safetensors").read_bytes()
    assert fleet.starts(trial)[-1] > 0 and fleet.values(trial)[-1] < 0.01
