"""The page about data, run as it is written."""

import csv
import json
import random
import re
from datetime import datetime, timedelta

import pytest

from postgres import PASSWORD, database
from support.fleet import fleet
from support.paths import ROOT

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs" / "reference" / "features.md"
FILE = re.compile(r"in `([a-z]+\.yaml)`.*?```yaml\n(.*?)```", re.S)


def test_from_a_table_and_a_file_to_a_model(tmp_path, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    files = dict(FILE.findall(PAGE.read_text()))
    assert list(files) == ["orders.yaml", "activity.yaml", "churn.yaml"]
    draw, start = random.Random(3), datetime(2025, 1, 1)
    with (tmp_path / "churn.csv").open("w", newline="") as file:
        rows = csv.writer(file)
        rows.writerow(["customer", "at", "plan", "churned"])
        for customer in range(400):
            day = start + timedelta(days=60 + customer % 30)
            # Who orders little leaves.
            rows.writerow([customer, f"{day:%Y-%m-%d}", draw.choice(["basic", "premium"]), ["no", "yes"][customer % 2]])
    with database() as shop, fleet(tmp_path / "data", "--workers", "1") as server:
        shop.ask(
            "create table orders as select row_number() over () as id, customer, at, 10 + customer % 2 as amount "
            "from generate_series(0, 399) customer, generate_series(1, 6 - 4 * (customer % 2)) n, "
            "lateral (select timestamp '2025-01-01' + interval '1 day' * (40 + n)) t(at)"
        )
        for name, text in files.items():
            (tmp_path / name).write_text(text.replace("postgres://reader@db/shop", shop.url))
        commands = re.search(r"```sh\n(export.*?)```", PAGE.read_text(), re.S)[1].splitlines()
        for command in commands[1:]:
            verb, file = command.removeprefix("bonfire ").split()
            server.run(verb, str(tmp_path / file))
        best = json.loads(server.run("sweep", "show", "last", "-o", "json"))["best"]
        assert best["value"] > 0.95
        with pytest.raises(AssertionError, match="does not hold"):
            shop.ask("insert into orders select * from orders where id = 1")
            server.run("dataset", "update", "orders")
