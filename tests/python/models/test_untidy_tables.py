"""Trees on untidy tables, with LightGBM as a judge, and dates as features.

BONFIRE_JUDGE_SEEDS sets the number of tables on which LightGBM judges.
"""

import json
import os
import re

import numpy as np
import pandas as pd
import pytest

from judges import boosting, outside
from judges.kinds import Case
from judges.times import of_lightgbm, sales
from support.fleet import fleet

pytestmark = pytest.mark.slow

SEEDS = max(5, int(os.environ.get("BONFIRE_JUDGE_SEEDS", "0")))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("untidy") / "data", "--workers", "1", "--slots", "1") as running:
        yield running


@pytest.fixture
def case(server, tmp_path):
    return Case("trees", "regression", 0, tmp_path, server)


def train(case, rows, task="regression", kind="trees", **settings):
    case.spec |= {"task": task, "model": {"kind": kind}, "train": {"epochs": boosting.ROUNDS}}
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label"}
    return case.run(**settings)["best"]["trial"]


def predict(case, trial, rows, numbers=None):
    """The predictions, the notes, and model.json. ONNX Runtime must agree; it gets `numbers` in place of dates."""
    done = case.attempt("predict", trial, case.write("new", rows), "predicted.csv")
    assert done.returncode == 0, done.stderr
    expected = outside.read_predictions(case.folder / "predicted.csv").select_dtypes("number").to_numpy()
    file = case.folder / f"{trial.replace('/', '-')}.onnx"
    case.text("checkpoint", "export", trial, file.name, "--best", "--format", "onnx")
    description = json.loads(file.with_suffix(".json").read_text())
    found = outside.in_onnx_runtime(file, description, rows.assign(**numbers or {}))
    assert found.select_dtypes("number").to_numpy() == pytest.approx(expected, rel=1e-4, abs=1e-4)
    return expected, done.stderr, description


def rmse(predicted, rows):
    return np.sqrt(boosting.losses(rows["label"].to_numpy(), predicted).mean())


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_error_is_not_above_that_of_lightgbm(case, seed):
    rows, classes = boosting.table(seed)
    task = "regression" if classes == 1 else "classification"
    trial = train(case, rows[: boosting.ROWS], task, data__split={"by": "none"}, train__evaluate="never")
    ratio, limit = boosting.compare(rows, classes, predict(case, trial, rows[boosting.ROWS :])[0])
    assert ratio <= limit, list(rows.columns)


def test_blanks_and_new_categories_give_ordinary_predictions_and_a_note(case):
    rng = np.random.default_rng(0)
    late, airport = (rng.lognormal(2, 1.1, 3_000) - 8).round(), rng.integers(0, 40, 3_000)
    label = late + rng.normal(0, 5, 40)[airport] + rng.normal(0, 3, 3_000)
    rows = pd.DataFrame({"late": late, "airport": boosting.names(airport), "label": label})
    new = rows[:60].copy()
    new.loc[:2, "late"], new.loc[:3, "airport"] = np.nan, ["new", "newer", None, "new"]
    predicted, notes, _ = predict(case, train(case, rows), new)
    low, high = np.quantile(label, [0.25, 0.75])
    assert all(low < value < high for value in predicted[:3, 0])
    assert '"late": missing in 3 of 60 rows' in notes and '"airport": unknown to the model in 3 of 60 rows' in notes


@pytest.mark.parametrize(("stores", "count"), [(400, 12_000), (100_000, 300_000) if SEEDS >= 50 else (5_000, 20_000)])
def test_the_spec_of_init_learns_from_many_categories(case, stores, count):
    rng = np.random.default_rng(0)
    store, rain = rng.integers(0, stores, count + 1_000), rng.random(count + 1_000).round(2)
    label = rng.normal(50, 10, stores)[store] + 3 * rain + rng.normal(size=len(store))
    rows = pd.DataFrame({"store": np.char.add("store ", store.astype(str)), "rain": rain, "label": label.round(2)})
    case.text("init", case.write("sales", rows[:count]), "--label", "label")
    limits = ["search.limit.trials=1", "train.epochs=60", "model.learning_rate=0.2"]
    trial = case.json("run", "sales.yaml", *(f"--set={limit}" for limit in limits))["best"]["trial"]
    trial = case.json("trial", "refit", trial)["best"]["trial"]
    new = rows[count:]
    means = new["store"].map(rows[:count].groupby("store")["label"].mean()).fillna(label.mean())
    assert rmse(predict(case, trial, new)[0], new) < 1.2 * rmse(means.to_numpy()[:, None], new)


