"""What burn projects do around their training. The answers come from the same binary by hand."""

import json
import os
import re
import shutil
import subprocess
from contextlib import closing

import pytest

from support import needs
from support.paths import BONFIRE, ROOT
from support.rust_programs import RustFleet, by_hand, printed

pytestmark = pytest.mark.slow

# An epoch has five batches. The last one is so short that a worker gets none of its rows.
SMALL = {"images": 35, "batch_size": 8, "epochs": 3, "model.channels": 1}
DIFFER = {"rows-differ"}
LEAK = {"rows-differ", "validation-leak"}


def program(switches):
    return [needs.rust_programs() / "projects", *switches.split()]


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with closing(RustFleet(tmp_path_factory.mktemp("burn") / "fleet")) as fleet:
        fleet.start_coordinator()
        for name in ["w1", "w2"]:
            fleet.worker(name)
        yield fleet


def restarted(fleet, switches, parameters, workers=1):
    """A trial that trains its last epoch in a new process. Returns its name, and what that process has printed."""
    settings = {"train": {"virtual_shards": workers}, "resources": {"workers": workers}}
    trial = fleet.submit(program(switches), parameters | {"epochs": parameters["epochs"] - 1}, **settings)
    before = fleet.complete(trial)
    fleet.run("trial", "resume", trial, "--epochs", parameters["epochs"])
    assert fleet.ended(trial)["epochs"] == parameters["epochs"], fleet.log(trial)
    return trial, fleet.log(trial)[len(before) :]


@pytest.mark.parametrize(
    ("switches", "topics"),
    [
        ("sample", set()),
        ("buckets", set()),
        ("hidden", {"unchecked-rows"}),
        ("sampler", DIFFER),
        ("augment", DIFFER),
        ("augment-batches", DIFFER),
        ("vocabulary", DIFFER),
        ("vocabulary recompute recomputing-model", DIFFER),
        ("loop keep-first", set()),
        ("loop buckets unseeded", DIFFER),
        ("loop augment", DIFFER),
        ("new-split", LEAK),
        ("loop new-split augment", LEAK),
    ],
)
def test_a_restarted_trial_is_exact_or_says_why_not(fleet, tmp_path, switches, topics):
    parameters = SMALL | {"epochs": 2}
    trial, log = restarted(fleet, switches, parameters)
    assert fleet.topics(trial) - {"epochs"} == topics
    has_same_weights = printed(log) == printed(by_hand(tmp_path, program(switches), parameters))
    assert fleet.ended(trial)["exact"] == has_same_weights == ("rows-differ" not in topics)


def test_the_check_does_not_advance_a_seeded_sampler(fleet, tmp_path):
    """A run by hand takes no fingerprints."""
    trial = fleet.submit(program("sampler"), SMALL)
    assert printed(fleet.complete(trial)) == printed(by_hand(tmp_path, program("sampler"), SMALL))


@pytest.mark.parametrize(
    ("switches", "topics"),
    [
        ("new-split", LEAK),
        ("loop new-split", LEAK),
        ("augment", DIFFER),
        ("vocabulary", DIFFER),
        ("loop train-sum", {"train-metric"}),
    ],
)
def test_workers_compare_their_rows(fleet, switches, topics):
    trial = fleet.submit(program(switches), SMALL | {"epochs": 1}, resources={"workers": 2})
    assert fleet.topics(trial) == topics and fleet.ended(trial)["exact"] == ("rows-differ" not in topics)


def test_the_best_model_from_before_a_restart_is_found(fleet, tmp_path):
    parameters = SMALL | {"epochs": 5, "lr": 1.0}
    expected = by_hand(tmp_path, program("best"), parameters)
    assert printed(expected, "best epoch") < 4, "burn keeps the last two epochs in any case"
    trial, log = restarted(fleet, "best", parameters)
    assert printed(log) == printed(expected)
    fleet.run("checkpoint", "export", trial, tmp_path / "last")
    kept = [sorted(file.name for file in tmp_path.glob(f"{folder}/checkpoint/model-*")) for folder in ["last", "out"]]
    assert kept[0] == kept[1]


