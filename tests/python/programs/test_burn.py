"""Programs with bonfire-burn. The answers come from burn's own Learner, and from the same binary by hand."""

import json
import subprocess
from contextlib import closing

import pytest

from support import needs
from support.rust_programs import RustFleet, by_hand, printed, write_images

# An epoch has five batches. The last one is so short that a worker may get none of its rows.
SMALL = {"images": 69, "batch_size": 16, "epochs": 4, "model.channels": 2}


@pytest.fixture
def variants():
    return needs.rust_programs() / "variants"


@pytest.fixture
def fleet(tmp_path_factory):
    with closing(RustFleet(tmp_path_factory.mktemp("burn") / "fleet")) as fleet:
        fleet.start_coordinator()
        for name in ["w1", "w2", "w3"]:
            fleet.worker(name)
        yield fleet


def losses_in_files(folder):
    """The last line of burn's log has the value of the whole epoch."""
    logs = sorted(folder.glob("out/valid/epoch-*/Loss.log"))
    return [float(log.read_text().split()[-1].split(",")[0]) for log in logs]


@pytest.mark.parametrize("switches", ["", "accumulate sgd frozen groups", "patience"])
def test_by_hand_it_has_the_weights_output_and_files_of_burn_alone(variants, tmp_path, switches):
    def run(mode):
        (folder := tmp_path / mode).mkdir()
        output = by_hand(folder, [variants, "sorted", mode, *switches.split()], SMALL | {"model.dropout": 0})
        files = {str(file.relative_to(folder)): file.read_text() for file in folder.glob("out/*/*/*.log")}
        return [line for line in output.splitlines() if not line.startswith("seconds")], files

    ours, theirs = run("ours"), run("plain")
    assert ours == theirs and len(ours[1]) >= 9


@pytest.mark.parametrize(("switch", "tensor"), [("frozen-norms", "kernel"), ("frozen", "running mean")])
def test_shards_give_the_gradients_and_statistics_of_whole_batches(variants, tmp_path, switch, tensor):
    command, parameters = [variants, "sorted", "sgd", switch], SMALL | {"model.dropout": 0, "lr": 0.1}
    whole = printed(by_hand(tmp_path, [*command, "plain"], parameters), tensor)
    assert printed(by_hand(tmp_path, command, parameters, shards=3), tensor) == pytest.approx(whole, abs=1e-5)


def test_the_loss_of_a_validation_does_not_depend_on_the_batch_size(variants, tmp_path):
    def loss(batch_size):
        unchanged = {"images": 70, "epochs": 1, "lr": 1e-30, "batch_size": batch_size}
        by_hand(tmp_path, [variants, "sorted", "frozen-norms"], SMALL | unchanged)
        return losses_in_files(tmp_path)

    assert loss(13) == pytest.approx(loss(14))  # of 14 rows


@pytest.mark.parametrize("settings", [{"train": {"virtual_shards": 1}}, {}])
def test_a_trial_without_planned_epochs_can_be_trained_longer(fleet, variants, tmp_path, settings):
    trial = fleet.submit([variants], SMALL | {"epochs": 1}, **settings)
    fleet.complete(trial)
    fleet.run("trial", "resume", trial, "--epochs", "2")
    assert fleet.ended(trial)["epochs"] == 2
    expected = printed(by_hand(tmp_path, [variants], SMALL | {"epochs": 2}))
    assert printed(fleet.log(trial).split("continues after")[1]) == expected


@pytest.mark.parametrize(("parameters", "workers"), [({}, 2), ({"seed": 5}, {"min": 1, "max": 3})])
def test_the_document_of_a_trial_repeats_it_by_hand(fleet, variants, tmp_path, parameters, workers):
    parameters = SMALL | parameters | {"epochs": 1}
    trial = fleet.submit([variants], parameters, train={"seed": 3}, resources={"workers": workers})
    (tmp_path / "trial.json").write_text(json.dumps(fleet.ended(trial)))
    output = subprocess.check_output([variants], cwd=tmp_path, env={"BONFIRE_PARAMS": "trial.json"}, text=True)
    assert printed(output) == printed(fleet.complete(trial))

    fleet.run("checkpoint", "export", trial, tmp_path / "last")
    other = fleet.submit(["env", f"BONFIRE_RESUME={tmp_path}/last", variants.with_name("learner")], SMALL)
    fleet.ended(other)
    assert "build-changed" in [warning["topic"] for warning in fleet.sweep(other)["warnings"]]


@pytest.mark.parametrize(("name", "workers"), [("learner", 1), ("learner", 2), ("own-loop", 2), ("bare-loop", 2)])
def test_an_example_that_loses_a_worker_has_the_weights_of_a_run_by_hand(fleet, tmp_path, name, workers):
    program, parameters = needs.rust_programs() / name, SMALL | {"epochs": 9}
    expected = printed(by_hand(tmp_path, [program], parameters, shards=workers))
    settings = {"resources": {"workers": workers}, "checkpoint": {"every": "2 steps"}}
    trial = fleet.submit([program], parameters, freezes=True, **settings)
    fleet.kill_frozen(trial)
    assert printed(fleet.complete(trial)) == expected
    assert 0 < fleet.starts(trial)[1] < 45
    if name == "learner":
        assert fleet.values(trial) == losses_in_files(tmp_path)
    fleet.run("checkpoint", "export", trial, tmp_path / "last")
    other_rate = parameters | {"lr": 0.5}  # would show if the program trained again
    assert printed(by_hand(tmp_path, [program], other_rate, workers, BONFIRE_RESUME=tmp_path / "last")) == expected


