"""Spark computes and joins features of many orders, a model trains on them, and bonfire's own join agrees."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pandas as pd

from support.paths import BONFIRE, ROOT

ORDERS = int(os.environ.get("BONFIRE_SPARK_ROWS", "20000000"))
CUSTOMERS = ORDERS // 100
SAMPLE = 200
DAY = 86_400
START = 1_704_067_200
SPARK = """spark.master local[2]
spark.driver.bindAddress 127.0.0.1
spark.driver.host 127.0.0.1
spark.ui.enabled false
spark.driver.memory 3g
spark.sql.shuffle.partitions 16
spark.local.dir {folder}/spill
"""
VIEW = "kind: feature_view\nentity: customer\ntime: at\nttl: 90d\n"
SQL = """sql: |
  select customer, at, count(*) over month as orders_month, avg(amount) over month as mean_amount from orders
  window month as (partition by customer order by at range between 2592000 preceding and current row)
"""
SWEEP = "kind: sweep\nversion: 1\ntask: classification\nmodel: { kind: mlp, hidden: [8] }\ntrain: { epochs: 2 }\n"


def write_rows(folder):
    """Those who spend little leave. Times are whole hours, so that some are equal; sums of amounts are exact."""
    random = np.random.default_rng(1)
    (folder / "orders").mkdir()
    sample = []
    for part in range(20):
        customer = random.integers(CUSTOMERS, size=ORDERS // 20)
        at = START + 3_600 * random.integers(365 * 24, size=len(customer))
        amount = random.integers(100, size=len(customer)) / 4 + 20 * (customer % 2)
        orders = pd.DataFrame({"customer": customer, "at": at, "amount": amount})
        orders.to_parquet(folder / "orders" / f"{part}.parquet")
        sample.append(orders[customer < SAMPLE])
    orders = pd.concat(sample, ignore_index=True)
    orders.to_parquet(folder / "sample.parquet")
    # The sample also has labels at the time of an order, before the first one, and around the end of the ttl.
    times = orders.groupby("customer")["at"]
    edges = [times.min() - 1, times.min(), times.max() + 90 * DAY, times.max() + 90 * DAY + 1]
    at = START + random.integers(365 * DAY, size=CUSTOMERS)
    labels = pd.DataFrame({"customer": np.arange(CUSTOMERS), "at": at})
    labels = pd.concat([labels, *(edge.reset_index() for edge in edges)], ignore_index=True)
    labels["churned"] = np.where(labels["customer"] % 2, "no", "yes")
    (folder / "labels").mkdir()
    labels.to_parquet(folder / "labels" / "0.parquet")
    labels[labels["customer"] < SAMPLE].to_csv(folder / "few.csv", index=False)
    return len(labels)


def test_spark(tmp_path, monkeypatch):
    shutil.copytree(ROOT / "examples/spark", tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    Path("spark-defaults.conf").write_text(SPARK.format(folder=tmp_path))
    monkeypatch.setenv("SPARK_CONF_DIR", str(tmp_path))
    monkeypatch.setenv("SPARK_LOCAL_IP", "127.0.0.1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    def bonfire(*arguments):
        began = time.monotonic()
        command = [BONFIRE, *arguments, "--data", "data", "-o", "json"]
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
        print(f"{' '.join(arguments)}: {time.monotonic() - began:.0f} s")
        return json.loads(done.stdout)

    def run_file(verb, text):
        Path("next.yaml").write_text(text)
        return bonfire(verb, "next.yaml")

    def sample_of(dataset):
        bonfire("dataset", "export", dataset, "rows.parquet")
        rows = pd.read_parquet("rows.parquet")
        return rows[rows["customer"] < SAMPLE].sort_values(["customer", "at"], ignore_index=True)

    labels = write_rows(tmp_path)
    assert bonfire("apply", "training.yaml")["rows"] == labels
    data = "data: { dataset: training, label: churned, features: [orders_month, mean_amount] }\n"
    best = run_file("run", f"{SWEEP}name: churn\n{data}")["best"]
    print(f"accuracy: {best['value']}")
    assert best["value"] > 0.85  # half of the customers leave

    by_spark = sample_of("training")
    assert len(by_spark) == 5 * SAMPLE
    assert 2 * SAMPLE <= by_spark["mean_amount"].isna().sum() < 3 * SAMPLE
    bonfire("dataset", "add", "sample.parquet", "--name", "orders")
    source = "{ command: [spark-submit, features.py, --orders, sample.parquet, --out, out], url: out }"
    run_file("apply", f"kind: dataset\nname: computed\nsource: {source}\n")
    for view, rows in {"with_sql": SQL, "without_sql": "dataset: computed\n"}.items():
        run_file("apply", f"{VIEW}name: {view}\n{rows}")
        data = f"data: {{ dataset: ./few.csv, label: churned, entity: customer, time: at, join: [{view}] }}\n"
        run_file("run", f"{SWEEP}name: {view}\n{data}")
        pd.testing.assert_frame_equal(sample_of("few.joined"), by_spark, check_exact=True)
