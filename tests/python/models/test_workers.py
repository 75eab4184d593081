"""One built-in model on several workers: its memory, other numbers of workers, slow members, and int8."""

import json
import re
import subprocess

import numpy as np
import pandas as pd
import pytest

from support.members import executors, memory_peaks, peak_bytes, points, slowed, workers, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until


def alone(folder, *arguments):
    return subprocess.run([BONFIRE, *arguments, "--data", "alone"], cwd=folder, capture_output=True, text=True)


def weights(running, trial):
    file = running.data.parent / "weights.safetensors"
    file.unlink(missing_ok=True)
    running.run("checkpoint", "export", trial, str(file))
    return file.read_bytes()


@pytest.mark.slow
def test_memory_is_what_validate_says_also_for_a_resume_and_a_new_member(tmp_path):
    parameters = 16 * 640 * 641
    peaks = memory_peaks(tmp_path, {"hidden": [640], "layers": 17})
    process = 32 << 20
    assert peaks["one worker"] <= process + 18 * parameters, peaks
    assert peaks["two workers"] <= process + 26 * parameters, peaks
    assert peaks["resume"] <= 1.15 * peaks["one worker"], peaks
    assert peaks["join"] <= 1.15 * peaks["two workers"], peaks
    for count, name in [(1, "one worker"), (2, "two workers")]:
        said = alone(tmp_path, "validate", "s.yaml", f"--set=resources.workers={count}").stderr
        expected = float(re.search(r"about ([\d.]+) MiB", said)[1]) * 2**20
        assert 0.8 < peaks[name] / expected < 1.2, (peaks, said)


def test_a_model_that_cannot_fit_is_refused_before_it_starts(tmp_path):
    write_spec(tmp_path, 40, 16, {"hidden": [40_000], "layers": 64})
    done = alone(tmp_path, "validate", "s.yaml")
    assert done.returncode == 0 and "TiB of memory" in done.stderr, done.stderr
    (tmp_path / "texts.csv").write_text("t,y\n" + "".join(f"text {row},{row}.5\n" for row in range(40)))
    data = {"dataset": "./texts.csv", "text": {"column": "t", "context": 8}}
    write_spec(tmp_path, 40, 16, {"kind": "transformer", "width": 16_384, "layers": 128}, data=data)
    done = alone(tmp_path, "validate", "s.yaml")
    assert done.returncode == 2 and "FSDP" in done.stderr, done.stderr
    write_spec(tmp_path, 40, 16, {"hidden": [4_000], "layers": 3}, resources={"memory": "256MiB"})
    for verb in ["validate", "run"]:
        done = alone(tmp_path, verb, "s.yaml")
        assert done.returncode == 2 and "but resources.memory is 256" in done.stderr, done.stderr


def test_evaluation_needs_no_more_memory_than_training(tmp_path):
    rng = np.random.default_rng(0)
    for name, rows in [("train", 16), ("few", 4), ("many", 128)]:
        images = list(rng.normal(size=(rows, 1024)).astype("f4"))
        pd.DataFrame({"image": images, "y": np.arange(rows) % 2}).to_parquet(tmp_path / f"{name}.parquet")
    peaks = []
    for valid in ["few", "many"]:
        data = {"dataset": "./train.parquet", "valid": f"./{valid}.parquet"}
        data["image"] = {"column": "image", "shape": [1, 32, 32]}
        model = {"kind": "cnn", "channels": [128, 4], "norm": "layer", "hidden": 4}
        train = {"epochs": 1, "virtual_shards": 32}
        spec = write_spec(tmp_path, 1, 128, model, data=data, task="classification", train=train)
        with workers(tmp_path / valid, 1) as running:
            peaks.append(peak_bytes(running, lambda spec=spec: running.run("run", spec)))
    # One layer's outputs for the whole batch alone have 64 MiB.
    assert peaks[1] - peaks[0] < 32 << 20, peaks


def test_a_trial_goes_on_with_other_workers_and_keeps_its_bits(tmp_path):
    more = {"train": {"epochs": 3}, "checkpoint": {"keep": {"last": 4}}, "resources": {"workers": 3}}
    spec = write_spec(tmp_path, 200, 64, {"hidden": [16]}, schedule={"kind": "constant", "warmup": 0}, **more)
    with workers(tmp_path / "fleet", 3) as running:
        running.run("run", spec, "--set=train.epochs=4")
        longer = weights(running, "last/0@12")
        running.run("run", spec)
        for refused in [["fork", "last/0@999"], ["fork", "last/0"], ["resume", "last/0", "--epochs=2"]]:
            command = [BONFIRE, "trial", *refused, "--set=train.virtual_shards=6", "--data", running.data]
            done = subprocess.run(command, capture_output=True, text=True)
            assert done.returncode != 0 and "changed" not in done.stderr, done.stderr
        running.run("trial", "fork", "last/0@3", "--set=resources.workers=1")
        running.run("sweep", "watch", "last")
        assert weights(running, "last/1@9") == weights(running, "last/0@9")
        running.run("trial", "resume", "last/0", "--epochs=4", "--set=resources.workers=2")
        running.run("sweep", "watch", "last")
        assert "2 workers train it" in running.run("trial", "logs", "last/0")
        assert weights(running, "last/0@12") == longer
        assert json.loads(running.run("trial", "show", "last/0", "-o", "json"))["exact"]
        running.run("trial", "resume", "last/0", "--epochs=5", "--set=train.virtual_shards=2")
        running.run("sweep", "watch", "last")
        assert not json.loads(running.run("trial", "show", "last/0", "-o", "json"))["exact"]


