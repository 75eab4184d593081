"""Variants, seeds and test rows. Runs by hand give the values, and SciPy the means and intervals."""

import json
import sys

import numpy as np
import pandas as pd
import pytest
from scipy import stats

from continued import COLUMNS, Project, rows
from support import python_module

bonfire = python_module.bonfire

SEARCH = {
    "objective": {"metric": "valid.loss"},
    "sampler": {"kind": "grid"},
    "parameters": {"optimizer.lr": {"values": [0.003, 0.05]}},
}
VARIANTS = {"base": {}, "wide": {"model.hidden": [32, 32]}, "trees": {"model": {"kind": "trees"}}}
SCRIPT = """
import os, random, sys
seed, rate = int(sys.argv[1]), float(sys.argv[2])
noise = random.Random(f"{seed} {os.environ['NORM']}").random() / 10
for epoch in range(1, 4):
    # The second epoch is the best one, but not on the test rows.
    lines = [f"val_loss={rate + noise + abs(epoch - 2)}", f"test_loss={rate + 2 * noise - epoch}"]
    print(*sorted(lines, reverse=os.environ["NORM"] == "batch"), sep="\\n", flush=True)
"""


@pytest.fixture
def here(tmp_path):
    project = Project(tmp_path / "here")
    rows(90, seed=5).to_csv(project.path / "test.csv", index=False)
    return project


def write_variants(project, variants, seeds=3):
    spec = {"extends": "s.yaml", "name": "all", "train": {"seeds": seeds}, "variants": variants}
    (project.path / "all.yaml").write_text(json.dumps(spec))


def values(row, metric):
    return [value for _, value in row["results"][metric]["values"]]


def check_with_scipy(comparison, test=stats.ttest_rel):
    first = comparison["rows"][0]
    for metric in comparison["metrics"]:
        for row in comparison["rows"]:
            result, own = row["results"][metric], values(row, metric)
            assert [result["mean"], result["deviation"]] == pytest.approx(
                [np.mean(own), np.std(own, ddof=1)], abs=1e-12
            )
            if row is not first:
                interval = test(own, values(first, metric)).confidence_interval()
                assert result["difference"]["interval"] == pytest.approx(list(interval), abs=1e-9)
                assert result["difference"]["value"] == pytest.approx(np.mean(interval), abs=1e-9)


def trials_of_sweeps(project):
    names = [row["sweep"] for row in project.json("sweep", "list")]
    return {name: len(project.json("trial", "list", name)) for name in names}


def test_each_variant_is_tuned_and_its_winner_is_scored_with_each_seed_as_by_hand(here, bonfire):
    here.write(search=SEARCH, data={"test": "./test.csv"})
    write_variants(here, VARIANTS)
    at_the_end = here.json("run", "all.yaml")["comparison"]
    assert at_the_end["metrics"] == ["test.loss"]
    assert [row["trials"] for row in at_the_end["rows"]] == [2, 2, 1]
    assert at_the_end["rows"] == here.json("compare", "all")["rows"]
    comparison = here.json("compare", "all", "--metric=loss", "--metric=valid.loss")
    check_with_scipy(comparison)
    assert "on the test rows" in comparison["notes"][0]
    assert any("compares the winners" in note for note in comparison["notes"])

    base, wide, trees = comparison["rows"]
    assert wide["settings"]["model.hidden"] == [32, 32]
    assert trees["settings"]["model.kind"] == "trees"
    assert here.json("sweep", "show", wide["sweep"])["best"]["trial"] in [f"{wide['sweep']}/{n}" for n in (0, 1)]

    here.write(data={"test": "./test.csv"}, search={"objective": SEARCH["objective"]})
    for seed, value in base["results"]["test.loss"]["values"]:
        here.run("run", "s.yaml", f"--set=train.seed={seed}", f"--set=optimizer.lr={base['settings']['optimizer.lr']}")
        assert here.json("evaluate", "best", "test.csv")["metrics"]["loss"] == pytest.approx(value, rel=1e-5)

    here.run("compare", "all", "--file=table.csv")
    frame = bonfire.compare("all", data=here.path / "bonfire-data")
    written = pd.read_csv(here.path / "table.csv")
    assert list(frame.columns[:11]) == list(written.columns[:11])
    for table in (frame, written):
        assert list(table["mean"]) == pytest.approx([row["results"]["test.loss"]["mean"] for row in comparison["rows"]])
        assert [table["low"][1], table["high"][1]] == pytest.approx(
            wide["results"]["test.loss"]["difference"]["interval"]
        )

    here.run("sweep", "export", base["sweep"], wide["sweep"], "trials.csv", "--settings")
    trials = pd.read_csv(here.path / "trials.csv")
    assert list(trials["model.hidden"]) == ["[8]"] * 5 + ["[32,32]"] * 5
    assert list(trials["test.loss"][2:5]) == pytest.approx(values(base, "test.loss"))


