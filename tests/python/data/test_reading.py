"""Files as pandas writes them are read as pandas reads them: the same rows, kinds of columns and empty cells."""

import json
import re
import subprocess
import zipfile
from functools import partial

import numpy as np
import openpyxl
import pandas as pd
import pytest

from support.imported import imported
from support.paths import BONFIRE

CITIES = ["Ulm", "São Paulo", "a, b", 'the "old" town', "x;y", "München", "two\nlines", " edge "]


def table(seed):
    """Numbers, texts and dates, with empty cells among them."""
    rng = np.random.default_rng(seed)
    rows = int(rng.integers(3, 60))
    days = pd.Timestamp("2021-03-01") + pd.to_timedelta(rng.integers(0, 900, rows), unit="D")
    some = rng.random(rows) < 0.7
    some[0] = True
    return pd.DataFrame(
        {
            "count": rng.integers(-50, 5000, rows),
            "price": rng.standard_normal(rows) * 1e4,
            "size": np.where(some, rng.random(rows).round(3), np.nan),
            "city": rng.choice(CITIES, rows),
            "note": np.where(some, rng.choice(["low", "mid", "high"], rows), None),
            "day": days,
            "at": days + pd.to_timedelta(rng.integers(1, 86_400, rows), unit="s"),
        }
    )


def check(found, kinds, expected):
    assert list(found.columns) == list(expected.columns)
    for name, column in expected.items():
        if pd.api.types.is_datetime64_any_dtype(column):
            column = (column - pd.Timestamp(0)) / pd.Timedelta(seconds=1)
        if pd.api.types.is_numeric_dtype(column) and not pd.api.types.is_bool_dtype(column):
            assert kinds[name] == "numeric", name
            np.testing.assert_allclose(found[name], column.astype(float), rtol=1e-15, atol=0, err_msg=name)
        else:
            assert kinds[name] == "categorical", name
            assert found[name].isna().tolist() == column.isna().tolist(), name
            assert found[name].dropna().tolist() == column.dropna().tolist(), name


# How a table is written, and what pandas must be told to read it back.
CSV = {
    "index": ({}, {"index_col": 0}),
    "plain": ({"index": False}, {}),
    "semicolons": ({"index": False, "sep": ";", "decimal": ","}, {"sep": ";", "decimal": ","}),
    "tabs": ({"sep": "\t"}, {"sep": "\t", "index_col": 0}),
    "pipes": ({"index": False, "sep": "|"}, {"sep": "|"}),
    "marked": ({"index": False, "encoding": "utf-8-sig"}, {}),
    "utf16": ({"index": False, "encoding": "utf-16"}, {"encoding": "utf-16"}),
    "windows": ({"index": False, "encoding": "cp1252", "lineterminator": "\r\n"}, {"encoding": "cp1252"}),
    "quoted": ({"index": False, "quoting": 1}, {}),
    "NA": ({"index": False, "na_rep": "NA"}, {}),
    "null": ({"index": False, "na_rep": "NULL"}, {}),
    "excel": ({"index": False, "na_rep": "#N/A"}, {}),
    "rounded": ({"index": False, "float_format": "%.2e"}, {}),
}


@pytest.mark.parametrize("form", CSV)
@pytest.mark.parametrize("seed", range(4))
def test_csv(tmp_path, form, seed):
    write, read = CSV[form]
    path = tmp_path / "t.csv"
    table(seed).to_csv(path, **write)
    expected = pd.read_csv(path, parse_dates=["day", "at"], **read)
    rows, kinds, _ = imported(path, tmp_path / "data", *(["--encoding", "cp1252"] if form == "windows" else []))
    check(rows, kinds, expected)


def bonfire(folder, *words):
    return subprocess.run([BONFIRE, *words], cwd=folder, capture_output=True, text=True, timeout=120)


def test_each_command_that_reads_rows_needs_the_code_page_and_takes_it(tmp_path):
    rows = pd.DataFrame({"x": range(60), "city": ["Москва", "Тверь"] * 30, "y": ["да", "нет"] * 30})
    rows.to_csv(tmp_path / "plain.csv", index=False)
    rows.to_csv(tmp_path / "old.csv", index=False, encoding="cp1251")
    spec = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: mlp }\ntrain: { epochs: 1 }\n"
    (tmp_path / "a.yaml").write_text(spec + "data: { dataset: ./old.csv, label: y, encoding: windows-1251 }")
    assert bonfire(tmp_path, "run", "a.yaml").returncode == 0

    for command in ["predict", "evaluate", "explain"]:
        refused = bonfire(tmp_path, command, "best", "old.csv")
        assert refused.returncode != 0 and re.search(r"old\.csv.*line 2.*--encoding", refused.stderr, re.S)
        given = bonfire(tmp_path, command, "best", "old.csv", "--encoding", "windows-1251")
        clean = bonfire(tmp_path, command, "best", "plain.csv")
        assert (given.returncode, given.stdout.replace("old.csv", "plain.csv")) == (0, clean.stdout)


def test_a_source_has_an_encoding_that_an_update_may_change(tmp_path):
    def cities():
        return json.loads(bonfire(tmp_path, "dataset", "show", "v", "-o", "json").stdout)["columns"][1]["top"]

    (tmp_path / "v.csv").write_text("x,city\n1,Москва\n", encoding="cp1251")
    (tmp_path / "v.yaml").write_text("kind: dataset\nname: v\nsource: { url: v.csv }\nencoding: cp1251")
    assert bonfire(tmp_path, "apply", "v.yaml").returncode == 0
    assert cities() == [["Москва", 1]]
    (tmp_path / "v.csv").write_text("x,city\n1,Тверь\n", encoding="koi8-r")
    assert bonfire(tmp_path, "dataset", "update", "v", "--encoding", "koi8-r").returncode == 0
    assert cities() == [["Тверь", 1]]