@pytest.mark.parametrize(("switches", "workers"), [("stages unmarked best", 1), ("stages", 2), ("stages loop", 2)])
def test_a_restart_skips_a_finished_stage(fleet, tmp_path, switches, workers):
    parameters = SMALL | {"epochs": 4}
    trial, log = restarted(fleet, switches, parameters, workers)
    assert printed(log) == printed(by_hand(tmp_path, program(switches), parameters, workers))
    assert "stage 1 is already trained" in log and fleet.starts(trial) == [0, 15]
    assert len(fleet.values(trial)) == 4 and fleet.topics(trial) == {"epochs"}


@pytest.mark.parametrize("switches", ["stages best", "stages loop"])
def test_a_scheduler_pauses_within_and_between_stages(fleet, tmp_path, switches):
    # With an idle worker, a trial that is never promoted could train ahead, as far as the winner.
    search = {"scheduler": {"kind": "asha", "min": 1, "eta": 2, "pause": True}, "limit": {"parallel": 1}}
    parameters = SMALL | {"epochs": 4, "lr": [0.02, 1e-3, 1e-4, 1e-5]}
    first = fleet.submit(program(switches), parameters, search=search, train={"epochs": 4})
    fleet.ended(first)
    winner = max(fleet.sweep(first)["trials"], key=lambda trial: trial["epochs"])
    expected = printed(by_hand(tmp_path, program(switches), winner["parameters"]))
    assert printed(fleet.complete(winner["trial"]).split("continues after")[-1]) == expected
    assert fleet.starts(winner["trial"]) == [0, 5, 10]


@pytest.mark.parametrize(
    ("switches", "shards", "workers", "step"),
    [("rival buckets hold-1-0", 1, 1, 5), ("accumulate end-early hold-1-0", 1, 1, 4), ("hold-1-3", 3, 2, 9)],
)
def test_a_pause_within_an_epoch_changes_neither_model_of_a_loop(fleet, tmp_path, switches, shards, workers, step):
    command = program(f"loop {switches}")
    expected = by_hand(tmp_path, command, SMALL, shards)
    trial = fleet.submit(command, SMALL, train={"virtual_shards": shards}, resources={"workers": workers})
    fleet.pause_and_resume(trial)
    log = fleet.complete(trial)
    for name in ["checksum of the weights", "checksum of the rival"]:
        assert printed(log, name) == printed(expected, name)
    assert fleet.starts(trial) == [0, step]
    epochs = [line.split() for line in expected.splitlines() if line.startswith("epoch")]
    assert len(epochs) == (2 if "end-early" in switches else 3)
    for key in ["valid.loss", "sum"] if workers == 1 else ["valid.loss"]:
        assert fleet.values(trial, key) == pytest.approx([float(words[words.index(key) + 1]) for words in epochs])


def test_a_summary_has_only_the_epochs_of_its_stage(fleet, tmp_path):
    command = program("stages best")
    for output in [by_hand(tmp_path, command, SMALL), fleet.complete(fleet.submit(command, SMALL))]:
        assert re.findall(r"epochs in the summary: (\d+)", output) == ["2", "1"]


def test_a_fork_with_another_dropout_has_the_same_rows(fleet):
    trial = fleet.submit(program(""), SMALL | {"epochs": 1, "model.dropout": 0.1})
    fleet.complete(trial)
    fork = fleet.json("trial", "fork", trial, "--set=model.dropout=0.5", "--set=epochs=2")["trial"]
    assert "continues after step 5" in fleet.complete(fork)


def test_two_models_that_learn_on_two_workers_resume_exactly(fleet):
    whole = fleet.complete(fleet.submit(program("loop rival"), SMALL, resources={"workers": 2}))
    _, log = restarted(fleet, "loop rival", SMALL, workers=2)
    for name in ["checksum of the weights", "checksum of the rival"]:
        assert printed(log, name) == printed(whole, name)