@pytest.mark.parametrize(
    ("switches", "shards", "workers", "step"),
    [
        ("noise groups hold-train-7", 1, 1, 7),
        ("noise frozen accumulate hold-train-3", 3, 3, 2),
        ("sorted patience hold-train-12", 1, 1, 12),
    ],
)
def test_a_pause_within_an_epoch_changes_nothing(fleet, variants, tmp_path, switches, shards, workers, step):
    command = [variants, *switches.split()]
    expected = printed(by_hand(tmp_path, command, SMALL, shards))
    trial = fleet.submit(command, SMALL, train={"virtual_shards": shards}, resources={"workers": workers})
    fleet.pause_and_resume(trial)
    assert printed(fleet.complete(trial)) == expected
    assert fleet.starts(trial) == [0, step]
    assert fleet.values(trial) == losses_in_files(tmp_path)
    assert len(fleet.values(trial)) == (3 if "patience" in switches else 4)
    assert len(fleet.values(trial, "train.loss")) == len(fleet.values(trial)) - 1


def test_a_pause_in_a_long_validation_keeps_the_trained_epoch(fleet, variants, tmp_path):
    command, parameters = [variants, "sorted", "slow-validation", "hold-valid-1"], SMALL | {"images": 96, "epochs": 1}
    trial = fleet.submit(command, parameters, resources={"workers": 2})
    fleet.pause_and_resume(trial)
    log = fleet.complete(trial)
    assert "0 epochs and 96 rows are done" in log
    assert printed(log) == printed(by_hand(tmp_path, command, parameters, shards=2))
    saved = {one["step"]: one.get("value") for one in fleet.json("checkpoint", "list", trial)}
    assert [saved[6]] == losses_in_files(tmp_path)


def test_a_scheduler_pauses_two_workers_at_its_rungs_and_a_fork_takes_its_rate(fleet, variants, tmp_path):
    search = {"scheduler": {"kind": "asha", "min": 1, "eta": 2, "pause": True}}
    settings = {"train": {"epochs": 4}, "resources": {"workers": 2}, "checkpoint": {"every": "never"}}
    first = fleet.submit([variants], SMALL | {"lr": [0.02, 1e-3, 1e-4, 1e-5]}, search=search, **settings)
    fleet.ended(first)
    *beaten, winner = sorted(fleet.sweep(first)["trials"], key=lambda trial: trial["epochs"])
    expected = printed(by_hand(tmp_path, [variants], winner["parameters"], shards=2))
    assert printed(fleet.complete(winner["trial"]).split("continues after")[-1]) == expected
    assert (fleet.starts(winner["trial"]), beaten[0]["epochs"]) == ([0, 5, 10], 1)

    fork = fleet.json("trial", "fork", beaten[0]["trial"], "--set", "lr=0.003")["trial"]
    fleet.complete(fork)
    assert fleet.values(fork, "train.learning_rate")[-1] == pytest.approx(0.003 * 0.99**17, rel=0.03)


@pytest.mark.parametrize("streams", [False, True])
def test_the_files_of_a_dataset_come_in_the_order_of_a_folder(fleet, variants, tmp_path, streams):
    write_images(tmp_path / "images", 69, 200)
    settings = {"data": {"files": str(tmp_path / "images"), "stream": streams}, "resources": {"workers": 3}}
    trial = fleet.submit([variants, "files"], SMALL, train={"virtual_shards": 4}, **settings)
    assert printed(fleet.complete(trial)) == printed(by_hand(tmp_path, [variants, "files"], SMALL, shards=4))


@pytest.mark.parametrize(
    ("switches", "parameters", "reason"),
    [
        ("", {"model.dropuot": 0.1}, "parameter model.dropuot: the settings have no field dropuot, only channels"),
        ("", {"model.channels": 0.5}, "parameter model.channels: invalid type"),
        ("", {"batch_size": 1}, "cannot be divided into 2 virtual shards"),
        ("panic", {}, "the third batch is damaged"),
        ("loader-of-burn", {}, "build it with bonfire_burn::DataLoaderBuilder"),
        ("patience logger", {}, "with_metric_logger"),
        ("files", {}, "cannot list images"),
    ],
)
def test_a_failure_has_its_reason(fleet, variants, switches, parameters, reason):
    trial = fleet.ended(fleet.submit([variants, *switches.split()], SMALL | parameters, resources={"workers": 2}))
    assert trial["state"] == "failed" and reason in trial["reason"].splitlines()[0], json.dumps(trial)