def test_an_export_keeps_empty_dates_and_adds_no_digits(tmp_path):
    times = ["2024-02-29 13:14:15.123456", "1969-12-31 23:59:59.999999"]
    pd.DataFrame({"at": times, "never": pd.to_datetime([None, None])}).to_parquet(tmp_path / "t.parquet")
    imported(tmp_path / "t.parquet", tmp_path / "bonfire-data")
    assert bonfire(tmp_path, "dataset", "export", "t", "out.parquet").returncode == 0
    assert pd.read_parquet(tmp_path / "out.parquet")["never"].isna().all()

    (tmp_path / "u.csv").write_text("\n".join(["at", *times]))
    assert bonfire(tmp_path, "dataset", "add", "u.csv").returncode == 0
    assert bonfire(tmp_path, "dataset", "export", "u", "out.csv").returncode == 0
    assert (tmp_path / "out.csv").read_text().splitlines() == ["at", *times]


@pytest.mark.parametrize("extension", ["csv", "jsonl", "parquet"])
def test_an_export_has_dates_and_imports_to_the_same_rows(tmp_path, extension):
    source = table(1)
    source.to_csv(tmp_path / "t.csv", index=False)
    rows, _, _ = imported(tmp_path / "t.csv", tmp_path / "bonfire-data")
    file = tmp_path / f"out.{extension}"
    assert bonfire(tmp_path, "dataset", "export", "t", file).returncode == 0

    read = {"csv": pd.read_csv, "jsonl": partial(pd.read_json, lines=True), "parquet": pd.read_parquet}[extension]
    for name in ["day", "at"]:
        assert pd.to_datetime(read(file)[name], utc=True).dt.tz_localize(None).tolist() == source[name].tolist()
    pd.testing.assert_frame_equal(imported(file, tmp_path / "again")[0], rows)


@pytest.mark.parametrize(
    "form", ["%d.%m.%Y", "%m/%d/%Y", "%d-%b-%Y", "%B %d, %Y", "%Y/%m/%d %H:%M", "%Y-%m-%dT%H:%M:%SZ"]
)
def test_dates(tmp_path, form):
    path = tmp_path / "t.csv"
    days = pd.DataFrame({"day": pd.date_range("2023-01-28", periods=40, freq="D")})
    days.to_csv(path, index=False, date_format=form)
    expected = pd.to_datetime(pd.read_csv(path)["day"], format=form, utc=True).dt.tz_localize(None)
    rows, kinds, notices = imported(path, tmp_path / "data")
    check(rows, kinds, expected.to_frame())
    assert "in seconds since 1970" in notices


@pytest.mark.parametrize("extension", ["csv.gz", "csv.zst", "json", "jsonl", "jsonl.gz", "xlsx", "parquet"])
@pytest.mark.parametrize("seed", range(2))
def test_formats(tmp_path, extension, seed):
    path = tmp_path / f"t.{extension}"
    written = table(seed).astype({"day": str, "at": str}) if "json" in extension else table(seed)
    if extension.startswith("csv"):
        written.to_csv(path)
    elif extension.startswith("json"):
        written.to_json(path, orient="records", lines="jsonl" in extension, double_precision=15)
    elif extension == "xlsx":
        written.to_excel(path)
    else:
        written.to_parquet(path)
    rows, kinds, _ = imported(path, tmp_path / "data")
    check(rows, kinds, table(seed))


@pytest.mark.parametrize("codec", ["snappy", "gzip", "brotli", "lz4", "zstd", None])
def test_parquet(tmp_path, codec):
    path = tmp_path / "t.parquet"
    table(7).set_index("city").to_parquet(path, compression=codec)
    rows, kinds, notices = imported(path, tmp_path / "data")
    check(rows, kinds, pd.read_parquet(path).reset_index(drop=True))
    assert "the row index of a pandas table (city) is left out" in notices


def test_partitions(tmp_path):
    folder = tmp_path / "t"
    written = table(8).drop(columns=["day", "at"]).fillna({"note": "low"})
    written.to_parquet(folder, partition_cols=["note"])
    rows, kinds, _ = imported(folder, tmp_path / "data")
    check(rows, kinds, pd.read_parquet(folder).astype({"note": str}))


def test_formulas_without_saved_values(tmp_path):
    book = openpyxl.Workbook()
    for row in [["Orders"], ["price", "count", "total"], [2, 3, "=A3*B3"], [4, 5, "=A4*B4"]]:
        book.active.append(row)
    book.save(tmp_path / "t.xlsx")
    rows, _, notices = imported(tmp_path / "t.xlsx", tmp_path / "data")
    assert rows["total"].isna().tolist() == [True, True]
    expected = 'column "total": 2 formulas have no saved value and are read as missing values, the first in cell C3'
    assert expected in " ".join(notices.split())


@pytest.mark.parametrize(("value", "has_note"), [(0, True), (6, False)])
def test_formulas_with_saved_values(tmp_path, value, has_note):
    book = openpyxl.Workbook()
    for row in [["price", "count", "total"], [2, 3, "=A2*B2"]]:
        book.active.append(row)
    book.save(tmp_path / "unsaved.xlsx")
    with zipfile.ZipFile(tmp_path / "unsaved.xlsx") as old, zipfile.ZipFile(tmp_path / "t.xlsx", "w") as new:
        for name in old.namelist():
            new.writestr(name, re.sub(rb"<v ?/>|<v></v>", b"<v>%d</v>" % value, old.read(name)))
    rows, _, notices = imported(tmp_path / "t.xlsx", tmp_path / "data")
    assert rows["total"].tolist() == [value]
    assert ("formulas" in notices) == has_note, notices
