"""Files as pandas writes them are read as pandas reads them: the same rows, kinds of columns and empty cells."""

import re
import zipfile

import numpy as np
import openpyxl
import pandas as pd
import pytest

from support.imported import imported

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
    rows, kinds, _ = imported(path, tmp_path / "data")
    check(rows, kinds, expected)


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