@pytest.mark.slow
def test_running_again_trains_only_new_variants_changed_ones_and_further_seeds(here):
    variants = {"base": {}, "wide": {"model.hidden": [32]}}
    write_variants(here, variants, seeds=2)
    here.run("run", "all.yaml")
    first = trials_of_sweeps(here)
    assert list(first.values()) == [2, 2]

    write_variants(here, variants | {"deep": {"model.hidden": [8, 8]}}, seeds=2)
    here.run("run", "all.yaml", "--resume")
    [(name, count)] = trials_of_sweeps(here).items() - first.items()
    assert name.startswith("all-deep-") and count == 2

    before = here.json("compare", "all")["rows"]
    write_variants(here, variants | {"deep": {"model.hidden": [8, 4]}}, seeds=3)
    after = here.json("run", "all.yaml", "--resume")["comparison"]["rows"]
    assert sorted(trials_of_sweeps(here).values()) == [2, 3, 3, 3]
    assert [row["sweep"] == old["sweep"] for row, old in zip(after, before, strict=True)] == [True, True, False]
    assert values(after[0], "valid.accuracy")[:2] == values(before[0], "valid.accuracy")
    assert [row["sweep"] for row in here.json("compare", "all")["rows"]] == [row["sweep"] for row in after]


@pytest.mark.slow
def test_an_experiment_means_the_variants_of_its_latest_run(here):
    here.write(data={"test": "./test.csv"})
    first = {"base": {}, "wide": {"model.hidden": [32]}, "gone": {"model.hidden": [2]}}
    changed = {"long": {"train.epochs": 5}, "wide": {"model.hidden": [32], "train.epochs": 6}, "base": {}}
    compared = []
    for variants in [first, changed, first]:
        write_variants(here, variants, seeds=2)
        rows = here.json("run", "all.yaml", "--resume")["comparison"]["rows"]
        assert [row["sweep"].split("-")[1] for row in rows] == list(variants)
        assert here.json("compare", "all")["rows"] == rows
        compared.append(rows)
    assert compared[2] == compared[0]

    here.run("trial", "refit", rows[0]["winner"])
    here.run("trial", "repeat", rows[0]["winner"])
    assert here.json("compare", "all")["rows"] == rows


def test_a_repeat_that_trains_on_does_not_measure_its_old_or_its_new_winner(here):
    here.write(search=SEARCH, train={"epochs": 2, "seeds": 2})
    name = here.json("run", "s.yaml")["sweep"]
    [before] = here.json("compare", name)["rows"]
    here.run("trial", "resume", f"{name}/2", "--epochs=5")
    [after] = here.json("compare", name)["rows"]
    assert (after["winner"], after["results"]) == (before["winner"], before["results"])

    here.run("trial", "fork", f"{name}/3", "--epochs=8")
    [forked] = here.json("compare", name)["rows"]
    assert forked["winner"] != before["winner"]
    seeds = [seed for seed, _ in forked["results"]["valid.loss"]["values"]]
    assert len(seeds) == 2 and here.show(f"{name}/3")["seed"] not in seeds


def test_each_seed_has_the_patience_of_the_spec(here):
    objective = {"metric": "valid.accuracy"}
    search = {"objective": objective, "scheduler": {"kind": "plateau", "patience": 1}}
    here.write(search=search, train={"epochs": 5000}, schedule={"kind": "constant", "warmup": 0})
    trials = here.json("run", "s.yaml", "--set=train.seeds=3", "--set=train.seed=1")["trials"]
    assert len(trials) == 3 and here.json("compare", "last")["rows"][0]["results"]["valid.accuracy"]["seeds"] == 3
    # The reason has the best value and the epoch of the verdict. A trial goes on until that verdict reaches it.
    for trial in trials:
        [alone] = here.json("run", "s.yaml", f"--set=train.seed={trial.get('seed', 1)}")["trials"]
        assert "has converged" in trial["reason"] and trial["reason"] == alone["reason"]

    here.write(search={"objective": objective | {"stop_at": 0.5}})
    assert "only the first seed" in here.refusal("run", "s.yaml", "--set=train.seeds=2")


