"""The pages say what has made a result, open with its curves, and offer only what the token may do."""

import datetime
import re
import sys
from typing import Any

import pytest

from support.fleet import Fleet
from support.waiting import wait_until
from tracked import Project, call, grid, log_run, new_experiment, post, run_names

expect = pytest.importorskip("playwright.sync_api").expect
expect.set_options(timeout=20_000)

BY_STEP = """
import sys, bonfire, yaml
seed, lr = (float(word.split("=")[1]) for word in sys.argv[1:])
for step in range(1, 21):
    bonfire.log(step=step, loss=seed + lr / step)
open("m", "w").write("1")
bonfire.save("m", step=20)
"""


def card(page: Any, title: str) -> Any:
    return page.locator("section", has=page.get_by_role("heading", name=title, exact=True))


def compare(page: Any, *trials: str) -> Any:
    page.goto("/compare?" + "&".join(f"trial={trial}" for trial in trials))
    return page.get_by_role("table", name="Runs side by side")


def test_a_trial_is_described_annotated_and_repeated(project: Project, page: Any) -> None:
    project.write("train.py", BY_STEP)
    page.goto(f"/trials/{project.job('--seed=1', '--lr=4')}")
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_role("button", name="Repeat").click()
    page.get_by_role("table", name="Trials").get_by_role("link").click()
    page.get_by_role("img", name="loss by step").wait_for()
    page.get_by_role("button", name="last 1.2").wait_for()
    expect(page.locator(".tiles").first).to_have_text("Steps20")
    page.get_by_text("1 Python package").click()
    page.get_by_text("Stored files", exact=True).click()
    expect(card(page, "What made it")).to_contain_text(re.compile(r"--seed=1 --lr=4.*PyYAML.*train.py\d+ bytes"))
    with page.expect_download() as saved:
        page.get_by_text("Download all").click()
    assert saved.value.path().read_bytes().startswith(b"\x28\xb5\x2f\xfd")
    for tag in ["wrong", "team=red"]:
        page.get_by_label("New tag").fill(tag)
        page.keyboard.press("Enter")
        expect(page.get_by_label("New tag")).to_have_value("")
    page.get_by_label("Remove the tag wrong").click()
    page.get_by_text("Add a note").click()
    page.get_by_label("Note", exact=True).fill("<b>for the paper</b>")
    page.get_by_role("button", name="Save note").click()
    expect(card(page, "Tags and note")).to_contain_text(
        re.compile(r"<b>for the paper</b>repeat_of\S+/0.teamred.Add tag")
    )


def test_compare_shows_the_code_and_keeps_best_and_last_apart(project: Project, page: Any) -> None:
    script = (
        "import bonfire\nfor epoch, loss in enumerate([0.9, 0.25, 0.75], 1):\n    bonfire.log(epoch=epoch, loss=loss)\n"
    )
    project.write("train.py", script)
    trial = project.sweep("--{*}", search=grid(lr=[0.1]), files=["train.py"])[0]["trial"]
    project.write("train.py", script.replace("import bonfire", "import bonfire, yaml  # <b>new</b>"))
    sides = compare(page, trial, project.job("--lr=0.2"))
    for name, cells in [("best loss", ["0.25"] * 2), ("last loss", ["0.75"] * 2)]:
        expect(sides.get_by_role("row", name=name).get_by_role("cell")).to_have_text(cells)
    expect(sides.get_by_role("row", name="command").get_by_role("cell")).to_contain_text(["--lr=0.1", "--lr=0.2"])
    expect(sides).to_contain_text("PyYAML")
    expect(page.get_by_label("Changes of train.py")).to_contain_text("+import bonfire, yaml  # <b>new</b>")


def test_jobs_with_other_seeds_are_one_line(project: Project, page: Any) -> None:
    project.write("train.py", BY_STEP)
    compare(page, *(project.job(f"--seed={seed}", f"--lr={lr}") for seed, lr in [(1, 4), (2, 4), (3, 5)]))
    page.get_by_label("Mean over seeds").check()
    expect(page.locator(".legend button")).to_have_count(2)
    chart = page.get_by_role("group", name="loss by step")
    chart.press("Home")
    expect(chart.get_by_role("status")).to_have_text(re.compile(r"\(mean of 2 runs\)5.5tune-\w+/08$"))


def test_a_sweep_has_steps_and_bands(project: Project, page: Any) -> None:
    project.write("train.py", BY_STEP)
    project.sweep("--seed={seed}", "--lr={lr}", search=grid(seed=[1, 2], lr=[2, 12]))
    page.goto("/sweeps/last")
    for name in ["Steps", "best loss"]:
        page.get_by_role("columnheader", name=name).wait_for()
    page.get_by_label("Mean over seeds").check()
    expect(page.get_by_role("button", name="mean of 2 runs")).to_have_count(2)


