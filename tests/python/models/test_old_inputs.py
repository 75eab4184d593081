"""Sweeps that began with other inputs or another grower of trees keep their rows, and predict as before."""

import csv
import json
import subprocess
import tarfile

import pytest

from support.paths import BONFIRE, ROOT

SWEEPS = ["thresholds", "frequent", "network"]


@pytest.fixture(autouse=True)
def released(tmp_path, monkeypatch):
    with tarfile.open(ROOT / "tests/released/old-inputs.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


def run(*arguments):
    done = subprocess.run([BONFIRE, *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def document(*arguments):
    return json.loads(run(*arguments, "-o", "json"))


def read(file):
    with open(file) as text:
        return json.load(text)


def column(file, name):
    with open(file) as text:
        return [float(row[name]) for row in csv.DictReader(text)]


def predictions(model):
    run("predict", model, "rows.csv", "predicted.csv")
    return column("predicted.csv", "prediction")


def description(trial):
    run("checkpoint", "export", trial, "model.safetensors")
    return read("model.json")


def squared_error(predicted):
    return sum((found - label) ** 2 for found, label in zip(predicted, column("rows.csv", "sales"), strict=True))


@pytest.mark.parametrize("name", SWEEPS)
def test_a_sweep_predicts_as_before_and_continues_with_its_split(name):
    expected = read(f"{name}.expected.json")
    assert predictions(name) == pytest.approx(expected["predictions"], rel=1e-5)

    sweep = document("run", f"{name}.yaml", "--resume", "--set=train.epochs=40")
    trial = document("trial", "show", f"{sweep['sweep']}/0")
    assert (trial["epochs"], trial["exact"]) == (40, False)
    assert trial["attempt_history"][-1]["from_step"] > 0
    # This digest covers the files with the training rows and those with the validation rows.
    assert description(trial["trial"])["prepared"] == expected["prepared"]
    assert squared_error(predictions(name)) < squared_error(expected["predictions"]) / 4


@pytest.mark.parametrize("name", SWEEPS)
def test_another_fleet_prepares_the_same_rows_for_a_checkpoint(name, tmp_path):
    (tmp_path / "bonfire-data").rename("unused")
    run("run", f"{name}.yaml", "--from-checkpoint", f"{name}.checkpoint", "--set=train.epochs=6")
    assert description("last/0")["prepared"] == read(f"{name}.expected.json")["prepared"]


def test_a_new_sweep_reads_digits_as_dates_unless_it_starts_from_a_model_that_does_not():
    for settings, kind in ([], "date"), (["--set=model.from=source.safetensors"], "standardise"):
        run("checkpoint", "export", "network/0", "source.safetensors")
        run("run", "network.yaml", "--set=name=new", *settings)
        assert description("last/0")["preprocessing"][0]["kind"] == kind