def test_without_a_search_the_first_seed_is_the_best_also_if_another_is_luckier(here):
    here.write(search={"objective": {"metric": "valid.loss"}})
    sweep = here.json("run", "s.yaml", "--set=train.seeds=6")
    first, *others = sorted(sweep["trials"], key=lambda trial: trial["trial"])
    assert len(others) == 5 and min(trial["value"] for trial in others) < first["value"]
    assert (sweep["best"]["trial"], sweep["best"]["value"]) == (first["trial"], first["value"])
    winner = here.exported("best")
    here.run("run", "s.yaml")
    assert here.exported("best") == winner


def test_the_seeds_that_measure_a_winner_have_not_chosen_it(here):
    here.write(search=SEARCH | {"confirm": {"trials": 2, "seeds": 2}})
    alone = here.json("run", "s.yaml")
    measured = here.json("run", "s.yaml", "--set=train.seeds=3")
    assert measured["best"]["value"] == alone["best"]["value"]
    assert measured["best"]["parameters"] == alone["best"]["parameters"]

    [row] = here.json("compare", measured["sweep"])["rows"]
    seeds = {seed for seed, _ in row["results"]["valid.loss"]["values"]}
    assert len(seeds) == 3 and seeds.isdisjoint(trial.get("seed", 0) for trial in alone["trials"])


def test_scores_on_other_rows_have_no_difference_and_one_seed_has_no_interval(here):
    here.write(data={"split": {"test": 0.2}}, search={"objective": {"metric": "valid.loss"}})
    variants = {
        "base": {},
        "seeds": {"train.seed": 50},
        "once": {"train.seeds": None, "model.hidden": [4]},
        "split": {"data.split.seed": 9},
        "file": {"data.split": None, "data.test": "./test.csv"},
    }
    write_variants(here, variants)
    comparison = here.json("run", "all.yaml")["comparison"]
    base, seeds, once, split, file = comparison["rows"]
    check_with_scipy(comparison | {"rows": [base, seeds]}, lambda a, b: stats.ttest_ind(a, b, equal_var=False))
    assert once["results"]["test.loss"]["difference"]["interval"] is None
    for row in (split, file):
        assert row["results"]["test.loss"]["difference"] is None
        assert any(note.startswith(f"{row['sweep']} is scored on other rows") for note in comparison["notes"])

    here.write(search={"objective": {"metric": "valid.loss"}})
    here.run("run", "s.yaml")
    assert here.json("compare", base["sweep"], "last")["metrics"] == ["valid.loss"]


@pytest.mark.slow
def test_test_rows_decide_nothing_and_the_parts_of_a_split_are_exported(here):
    here.write(search=SEARCH)
    without = here.json("run", "s.yaml")
    weights = here.exported("best")
    assert "data.test" in here.refusal("run", "s.yaml", "--set=data.test=./rows.csv")
    rows(120).head(40).to_csv(here.path / "copies.csv", index=False)
    assert "40 of 40 rows of data.test are copies" in here.refusal("run", "s.yaml", "--set=data.test=./copies.csv")
    with_test = here.json("run", "s.yaml", "--set=data.test=./test.csv")
    assert (with_test["best"]["value"], here.exported("best")) == (without["best"]["value"], weights)
    here.run("trial", "refit", "best")

    here.write(search=SEARCH, data={"split": {"test": 0.25}})
    best = here.json("run", "s.yaml")["best"]
    parts = {}
    for part in ["train", "valid", "test"]:
        here.run("sweep", "export", "last", f"part-{part}.csv", f"--rows={part}")
        parts[part] = pd.read_csv(here.path / f"part-{part}.csv")
    together = pd.concat(parts.values()).sort_values(COLUMNS, ignore_index=True)
    assert together.equals(rows(120).sort_values(COLUMNS, ignore_index=True))
    for part, expected in [("valid", best["value"]), ("test", best["test"]["test.loss"])]:
        assert here.json("evaluate", "best", f"part-{part}.csv")["metrics"]["loss"] == pytest.approx(expected, rel=1e-5)