@pytest.mark.parametrize("shards", [1, 3])
def test_a_loop_has_the_weights_of_a_learner(tmp_path, shards):
    """In the first step, the Learner's schedule has the rate of the loop."""
    one_step = SMALL | {"epochs": 1, "batch_size": 35}
    learner, loop = (
        by_hand(tmp_path, [needs.rust_programs() / name], one_step, shards) for name in ["learner", "own-loop"]
    )
    assert printed(loop) == printed(learner)


@pytest.mark.parametrize(("switches", "topics"), [("own-folder best", set()), ("", {"shared-folder"})])
def test_a_trial_has_its_own_copy_of_an_absolute_folder(fleet, tmp_path, switches, topics):
    trial = fleet.submit(program(switches), SMALL | {"epochs": 1, "folder": str(tmp_path)})
    assert fleet.topics(trial) == topics and not list(tmp_path.iterdir())
    fleet.run("trial", "artifact", "get", trial, f"{str(tmp_path)[1:]}/valid/epoch-1/Loss.log", tmp_path / "loss")
    assert [float((tmp_path / "loss").read_text().split(",")[0])] == fleet.values(trial)


def test_gradient_checkpointing_reaches_the_device_and_changes_no_weight(tmp_path):
    plain, recomputed = (
        by_hand(tmp_path, program(f"show-device {more}"), SMALL) for more in ["", "recompute recomputing-model"]
    )
    assert printed(plain) == printed(recomputed)
    assert ["Balanced" in output for output in (plain, recomputed)] == [False, True]


def test_a_search_chooses_variants_and_a_checkpoint_has_all_settings(fleet, tmp_path):
    space = {name: {"values": [value]} for name, value in (SMALL | {"epochs": 1, "switch": "sample"}).items()}
    space |= {"rule": {"values": ["AdamW", "Sgd"]}, "rule.Sgd.momentum": {"values": [0.5], "when": {"rule": "Sgd"}}}
    first = fleet.submit(program("{switch}"), {}, search={"parameters": space})
    fleet.complete(first)
    rules = {}
    for trial in fleet.sweep(first)["trials"]:
        folder = tmp_path / trial["parameters"]["rule"]
        fleet.run("checkpoint", "export", trial["trial"], folder)
        assert json.loads((folder / "config.json").read_text())["images"] == 35
        rules[folder.name] = json.loads((folder / "config-2.json").read_text())["rule"]
    assert rules == {"AdamW": "AdamW", "Sgd": {"Sgd": {"momentum": 0.5}}}


def test_a_program_that_only_configures_is_warned_of_a_mistyped_name(fleet):
    then_report = ["sh", "-c", """"$@" && echo '{"valid.loss": 1}' >> "$BONFIRE_METRICS" """, "sh"]
    assert fleet.topics(fleet.submit([*then_report, *program("only-configure")], {"rl": 1})) == {"unused-parameter"}


@pytest.mark.parametrize(
    ("switches", "settings", "reason"),
    [
        ("recompute", {}, "also create the model on"),
        ("two-devices", {}, "with_training_strategy names 2 devices"),
        ("stages unmarked", {"train": {"epochs": 3}}, "use launch_stage"),
        ("stages", {"train": {"epochs": 2}}, "raise train.epochs"),
        ("loop no-average", {"resources": {"workers": 2}}, "OwnLoop::average"),
        ("loop rival", {"train": {"virtual_shards": 2}}, "calls average twice"),
        ("buckets unseeded", {"resources": {"workers": 2}}, "other batches than on the first worker"),
    ],
)
def test_a_refusal_has_its_reason(fleet, switches, settings, reason):
    trial = fleet.ended(fleet.submit(program(switches), SMALL, retry={"attempts": 1}, **settings))
    assert trial["state"] == "failed" and reason in trial["reason"], json.dumps(trial)