def test_batch_normalisation_takes_any_number_of_rows_on_two_workers_and_warns_of_small_shards(tmp_path):
    # 128 + 3 training rows
    write_spec(tmp_path, 164, 64, {"hidden": [8], "norm": "batch"}, train={"epochs": 1}, resources={"workers": 2})
    for batch, warns in [(64, False), (18, True)]:
        done = alone(tmp_path, "run", "s.yaml", "--slots=2", f"--set=data.batch={batch}")
        assert (done.returncode, "batch normalisation sees only" in done.stderr) == (0, warns), done.stderr


def test_a_short_last_batch_is_added_to_the_one_before_and_few_rows_get_a_note(tmp_path):
    with workers(tmp_path / "fleet", 2) as running:
        more = {"train": {"epochs": 2, "log_every": 1}, "resources": {"workers": 2}}
        # 512 + 17 training rows
        running.run("run", write_spec(tmp_path, 661, 256, {"hidden": [8], "norm": "batch"}, **more))
        assert len(points(running, "lr")) == 4
        running.run("trial", "audit", "last/0")
    write_spec(tmp_path, 46, 256, {"hidden": [8], "norm": "batch"}, **more)
    assert "sees only 4 rows at a time, because 37 training rows" in alone(tmp_path, "validate", "s.yaml").stderr


def test_an_edit_is_checked_like_a_new_sweep(tmp_path):
    parameters = {"data.batch": {"values": [256, 300]}, "model.hidden[0]": {"values": [8, 16]}}
    more = {"search": {"limit": {"trials": 1}, "parameters": parameters}, "train": {"epochs": 1}}
    more["resources"] = {"workers": 2, "memory": "256MiB"}
    write_spec(tmp_path, 800, 256, {"hidden": [8, 1_024], "norm": "batch"}, **more)
    done = alone(tmp_path, "run", "s.yaml", "--slots=2")
    assert done.returncode == 0 and "warning" not in done.stderr, done.stderr
    for trials, (name, values, code, said) in enumerate(
        [
            ("data.batch", [4, 16], 2, "4 is below train.virtual_shards 8"),
            ("model.hidden[0]", [20_000], 2, "but resources.memory is 256"),
            ("model.hidden[0]", [8_000], 0, "warning: a trial may need"),
            ("data.batch", [16, 18], 0, "warning: data.batch: batch normalisation sees only 2 rows"),
        ],
        start=2,
    ):
        settings = [f"--set=search.parameters.{name}.values={values}", f"--set=search.limit.trials={trials}"]
        done = alone(tmp_path, "sweep", "edit", "last", *settings)
        assert (done.returncode, said in done.stderr) == (code, True), done.stderr
        row = json.loads(alone(tmp_path, "sweep", "list", "-o", "json").stdout)[0]
        assert row["limit"] == (1 if code else trials)
    done = alone(tmp_path, "sweep", "edit", "last", "--set=resources.priority=1")
    assert done.returncode == 0 and "warning" not in done.stderr, done.stderr


def test_batch_normalisation_gets_other_shards_only_before_training(tmp_path):
    more = {"train": {"epochs": 1}, "resources": {"workers": 16}}
    spec = write_spec(tmp_path, 200, 32, {"hidden": [8], "norm": "batch"}, **more)
    with workers(tmp_path / "fleet", 2) as running:
        running.run("sweep", "submit", spec)
        said = running.run("sweep", "edit", "last", "--set=resources.workers=2", "--set=train.virtual_shards=2")
        assert "train.virtual_shards from 16 to 2" in said
        running.run("sweep", "watch", "last")
        with pytest.raises(AssertionError, match="must stay 2"):
            running.run("sweep", "edit", "last", "--set=train.virtual_shards=4")


def test_shards_that_change_with_the_workers_are_named(tmp_path):
    with workers(tmp_path / "fleet", 2) as running:
        running.run("run", write_spec(tmp_path, 200, 32, {"hidden": [8]}, train={"epochs": 1}))
        assert "train.virtual_shards from 1 to 8" in running.run("sweep", "edit", "last", "--set=resources.workers=2")
        weights(running, "last/0")
        assert json.loads((tmp_path / "weights.json").read_text())["exact"] is False


def test_int8_gives_the_same_bits_if_each_member_adds_a_slice(tmp_path):
    strategy = {"kind": "local_updates", "inner_steps": 2, "codec": "int8"}
    train = {"epochs": 2, "virtual_shards": 4, "strategy": strategy}
    spec = write_spec(tmp_path, 200, 64, {"hidden": [150, 150], "norm": "batch"}, train=train)
    found = set()
    with workers(tmp_path / "fleet", 3) as running:
        for count in [1, 2, 3]:
            running.run("run", spec, f"--set=resources.workers={count}")
            found.add(weights(running, "last/0"))
    assert len(found) == 1


@pytest.mark.slow
def test_a_slow_member_is_named_and_gets_fewer_shards_with_the_same_bits(tmp_path):
    train = {"epochs": 12, "virtual_shards": 8, "evaluate": "never"}
    spec = write_spec(tmp_path, 6_400, 1_024, {"hidden": [384] * 3}, train=train, checkpoint={"every": "never"})
    with workers(tmp_path / "fleet", 2) as running:
        running.run("run", spec)
        expected = weights(running, "last/0")
        wait_until(lambda: len(executors(running)) == 2, 600)
        with slowed(executors(running)[1], 0.1, beside_others=True):
            running.run("sweep", "submit", spec, "--set=resources.workers=2")
            wait_until(lambda: "s-" in running.run("trial", "list", "last"), 600)
            wait_until(lambda: "is slow to" in running.run("trial", "why", "last/0"), 120)
            assert "is slow to" in running.run("trial", "show", "last/0")
        running.run("sweep", "watch", "last")
        assert re.search("now compute ([12], [67]|[67], [12]) virtual", running.run("trial", "logs", "last/0"))
        assert weights(running, "last/0") == expected