def test_a_script_in_another_folder_gets_its_seeds_and_counts_at_its_best_epoch(here):
    (here.path / "code").mkdir()
    (here.path / "code/train.py").write_text(SCRIPT)
    base = {
        "kind": "sweep",
        "version": 1,
        "command": [sys.executable, "train.py", "{seed}", "{rate}"],
        "metrics": {name: name + r"=(\S+)" for name in ["val_loss", "test_loss"]},
        "search": SEARCH | {"objective": {"metric": "val_loss", "goal": "minimize"}},
    }
    base["search"]["parameters"] = {"rate": {"values": [2.0, 1.0]}}
    (here.path / "code/base.yaml").write_text(json.dumps(base))
    variants = {"batch": {"env.NORM": "batch"}, "layer": {"env.NORM": "layer"}}
    spec = {"extends": "code/base.yaml", "name": "norms", "train.seeds": 4, "variants": variants}
    (here.path / "norms.yaml").write_text(json.dumps(spec))
    here.run("run", "norms.yaml")

    comparison = here.json("compare", "norms", "--metric=loss", "--metric=val_loss")
    assert comparison["metrics"] == ["test_loss", "val_loss"]
    check_with_scipy(comparison)
    for row, norm in zip(comparison["rows"], variants, strict=True):
        assert row["settings"] == {"env.NORM": norm, "rate": 1.0}
        noise = np.array(values(row, "val_loss")) - 1
        assert len(set(noise)) == 4
        assert values(row, "test_loss") == pytest.approx(1 + 2 * noise - 2)

    here.run("sweep", "export", *(row["sweep"] for row in comparison["rows"]), "trials.csv", "--settings")
    assert list(pd.read_csv(here.path / "trials.csv")["env.NORM"]) == ["batch"] * 6 + ["layer"] * 6

    (here.path / "code/train.py").write_text("print('val_loss=1')")
    without_seed = json.dumps([sys.executable, "train.py", "{rate}"])
    assert "train.seeds" in here.refusal("run", "norms.yaml", f"--set=command={without_seed}")


@pytest.mark.parametrize(("file", "read"), [("curves.csv", pd.read_csv), ("curves.parquet", pd.read_parquet)])
def test_long_curves_of_several_sweeps_are_exported_with_their_settings(here, file, read):
    """The first block of rows has no value of the setting that only the second sweep has."""
    steps = range(1, 5_001)
    lines = [json.dumps({"step": step, "a": step / 4, "b": -step}) for step in steps]
    (here.path / "lines").write_text("\n".join(lines) + "\n")
    spec = {"kind": "sweep", "version": 1, "name": "long", "command": ["sh", "-c", "cat lines >>$BONFIRE_METRICS"]}
    variants = {"plain": {}, "marked": {"env.MARK": "x"}}
    (here.path / "long.yaml").write_text(json.dumps(spec | {"files": ["lines"], "variants": variants}))
    here.run("run", "long.yaml")
    names = [row["sweep"] for row in here.json("sweep", "list")]
    names.sort(key=lambda name: "marked" in name)
    here.run("sweep", "export", *names, file, "--curves", "--settings")

    table = read(here.path / file)
    assert list(table["sweep"].unique()) == names
    for name, marks in zip(names, [[], ["x"]], strict=True):
        own = table[table["sweep"] == name]
        assert list(own["env.MARK"].dropna().unique()) == marks
        assert list(own[own["key"] == "a"]["value"]) == [step / 4 for step in steps]
        assert list(own[own["key"] == "b"]["step"]) == list(steps)


def test_paths_are_relative_to_their_file(here):
    (here.path / "other").mkdir()
    rows(30, seed=2).to_csv(here.path / "other/test.csv", index=False)
    (here.path / "other/a.yaml").write_text("extends: ../s.yaml\ndata.test: test.csv")
    sweep = here.json("run", "other/a.yaml")
    evaluated = here.json("evaluate", "best", "other/test.csv")["metrics"]
    assert sweep["best"]["test"]["test.loss"] == pytest.approx(evaluated["loss"], rel=1e-5)
