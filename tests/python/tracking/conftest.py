import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support import needs
from support.fleet import Fleet, fleet
from tracked import Project

SHOTS = Path(os.environ.get("CARGO_TARGET_DIR", "target")) / "screenshots"


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with pytest.importorskip("playwright.sync_api").sync_playwright() as playwright:
        program = needs.program("chromium", "chromium-browser", "google-chrome")
        chromium = playwright.chromium.launch(executable_path=program, args=["--no-sandbox"])
        yield chromium
        chromium.close()


@pytest.fixture
def page(server: Fleet, browser: Any, request: pytest.FixtureRequest) -> Iterator[Any]:
    context = browser.new_context(base_url=server.url, viewport={"width": 1200, "height": 900})
    page = context.new_page()
    problems = []
    page.on("pageerror", lambda error: problems.append(str(error)))
    page.goto(f"/#token={server.token}")
    page.get_by_role("heading", name="Overview").wait_for()
    yield page
    SHOTS.mkdir(parents=True, exist_ok=True)
    page.screenshot(path=SHOTS / f"{request.node.name}.png", full_page=True)
    context.close()
    assert problems == []


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with pytest.MonkeyPatch.context() as patch:
        # The trials of functions use the Python of their worker.
        patch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
        with fleet(tmp_path_factory.mktemp("tracking") / "data", "--workers", "1") as running:
            yield running


@pytest.fixture
def project(server: Fleet, tmp_path: Path) -> Project:
    return Project(server.data, tmp_path)