def test_a_resumed_trial_has_the_same_codes_and_trees(case):
    rows, _ = boosting.table(2, [boosting.stores, boosting.long_tail_of_products, boosting.telling_gaps])
    settings = {"task": "classification", "model__row_share": 0.8, "model__column_share": 0.7}
    whole, resumed = (train(case, rows, train__epochs=epochs, **settings) for epochs in (12, 5))
    case.text("trial", "resume", resumed, "--epochs", "12")
    case.text("sweep", "watch", "last")
    assert case.json("checkpoint", "diff", f"{whole}@12", f"{resumed}@12")["equal"]


@pytest.mark.parametrize("kind", ["trees", "linear"])
def test_the_time_of_a_split_gives_its_parts(case, kind):
    times = pd.date_range("2021-01-01", "2025-01-01", freq="7h")
    effect = 10 * (times.day_of_week >= 5) + 6 * times.hour.isin([8, 17]) + 4 * times.month.isin([2, 12])
    label = effect + np.random.default_rng(0).standard_normal(len(times))
    rows = pd.DataFrame({"time": times, "label": label})
    old, new = rows[:-1_000], rows[-1_000:]
    settings = {} if kind == "trees" else {"optimizer__lr": 0.03, "train__epochs": 5}
    trial = train(case, old, kind=kind, data__split={"by": "time", "column": "time"}, **settings)
    assert [column["column"] for column in case.json("explain", trial)["columns"]] == ["time"]
    milliseconds = {"time": new["time"].astype("datetime64[ms]").astype(int)}
    for model in (trial, case.json("trial", "refit", trial)["best"]["trial"]):
        predicted, notes, description = predict(case, model, new, milliseconds)
        assert rmse(predicted, new) < 1.2 and "far outside" not in notes
        assert description["preprocessing"][0]["number"] is None


def test_parts_of_dates_can_be_left_out_and_need_dates(case):
    days = pd.date_range("2024-01-01", periods=200)
    rows = pd.DataFrame({"day": days, "town": ["a", "b"] * 100, "label": days.day_of_week + 0.5})
    seconds = {"day": rows["day"].astype("datetime64[s]").astype(int)}
    for settings, kinds in [
        ({}, ["date", "category"]),
        ({"data__dates": []}, ["number", "category"]),
        ({"data__drop": ["day"]}, ["category"]),
        ({"data__dates": [], "train__trees_version": 1}, ["standardise", "one_hot"]),
    ]:
        description = predict(case, train(case, rows, train__epochs=3, **settings), rows, seconds)[2]
        assert [encoding["kind"] for encoding in description["preprocessing"]] == kinds
    for name, problem in [("town", "are not dates"), ("label", "is the label"), ("dai", 'did you mean "day"')]:
        done = case.attempt(*case.run_command(data__dates=[name]))
        assert done.returncode == 2 and problem in done.stderr, done.stderr


