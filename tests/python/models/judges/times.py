"""Tables with trends and seasons, whose times are written in several ways, and whose rows are in several orders."""

from dataclasses import dataclass

import lightgbm
import numpy as np
import pandas as pd

from judges.boosting import SETTINGS

NEW_DAYS = 28
FORMS = ["digits", "offsets", "month first", "day first", "iso"]
ORDERS = [["label"], ["time"], ["shop", "time"], ["price"]]


@dataclass
class Sales:
    # The times in both tables are in UTC.
    old: pd.DataFrame
    new: pd.DataFrame
    form: str
    has_trend: bool

    def written(self, rows: pd.DataFrame) -> pd.DataFrame:
        """The rows as they are in a file."""
        if self.form == "offsets":
            local = rows["time"].dt.tz_localize("UTC").dt.tz_convert("America/New_York")
            return rows.assign(time=local.astype(str))
        pattern = {"digits": "%Y%m%d", "month first": "%m/%d/%Y", "day first": "%d/%m/%Y", "iso": "%Y-%m-%d"}
        return rows.assign(time=rows["time"].dt.strftime(pattern[self.form]))

    def numbers(self) -> "pd.Series[int]":
        """The new times for an ONNX model."""
        if self.form == "digits":
            return self.written(self.new)["time"].astype(int)
        return self.new["time"].astype("datetime64[s]").astype(int)


def sales(seed: int) -> Sales:
    """One calendar year with strong seasons, or three years that also have a trend. The new rows follow them."""
    rng, form, years = np.random.default_rng(seed), FORMS[seed % len(FORMS)], [3, 1][seed % 2]
    end = pd.Timestamp(2005 + seed % 20, 1, 1)
    days = pd.date_range(end - pd.DateOffset(years=years), end + pd.Timedelta(days=NEW_DAYS - 1)).repeat(3)
    count = len(days)
    time = days + pd.to_timedelta(rng.integers(0, 24, count) * (form == "offsets"), unit="h")
    shop, price = rng.integers(0, 4, count), rng.random(count).round(2)
    trend = rng.choice([-60, 60]) * np.linspace(0, 1, count) * (years > 1)
    seasons = 20 * np.cos(2 * np.pi * time.day_of_year / 365) + 15 * (time.day_of_week > 4) + 10 * (time.hour > 11)
    label = 200 + trend + seasons + 5 * shop - 10 * price + rng.normal(0, 4, count)
    rows = pd.DataFrame({"time": time, "shop": np.array(list("abcd"))[shop], "price": price, "label": label})
    old = rows[time < end].sort_values(ORDERS[seed % len(ORDERS)])
    return Sales(old, rows[time >= end].reset_index(drop=True), form, years > 1)


def features(rows: pd.DataFrame, with_time: bool) -> pd.DataFrame:
    """What pandas makes of the times, beside the other columns."""
    time = rows["time"].dt
    parts = {"hour": time.hour, "weekday": time.day_of_week, "day": time.day, "month": time.month}
    parts["month_day"] = 100 * time.month + time.day
    if with_time:
        parts = {"time": rows["time"].astype("datetime64[s]").astype(int)} | parts
    return rows[["price"]].assign(shop=pd.Categorical(rows["shop"], list("abcd")), **parts)


def of_lightgbm(table: Sales, rounds: int) -> np.ndarray:
    """Its predictions for the new rows."""
    rows = lightgbm.Dataset(features(table.old, table.has_trend), table.old["label"])
    model = lightgbm.train(SETTINGS | {"objective": "regression"}, rows, rounds)
    return np.asarray(model.predict(features(table.new, table.has_trend), num_threads=1))[:, None]
