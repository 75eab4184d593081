"""Hand-written burn loops that keep a best model, or decide by their losses. The answers come from runs by hand."""

import json
import re
from contextlib import closing

import pytest

from support import needs
from support.rust_programs import RustFleet, by_hand, printed

# An epoch has five steps, and the last one has no rows for a second worker. Each third step is evaluated.
EPOCHS = {"epochs": 2, "model.channels": 1}
STEPS = {"epochs": 10, "model.channels": 1}
RESULTS = ["checksum of the weights", "checksum of the best model", "loss of the best model"]


def program(switches):
    return [needs.rust_programs() / "loops", *switches.split()]


def length(switches):
    return STEPS if "steps" in switches else EPOCHS


def results(output):
    return [printed(output, name) for name in RESULTS]


def logged_losses(output):
    """By their steps, from a run by hand."""
    return {int(step): float(loss) for step, loss in re.findall(r"step (\d+)  valid.loss (\S+)", output)}


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with closing(RustFleet(tmp_path_factory.mktemp("burn") / "fleet")) as fleet:
        fleet.start_coordinator()
        for name in ["w1", "w2"]:
            fleet.worker(name)
        yield fleet


@pytest.mark.parametrize(
    ("switches", "shards", "workers"),
    [
        ("hold-3", 1, 1),
        ("hold-3 keeps-clone", 1, 1),
        ("hold-3 begins-as-clone", 2, 2),
        ("hold-0 begins-as-clone keeps-clone", 2, 1),
        ("hold-3 steps", 1, 1),
        ("hold-3 steps improves", 3, 2),
    ],
)
def test_a_restart_changes_neither_the_model_nor_its_best_copy(fleet, tmp_path, switches, shards, workers):
    expected = by_hand(tmp_path, program(switches), length(switches), shards)
    settings = {"train": {"virtual_shards": shards}, "resources": {"workers": workers}}
    trial = fleet.submit(program(switches), length(switches), **settings)
    fleet.pause_and_resume(trial)
    log = fleet.complete(trial)
    assert results(log) == results(expected) and "warning" not in log
    assert fleet.values(trial) == pytest.approx(list(logged_losses(expected).values()))
    assert fleet.starts(trial) == [0, 1 if "hold-0" in switches else 4]
    assert fleet.ended(trial)["exact"] and "outside state!" in fleet.ended(trial)["exact_unchecked"]
    assert re.search(r"exact +not fully checked: .*--rehearse", fleet.attempt("trial", "show", trial).stdout)


@pytest.mark.parametrize("switches", ["", "steps"])
def test_the_best_value_has_its_checkpoint(fleet, tmp_path, switches):
    trial = fleet.submit(program(switches), length(switches))
    log = fleet.complete(trial)
    saved = {one["step"]: one.get("value") for one in fleet.json("checkpoint", "list", trial)}
    assert saved[3] == min(fleet.values(trial)) == pytest.approx(printed(log, "loss of the best model") + 30)
    assert max(saved) == 10 and "exact_unchecked" not in fleet.ended(trial)


@pytest.mark.parametrize(
    ("switches", "step", "cause"),
    [("own-loss", 5, "values in .*factor.*OwnLoop::mean"), ("steps own-seed", 10, "OwnLoop::shared_seed")],
)
def test_workers_compare_their_weights(fleet, switches, step, cause):
    trial = fleet.submit(program(switches), length(switches), resources={"workers": 2})
    assert fleet.topics(trial) == {"weights-differ"} and not fleet.ended(trial)["exact"]
    [warning] = fleet.sweep(trial)["warnings"]
    assert re.search(f"after step {step}, .*different weights in .model.*{cause}", warning["text"])


def test_the_workers_of_a_learner_compare_their_weights(fleet):
    command = [needs.rust_programs() / "variants", "own-rate"]
    trial = fleet.submit(command, EPOCHS | {"images": 35, "epochs": 1}, resources={"workers": 2})
    assert "weights-differ" in fleet.topics(trial) and not fleet.ended(trial)["exact"]


def test_a_mean_outside_the_steps_has_all_workers(fleet):
    trial = fleet.submit(program("mean-rank"), EPOCHS, resources={"workers": 2})
    fleet.complete(trial)
    assert fleet.values(trial, "rank") == [0.5, 0.5]


@pytest.mark.parametrize("unit", ["epoch", "step"])
def test_a_scheduler_pauses_a_loop_of_steps(fleet, tmp_path, unit):
    scheduler = {"kind": "asha", "min": 3, "eta": 2, "pause": True, "unit": unit}
    # Beside another trial, a trial may have to yield its slot at any step.
    search = {"scheduler": scheduler, "limit": {"parallel": 1}}
    command = program("steps")
    first = fleet.submit(command, STEPS | {"lr": [0.02, 1e-3, 1e-4, 1e-5]}, search=search, train={"epochs": 12})
    fleet.ended(first)
    *beaten, winner = sorted(fleet.sweep(first)["trials"], key=lambda trial: trial["epochs"])
    assert fleet.topics(winner["trial"]) == {"epochs"}
    expected = by_hand(tmp_path, command, winner["parameters"] | {"epochs": 12})
    assert results(fleet.log(winner["trial"]).split("continues after")[-1]) == results(expected)
    assert (fleet.starts(winner["trial"]), beaten[0]["epochs"]) == ([0, 3, 6], 3)


@pytest.mark.parametrize(
    ("name", "switches"), [("loops", ""), ("loops", "forgotten"), ("loops", "steps forgotten"), ("learner", "")]
)
def test_checksums_show_whether_a_restart_has_changed_the_weights(tmp_path, name, switches):
    """These notes are what `init` and the rehearsal compare."""

    def start(folder, **variables):
        folder.mkdir()
        (folder / "notes").touch()
        variables |= {"BONFIRE_SURVEY": folder, "BONFIRE_SAVES": folder}
        parameters = length(switches) | {"images": 35, "batch_size": 8}
        by_hand(folder, [needs.rust_programs() / name, *switches.split()], parameters, **variables)
        notes = [json.loads(line).get("checksum") for line in (folder / "notes").read_text().splitlines()]
        return {note["step"]: note["weights"] for note in notes if note}

    whole = start(tmp_path / "whole")
    checkpoint = re.search(r'"checkpoint":"(.*?)"', (tmp_path / "whole/metrics").read_text())[1]
    restarted = start(tmp_path / "restarted", BONFIRE_RESUME=checkpoint)
    assert list(restarted) == list(whole)[1:] and len(set(whole.values())) == len(whole) > 1
    assert all((whole[step] != weights) == ("forgotten" in switches) for step, weights in restarted.items())