@pytest.mark.parametrize("placeholder", ["1970-01-01 00:00:00", "1900-01-01 00:00:00", "9999-12-31 23:59:59", 0])
def test_a_placeholder_does_not_hide_dates(case, placeholder):
    times = pd.date_range("2023-01-01 00:10:13", periods=500, freq="7h")
    new = pd.DataFrame({"time": times, "label": 5.5 * (times.day_of_week >= 5) + times.hour / 100})
    milliseconds = new["time"].astype("datetime64[ms]").astype(int)
    rows = new.assign(time=new["time"].astype(str) if placeholder else milliseconds)
    rows.loc[5, "time"] = placeholder
    trial = train(case, rows, train__epochs=50)
    in_unit = {"time": milliseconds // 1_000 if placeholder else milliseconds}
    assert rmse(predict(case, trial, new, in_unit)[0], new) < 0.2


def advice(notes):
    """The settings that notes name, as flags."""
    settings = re.findall(r"(?:set|and) (data\.\w+): (\{.*?\}|\[.*?\]|\d)", notes)
    return [f"--set={key}={value}" for key, value in settings]


@pytest.mark.parametrize("seed", range(SEEDS if SEEDS > 5 else 3))
def test_the_advice_of_init_follows_trends_and_seasons_as_lightgbm_does(case, seed):
    table = sales(seed)
    flags = advice(case.attempt("init", case.write("sales", table.written(table.old)), "--label", "label").stderr)
    assert [flag.split("=")[1] for flag in flags] == ["data.split"] + ["data.features"] * table.has_trend
    # The search is replaced by the settings that LightGBM gets.
    spec = case.folder / "sales.yaml"
    spec.write_text(spec.read_text().split("\nsearch:")[0])
    done = case.attempt("run", spec.name, *flags, f"--set=train.epochs={boosting.ROUNDS}")
    assert done.returncode == 0 and not advice(done.stderr), done.stderr
    assert ("at the turn of a year" in done.stderr) == table.has_trend
    trial = case.json("trial", "refit", "best")["best"]["trial"]
    predicted, notes, description = predict(case, trial, table.written(table.new), {"time": table.numbers()})
    assert "month" in [one["part"] for one in description["preprocessing"][0]["parts"]]
    theirs = rmse(of_lightgbm(table, description["epoch"]), table.new)
    # Beyond the last time of a trend, either program may be 1.5 times as far off as the other.
    assert rmse(predicted, table.new) < (1.6 if table.has_trend else 1.2) * theirs
    assert 'column "time"' not in notes


@pytest.mark.parametrize(
    ("form", "days", "parts"),
    [("%Y%m%d", 200, ["weekday", "day"]), ("%Y-%m-%d", 365, ["weekday", "day", "month", "month_day"])],
)
def test_digits_are_dates_and_a_calendar_year_has_months_by_default(case, form, days, parts):
    days = pd.date_range("2023-01-01", periods=days)
    rows = pd.DataFrame({"day": days.strftime(form), "label": np.random.default_rng(0).random(len(days))})
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label", "split": {"by": "none"}}
    case.text(*case.run_command(train__evaluate="never"))
    case.text("checkpoint", "export", "last", "model.safetensors")
    (encoding,) = json.loads((case.folder / "model.json").read_text())["preprocessing"]
    assert [one["part"] for one in encoding["parts"]] == parts


def test_a_trend_that_the_split_hides_gets_a_note(case):
    rows = sales(4).old.assign(remark=None)
    split = {"by": "time", "column": "time"}
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label", "split": split}
    flags = advice(case.attempt(*case.run_command()).stderr)
    assert flags == ['--set=data.features=["*", time]', "--set=data.drop=[remark]"]
    done = case.attempt("validate", "spec.yaml", *flags)
    assert done.returncode == 0 and "changes over time" not in done.stderr, done.stderr
    case.write("rows", rows.assign(label=np.random.default_rng(0).permutation(rows["label"])))
    assert "changes over time" not in case.attempt("validate", "spec.yaml").stderr


@pytest.mark.parametrize("form", ["%Y%m%d", "%Y-%m-%d"])
def test_dates_with_and_without_separators_are_the_same(case, form):
    days = pd.date_range("2024-01-01", periods=200)
    rows = pd.DataFrame({"day": days, "label": days.day_of_week + 0.5})
    trial = train(case, rows.assign(day=days.strftime(form)), data__dates=["day"], data__drop=["day"])
    rows.to_parquet(case.folder / "typed.parquet")
    compact = case.write("compact", rows.assign(day=days.strftime("%Y%m%d")))
    for file in [compact, case.write("iso", rows), "typed.parquet"]:
        assert case.json("evaluate", trial, file)["metrics"]["rmse"] < 0.01, file


@pytest.mark.parametrize("form", ["%Y%m%d", "%Y-%m-%d"])
def test_a_number_that_is_no_date_is_missing(case, form):
    days = pd.date_range("2024-01-01", periods=200)
    rows = pd.DataFrame({"day": days.strftime(form), "x": 1.0, "label": np.arange(200.0)})
    trial = train(case, rows, data__dates=["day"], train__epochs=5)
    notes = case.attempt(
        "predict", trial, case.write("new", rows[:4].assign(day=["20240230", "0", "", "20240101"])), "p.csv"
    )
    assert "such as 20240230 are no dates, and count as missing" in notes.stderr
    impossible, zero, missing, first = pd.read_csv(case.folder / "p.csv")["prediction"]
    assert impossible == zero == missing != first


def test_each_row_of_a_split_by_time_needs_a_date(case):
    days = [0, *pd.date_range("2024-01-01", periods=200).strftime("%Y%m%d").astype(int)]
    rows = case.write("rows", pd.DataFrame({"day": days, "x": 1.0, "label": np.arange(201.0)}))
    case.spec["data"] = {"dataset": rows, "label": "label", "split": {"by": "time", "column": "day"}}
    done = case.attempt(*case.run_command())
    assert done.returncode == 2 and "but 0 is none" in done.stderr, done.stderr


def test_the_order_of_day_and_month_is_that_of_the_own_file(case):
    days = pd.date_range("2021-01-01", periods=400)
    rows = pd.DataFrame({"day": days, "label": days.month + 0.5})
    for form, month in [("%d/%m/%Y", 3), ("%m/%d/%Y", 1)]:
        trial = train(case, rows.assign(day=days.strftime(form)), model__learning_rate=0.5)
        case.text("predict", trial, case.write("new", pd.DataFrame({"day": ["01/03/2021"]})), f"{month}.csv")
        assert pd.read_csv(case.folder / f"{month}.csv")["prediction"][0] == pytest.approx(month + 0.5, abs=0.3)
    assert case.attempt("run", "spec.yaml", "--resume", "--set=model.learning_rate=0.5").returncode == 0
    trial = train(case, rows, train__epochs=1)
    notes = case.attempt("predict", trial, case.write("new", pd.DataFrame({"day": ["01/03/2021"]})), "iso.csv").stderr
    assert "day/month/year, as in the first import" in notes, notes


def test_a_refit_learns_a_level_that_begins_in_the_validation_rows(case):
    days = pd.date_range("2024-01-01", periods=320).repeat(4)
    level = np.interp(np.arange(len(days)), [0, 950, 1000, 1280], [100, 160, 110, 110])
    rows = pd.DataFrame({"day": days, "label": level + np.random.default_rng(0).normal(0, 2, len(days))})
    split = {"by": "time", "column": "day"}
    trial = train(case, rows[:1200], data__split=split, data__features=["day"], train__epochs=60)
    done = case.attempt("trial", "refit", trial)
    assert "trains longer" in done.stderr, done.stderr
    assert case.json("evaluate", "best", case.write("new", rows[1200:]))["metrics"]["rmse"] < 3


def test_init_keeps_the_time_if_only_the_newest_rows_differ(case):
    days, rng = pd.date_range("2022-01-01", periods=900).repeat(2), np.random.default_rng(0)
    is_yes = rng.random(len(days)) < np.where(np.arange(len(days)) < 1650, 0.3, 0.7)
    rows = pd.DataFrame({"day": days, "x": rng.random(len(days)), "label": np.where(is_yes, "yes", "no")})
    flags = advice(case.attempt("init", case.write("rows", rows), "--label", "label").stderr)
    assert flags[1:] == ['--set=data.features=["*", day]']


def test_init_advises_the_date_of_the_rows_among_several(case):
    days = pd.Series(pd.date_range("2024-01-01", periods=200))
    apart = pd.to_timedelta(np.random.default_rng(0).integers(0, 500, len(days)), unit="D")
    rows = pd.DataFrame({"joined": days - apart, "ordered": days, "ends": days + apart, "label": days.dt.day + 0.5})
    notes = case.attempt("init", case.write("rows", rows), "--label", "label").stderr
    assert "column: ordered }" in notes and '"joined"' in notes and '"ends"' in notes, notes


def test_codes_that_look_like_dates_get_a_note(case):
    codes = [20100100 + 100 * group + number for group in range(3) for number in range(20)] * 5
    train(case, pd.DataFrame({"code": codes, "label": np.array(codes) % 7}), train__epochs=1)
    (case.folder / "codes.yaml").write_text(json.dumps(case.spec))
    validate = ["validate", "codes.yaml"]
    note = re.search(r"such as 20100100 count as missing.* set (\S+): (.*)", case.attempt(*validate).stderr)
    advised = case.attempt(*validate, f"--set={note[1]}={note[2]}")
    assert advised.returncode == 0 and "count as missing" not in advised.stderr


@pytest.mark.parametrize("offset", ["", "+02:00"])
def test_new_rows_that_are_written_otherwise_get_a_note_everywhere(case, offset):
    times = pd.date_range("2024-01-01", periods=200, freq="7h")
    rows = pd.DataFrame({"time": times.astype(str) + offset, "label": times.hour + 0.5})
    trial = train(case, rows, train__epochs=3, data__offsets=["time"] if offset else [])
    other = ("2024-03-01 08:00", "have no offset") if offset else ("2024-03-01 08:00-05:00", "converted to UTC")
    with outside.served(case, trial) as address:
        for time, note in [(f"2024-03-01 08:00{offset}", ""), other, (f"01/03/2024 08:00{offset}", "month/day/year")]:
            file = case.write("new", pd.DataFrame({"time": [time], "label": 1.0}))
            served = outside.post(address, "/v1/predict", {"rows": [{"time": time}]}).get("notes", [])
            assert len(served) == bool(note) and note in "".join(served)
            assert case.json("evaluate", trial, file).get("notes", []) == served
            assert "".join(served) in case.attempt("predict", trial, file, "predicted.csv").stderr


@pytest.mark.parametrize("row", [0, 150])
def test_the_error_names_an_impossible_date(case, row):
    days = pd.date_range("2023-01-01", periods=200)
    rows = pd.DataFrame({"day": days.strftime("%d/%m/%Y"), "x": days.day % 3, "label": days.day_of_week + 0.5})
    trial = train(case, rows, train__epochs=3)
    rows.loc[row, "day"] = "30/02/2023"
    file = case.write("wrong", rows)
    for command in [
        ["init", file],
        ["predict", trial, file, "predicted.csv"],
        case.run_command(data__dataset=file, data__split={"by": "time", "column": "day"}),
        case.run_command(data__dataset=file, data__dates=["day"]),
        case.run_command(data__dataset=file),
    ]:
        done = case.attempt(*command)
        assert done.returncode and f"line {row + 2}" in done.stderr and '"30/02/2023" is not a date' in done.stderr