def write_crate(folder, name, version="0.1.0", dependencies="", source="lib.rs", text=""):
    (folder / "src").mkdir(parents=True)
    (folder / "src" / source).write_text(text)
    package = f'[package]\nname = "{name}"\nversion = "{version}"\nedition = "2024"\n'
    (folder / "Cargo.toml").write_text(f"{package}[dependencies]\n{dependencies}")


def in_project(folder, *command):
    unwanted = ("CARGO_TARGET_DIR", "RUSTC_WORKSPACE_WRAPPER")
    variables = {name: value for name, value in os.environ.items() if name not in unwanted}
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)


def test_init_writes_the_build_the_objective_and_the_parameters(tmp_path):
    """Building burn would take minutes, so the project's binary only starts the tests' program."""
    start = f'std::process::Command::new("{program("")[0]}").args(std::env::args()).status().unwrap();'
    write_crate(tmp_path, "shapes", source="main.rs", text=f"fn main() {{ {start} }}")
    done = in_project(tmp_path, BONFIRE, "init", "--", "cargo", "run", "--release", "--", "best")
    assert done.returncode == 0, done.stderr
    spec = (tmp_path / "tune.yaml").read_text()
    expected = ['command: "cargo build --release"', "command: [target/release/shapes, best]", "metric: valid.loss"]
    expected += ["lr: 0.01", "optimizer.weight_decay: 0.0001", "model.dropout: 0.2"]
    assert all(text in spec for text in expected) and "OPEN" not in spec and "checkpoint" not in spec, spec
    done = in_project(tmp_path, BONFIRE, "run", "tune.yaml", "--set=search.limit.trials=2")
    assert done.returncode == 0 and "warning" not in done.stderr, done.stderr


def test_another_version_of_burn_gets_one_error(tmp_path):
    """Empty crates stand for burn, around the real build script."""
    needs.rust_programs()
    for version in ["0.21.0", "0.22.1"]:
        write_crate(tmp_path / version, "burn", version)
    write_crate(tmp_path / "ours", "bonfire-burn", dependencies='burn.path = "../0.22.1"')
    shutil.copy(ROOT / "rust/burn/build.rs", tmp_path / "ours")
    project = tmp_path / "project"
    write_crate(project, "mine", dependencies='burn.path = "../0.21.0"\nbonfire-burn.path = "../ours"')
    refused = in_project(project, "cargo", "build", "--offline")
    assert (
        refused.returncode != 0 and "mine uses burn 0.21.0, but bonfire-burn 0.1.0 needs burn 0.22.1" in refused.stderr
    )
    (project / "Cargo.toml").write_text((project / "Cargo.toml").read_text().replace("0.21.0", "0.22.1"))
    assert in_project(project, "cargo", "build", "--offline").returncode == 0


@pytest.mark.parametrize("switches", ["", "forgotten", "steps improves forgotten"])
def test_init_and_the_rehearsal_find_a_counter_outside_the_state(tmp_path, switches):
    shutil.copy(needs.rust_programs() / "loops", tmp_path)
    is_exact = "forgotten" not in switches
    done = in_project(tmp_path, BONFIRE, "init", "--", "./loops", *switches.split())
    assert ("differ from those of an undisturbed training" not in done.stdout) == is_exact, done.stdout + done.stderr
    assert "not compared" not in done.stdout
    if "steps" in switches:
        # Many counters first change at an evaluation, so the restart must follow that of step 3.
        assert int(done.stdout.split("the weights at step ")[1].split()[0]) > 3
    if "steps" not in switches:
        done = in_project(tmp_path, BONFIRE, "validate", "tune.yaml", "--rehearse", "-ojson")
        checks = {check["name"]: check for check in json.loads(done.stdout)["checks"]}
        assert checks["continues"]["passed"] is is_exact and "undisturbed" in checks["continues"]["seen"], checks
