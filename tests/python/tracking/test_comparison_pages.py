"""The report of `compare` and an experiment's page show the table of the terminal."""

import sys
from typing import Any

import pytest

from tracked import Project

expect = pytest.importorskip("playwright.sync_api").expect
expect.set_options(timeout=20_000)

SCRIPT = """
import sys
for epoch in range(1, 4):
    print(f"epoch={epoch} val_loss={len(sys.argv[2]) / epoch + int(sys.argv[1]) % 3 / len(sys.argv[2])}")
"""
MARKUP = "<img src=x onerror=alert(1)>|*"


def cells(table: Any) -> list[list[str]]:
    return [row.locator("td").all_inner_texts() for row in table.locator("tr:has(td)").all()]


def test_the_page_and_the_report_have_the_table_and_the_notes(project: Project, page: Any) -> None:
    project.write("train.py", SCRIPT)
    words = {"plain": "ab", "marked": MARKUP}
    variants = {name: {"command": [sys.executable, "train.py", "{seed}", word]} for name, word in words.items()}
    objective = {"objective": {"metric": "val_loss", "goal": "minimize"}}
    keys = {"search": objective, "metrics": {"val_loss": r"val_loss=(\S+)"}, "train": {"seeds": 3}}
    project.run("run", project.spec(name="words", variants=variants, **keys))
    comparison = project.json("compare", "words")
    rows = comparison["tables"][0]["rows"]
    assert MARKUP in rows[1][-1]

    page.goto("/experiments")
    page.get_by_role("link", name="words", exact=True).click()
    table = page.get_by_role("table", name="Comparison")
    table.wait_for()
    assert cells(table) == rows
    expect(page.locator("section").first).to_contain_text(comparison["notes"][1])

    project.run("compare", "words", "--file=report.html")
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    page.goto((project.path / "report.html").as_uri())
    assert cells(page.get_by_role("table")) == rows
    assert page.get_by_role("listitem").all_inner_texts() == comparison["notes"]
    expect(page.locator("svg polygon")).to_have_count(2)
    expect(page.locator("svg")).to_contain_text(rows[1][0])
    assert len(requests) == 1

    project.run("compare", "words", "--file=report.md")
    assert r"\<img src=x onerror=alert(1)\>\|\*" in (project.path / "report.md").read_text()
