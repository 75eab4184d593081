"""A user who does what a note says gets rid of it."""

import json
import re
import shlex

import numpy as np
import pandas as pd
import pytest

from model_folder import Folder, note

ROWS = 200


@pytest.fixture
def here(tmp_path):
    return Folder(tmp_path)


def table(**columns):
    rng = np.random.default_rng(0)
    label = np.array(["no", "yes"] * (ROWS // 2))
    return pd.DataFrame({"x": rng.random(ROWS), **columns, "label": label})


def write_spec(here, rows, **options):
    rows.to_csv(here.path / "t.csv", index=False, **options)
    spec = {"kind": "sweep", "version": 1, "name": "t", "task": "classification", "model": {"kind": "linear"}}
    spec |= {"train": {"epochs": 1}, "data": {"dataset": "t.csv", "label": "label"}}
    (here.path / "t.yaml").write_text(json.dumps(spec))


def setting(line):
    """The flag for the first `set PATH: VALUE` in a line."""
    path, value = re.search(r'set ([\w.]+): (\[.*?\](?!\w)|\{.*?\}|".*?"|[\w/-]+)', line).groups()
    return f"--set={path}={value}"


def cycle(*values):
    return np.resize(values, ROWS)


def numbers_with(word, every):
    return [word if row % every == 5 % every else str(row % 17 + 0.5) for row in range(ROWS)]


DAYS = pd.date_range("2023-01-01", periods=ROWS)
# Words of a note, the table that gets it, and what a user makes of its advice if that is not ready to paste.
NOTES = {
    "alone predicts": (table(refund=cycle(0, 9)), None),
    "split at random": (table(day=DAYS), None),
    "if the day comes first": (table(day=cycle("01/02/2024", "03/04/2024", "05/06/2024")), None),
    "without leading zeros": (table(zip=cycle("01067", "20095", "04109")), None),
    "values are numbers": (table(rating=numbers_with("NEW", 40)), None),
    "read as categories, since": (table(rating=numbers_with("NEW", 3)), None),
    "looks like a row number": (table(row=np.random.default_rng(1).permutation(ROWS)), "data.drop=[row]"),
    "empty cells in column": (table(size=numbers_with("", 9)), "data.missing=drop"),
    "has a different value in every row": (table(key=[f"k{row}x" for row in range(ROWS)]), "data.drop=[key]"),
}


@pytest.mark.parametrize("words", NOTES)
def test_a_note_goes_away_with_its_advice(here, words):
    rows, own = NOTES[words]
    write_spec(here, rows)
    before = here.attempt("validate", "t.yaml")
    line = note(before.stderr, words)
    assert words not in here.run("validate", "t.yaml", f"--set={own}" if own else setting(line))


def test_the_advice_on_a_delimiter_works_as_a_flag(here):
    (here.path / "t.csv").write_text("a~label\n" + "".join(f"{row % 7}~{row % 2}\n" for row in range(60)))
    line = note(here.attempt("init", "t.csv").stderr, "read as one column")
    (here.path / "t.yaml").unlink(missing_ok=True)
    assert "read as one column" not in here.run("init", "t.csv", *flags(line)[0])


def flags(line):
    return [shlex.split(found) for found in re.findall(r"\(with init or dataset add: (.*?)\)", line)]


def test_the_flags_for_a_word_among_numbers_spoil_no_other_column(here):
    rows = table(rating=numbers_with("NEW", 40), votes=numbers_with("-", 4), size=numbers_with("n/a", 7))
    rows.to_csv(here.path / "t.csv", index=False)
    as_missing, as_category = flags(here.attempt("init", "t.csv").stderr)
    for advice, kind in [(as_missing, "numeric"), (as_category, "categorical")]:
        (here.path / "t.yaml").unlink(missing_ok=True)
        here.run("init", "t.csv", *advice)
        said = here.run("validate", "t.yaml")
        assert "read as categories" not in said and '"-" is read as a missing value' in said
        assert ('"NEW" is read as a missing value' in said) == (kind == "numeric")


def test_folds_by_group_that_lack_a_class_are_named_and_can_be_stratified(here):
    rng = np.random.default_rng(0)
    patient = rng.integers(0, 50, 1500)
    rows = pd.DataFrame(
        {"patient": patient, "x": rng.normal(size=1500) + 20 * (patient < 6), "label": (patient < 6) * 1}
    )
    write_spec(here, rows)
    run = ["run", "t.yaml", "--set=model.kind=trees", "--set=train.epochs=20", "--set=search.objective.metric=valid.f1"]
    run.append("--set=data.split={by: group, column: patient, folds: 5, stratify: false}")
    line = note(here.run(*run), "of 5 have no validation rows", '"1"')
    # The model makes no mistake, so only folds without the class lower the mean.
    named = len(re.findall(r"\d", line.split(" of 5")[0].split("folds")[-1]))
    assert here.json("trial", "show", "last")["value"] == pytest.approx(1 - named / 5)
    assert setting(line) == "--set=data.split.stratify=true"
    run[-1] = run[-1].replace(", stratify: false", "")
    assert "no validation rows" not in here.run(*run)
    assert here.json("trial", "show", "last")["value"] == 1
    line = note(here.run(*run, "--set=data.split.folds=7"), "of 7 has no validation rows")
    assert setting(line) == "--set=data.split.folds=6"
    assert "only has an effect" in here.refusal("validate", "t.yaml", "--set=data.split.stratify=true")


def test_texts_of_unknown_words_get_a_note_and_another_network(here):
    spec = here.spec("bert")
    assert "unknown to the network" not in here.run("validate", spec)
    texts = [f"อาหารของที่นี่ดีมาก{'ครับ' * (row % 9)} {row}ๆ" for row in range(ROWS)]
    table(text=texts)[["text", "label"]].to_csv(here.path / "thai.csv", index=False)
    line = note(here.run("validate", spec, "--set=data.dataset=thai.csv"), "unknown to the network")
    assert f'{ROWS} of {ROWS} texts in "text"' in line
    here.run("init", "thai.csv")
    assert f"name: {setting(line).removeprefix('--set=model.name=')} #" in (here.path / "thai.yaml").read_text()


def test_a_refitted_model_is_not_called_a_fold(here):
    write_spec(here, table())
    here.run("run", "t.yaml", "--set=data.split.folds=2")
    predict = ["predict", "best", "t.csv", "--threshold", "best-f1"]
    advice = note(here.run(*predict), "first of 2 folds").split("run: bonfire ")[1]
    here.run(*advice.split())
    assert "fold" not in here.run(*predict)