def test_a_card_says_what_made_the_model(project: Project, page: Any) -> None:
    project.write("train.py", BY_STEP)
    project.sweep("--seed=1", "--lr={lr}", search=grid(lr=[2]), serve={"command": [sys.executable, "serve.py"]})
    project.run("model", "register", "best", "shop")
    page.goto("/models/shop?open=packages")
    expect(card(page, "Card of version 1")).to_contain_text(re.compile(r"Steps20.*--lr=2.*PyYAML"))


def test_a_list_has_commands_and_names_the_kind_of_each_value(project: Project, page: Any) -> None:
    project.write("train.py", BY_STEP)
    experiment, keys = new_experiment(project, "mixed"), {"tracking": {"experiment": "mixed"}}
    project.sweep("--seed=1", "--lr={lr}", search=grid(lr=[2]), **keys)
    project.sweep("--seed=1", "--lr=6", **keys)
    page.goto("/sweeps")
    expect(page.get_by_role("table", name="Sweeps")).to_contain_text("--lr=6")
    page.goto(f"/experiments/{experiment}")
    expect(page.get_by_role("table", name="Runs")).to_contain_text(re.compile(r"last 1.3.*--lr=6.*best 1.1"))


def test_the_filter_takes_words_and_dates(server: Fleet, page: Any) -> None:
    experiment = new_experiment(server, "words")
    log_run(
        server,
        experiment,
        "a",
        {"loss": [0.1]},
        {"net": "ResNet", "lr": 0.55},
        {"mlflow.note.content": "Ann's up and down"},
    )
    log_run(server, experiment, "b", {"loss": [0.9]}, {"net": "resnet", "lr": 0.5})
    noon = int(datetime.datetime(2020, 2, 29, 12).timestamp() * 1000)
    post(server, "runs/create", experiment_id=experiment, run_name="c", start_time=noon)
    page.goto(f"/experiments/{experiment}?sort=run_name&filter=2020-02-30")
    expect(page.get_by_role("alert")).to_contain_text("is no date")
    for typed, names in [
        ("resnet", "ab"),
        ("2020-02-29", "c"),
        ("resnet lr=0.5", "b"),
        ('ann\'s "up and down"', "a"),
        ("start_time <= '2020-02-29'", "c"),
        ("after 2020-02", "ab"),
        ("params.net='resnet'", "b"),
        ("resnet since yesterday and metrics.loss < 0.5", "a"),
    ]:
        page.get_by_label("Filter runs").fill(typed)
        page.keyboard.press("Enter")
        expect(run_names(page)).to_have_text(list(names))


def test_each_image_appears_once_with_its_step(server: Fleet, page: Any) -> None:
    run = log_run(server, "0", "images")
    image = page.screenshot()
    for step in [10, 2]:
        for end in [".png", "+compressed.webp"]:
            name = f"images/val~samples+step+{step}+timestamp+1+a{end}"
            call(server, f"/api/2.0/mlflow-artifacts/artifacts/0/{run}/artifacts/{name}", image, "PUT")
    page.goto(f"/runs/{run}")
    expect(page.locator(".gallery a")).to_have_text(["val/samplesstep 2", "val/samplesstep 10"])


@pytest.mark.parametrize(("role", "offered"), [("read", 0), ("submitter", 1), ("user", 5)])
def test_a_page_offers_what_the_token_may_do(project: Project, page: Any, role: str, offered: int) -> None:
    project.write("train.py", BY_STEP)
    trial = project.job("--seed=1", "--lr=4")
    sweep = project.run("sweep", "submit", "--", "sleep", "600").strip()
    wait_until(lambda: "sleep 600" in project.run("queue"), 60)
    actions = page.get_by_role("button", name=re.compile("^(Repeat|Add tag|Delete|Pause|Cancel)$"))
    page.goto(f"/sweeps/{sweep}#token={project.user(f'a-{role}', role).token}")
    page.get_by_role("heading", name=sweep).wait_for()
    found = actions.count()
    page.goto(f"/trials/{trial}")
    experiment = card(page, "About").get_by_role("link").get_attribute("href")
    found += actions.count()
    page.goto(f"{experiment}?trial={trial}")
    page.get_by_text("1 ticked run").wait_for()
    assert found + actions.count() == offered
    project.run("sweep", "cancel", sweep)
