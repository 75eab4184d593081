"""The pages in a real browser: each loads, shows the right numbers, is live, and works with the keyboard."""

import itertools
import json
import math
import re

import pytest

from support.fleet import fleet
from support.paths import ROOT
from support.waiting import wait_until
from tracked import call, log_run, new_experiment, post, run_names

sync_api = pytest.importorskip("playwright.sync_api")
expect = sync_api.expect
expect.set_options(timeout=20_000)


# A program that reports a point, and goes on when the test lets it.
SLOW = """
import os, sys, time
import bonfire
for epoch in range(1, 4):
    while epoch > 1 and not os.path.exists(sys.argv[1]):
        time.sleep(0.05)
    bonfire.log(epoch=epoch, loss=1 / epoch)
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pages")
    with fleet(folder / "data", "--workers", "1") as running:
        running.folder = folder
        running.run("run", "configs/digits.yaml", "--quiet", "--set", "search.limit.trials=6", "--set", "name=digits")
        yield running


def best_of(server):
    return json.loads(server.run("sweep", "show", "last", "-o", "json"))


def test_the_best_trial_is_two_clicks_away(server, page):
    sweep = best_of(server)
    page.get_by_role("link", name=sweep["sweep"], exact=True).first.click()
    page.get_by_role("heading", name=sweep["sweep"]).wait_for()
    page.get_by_role("link", name=sweep["best"]["trial"]).first.click()
    page.get_by_role("heading", name=sweep["best"]["trial"]).wait_for()
    # Charts and the log appear after the heading.
    page.get_by_role("img", name="valid.accuracy").first.wait_for()
    page.get_by_label("Log", exact=True).filter(has_text="reached its target").wait_for()
    page.get_by_text("exchange 0 %, evaluation").wait_for()


def test_trials_can_be_sorted_with_the_keyboard(server, page):
    sweep = best_of(server)
    page.goto(f"/sweeps/{sweep['sweep']}")
    heading = page.get_by_role("columnheader", name="Trial")
    heading.get_by_role("button").focus()
    page.keyboard.press("Enter")
    assert heading.get_attribute("aria-sort") == "ascending"
    trials = page.get_by_role("table", name="Trials")
    numbers = trials.locator("tbody td:nth-child(2)").all_inner_texts()
    assert numbers == [str(number) for number in range(6)]
    values = trials.locator("tbody td:nth-child(5)").all_inner_texts()
    expected = [trial["value"] for trial in sweep["trials"]]
    assert [float(value) for value in values] == pytest.approx(expected, rel=1e-4)


def test_a_running_trial_is_followed(server, page):
    (server.folder / "slow.py").write_text(SLOW)
    go = server.folder / "go"
    spec = server.folder / "slow.yaml"
    spec.write_text(f"kind: sweep\nversion: 1\nname: slow\ncommand: [python3, slow.py, {go}]\nfiles: [slow.py]\n")
    name = server.run("sweep", "submit", str(spec)).split()[0]
    # The trial is created a little later, and its page is not updated if it was opened before.
    wait_until(lambda: best_of(server)["trials"], 60)
    page.goto(f"/trials/{name}/0")
    page.locator("header").get_by_text("running", exact=True).wait_for()
    go.touch()
    page.locator("header").get_by_text("completed", exact=True).wait_for(timeout=20_000)
    page.get_by_role("img", name="loss by").wait_for()


def test_what_programs_log_stays_text(server, page):
    name = "<img src=x onerror=alert(1)>"
    run = call(server, "/api/2.0/mlflow/runs/create", {"experiment_id": "0", "run_name": name})["run"]["info"]
    bad = b"<p id=own>mine</p><script>parent.document.title = 'taken'; fetch('/v1/sweeps')</script>"
    call(server, f"/api/2.0/mlflow-artifacts/artifacts/0/{run['run_id']}/artifacts/bad.html", bad, "PUT")
    page.goto(f"/runs/{run['run_id']}")
    page.get_by_role("heading", name=name).wait_for()
    page.get_by_text("bad.html").click()
    page.frame_locator("iframe").get_by_text("mine").wait_for()
    assert "taken" not in page.title()


def test_strangers_see_nothing(server, browser):
    context = browser.new_context(base_url=server.url)
    page = context.new_page()
    page.goto("/")
    page.get_by_role("heading", name="Log in").wait_for()
    page.get_by_label("Token").fill("wrong")
    page.keyboard.press("Enter")
    page.get_by_role("alert").get_by_text("unknown").wait_for()
    context.close()


def test_a_dataset_shows_how_its_numbers_are_distributed(server, page):
    server.run("dataset", "add", "configs/data/diabetes.parquet")
    page.goto("/datasets/diabetes")
    page.get_by_role("heading", name="diabetes").wait_for()
    charts = page.get_by_role("img")
    labels = [charts.nth(number).get_attribute("aria-label") for number in range(charts.count())]
    shares = [float(part.split(": ")[1].split(" ")[0]) for part in labels[0].split(", ")]
    assert len(shares) == 24
    assert sum(shares) == pytest.approx(100, abs=2)


def test_a_dataset_of_files_shows_their_number(server, page, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    server.run("dataset", "add", "--as-files", "configs/data/diabetes.parquet", "--name", "raw")
    page.goto("/datasets")
    page.get_by_role("link", name="raw", exact=True).click()
    page.get_by_text("unchanged files").wait_for()
    assert page.get_by_role("heading", name="Columns").count() == 0


def test_a_dataset_shows_its_checks(server, page, tmp_path):
    (tmp_path / "people.csv").write_text("id,age\n1,30\n2,130\n")
    file = tmp_path / "people.yaml"
    checks = 'checks: [{ sql: "age < 120", otherwise: warn }]\n'
    file.write_text("kind: dataset\nname: people\nsource: { url: people.csv }\n" + checks)
    server.run("apply", str(file))
    page.goto("/datasets/people")
    row = page.get_by_role("row").filter(has_text="age < 120")
    row.get_by_text("warn").wait_for()
    assert "age = 130" in row.inner_text()


def test_the_best_run_is_found_compared_and_its_model_registered(server, page):
    experiment = new_experiment(server, "churn")
    for name, lr, loss in [("slow", 0.001, 0.4), ("best", 0.02, 0.05), ("good", 0.1, 0.08), ("wild", 2, 0.9)]:
        run = log_run(server, experiment, name, {"loss": [1, 0.95, loss]}, {"lr": lr, "depth": 3})
        model = post(server, "logged-models", experiment_id=experiment, name=f"forest-{name}", source_run_id=run)
        where = {"run_id": run, "model_id": model["model"]["info"]["model_id"]}
        post(server, "runs/log-metric", key="auc", value=1 - loss, timestamp=1, **where)
    page.reload()
    page.get_by_role("navigation").get_by_role("link", name="churn").click()
    page.get_by_role("columnheader", name="loss").get_by_role("button").click()
    expect(run_names(page)).to_have_text(["best", "good", "slow", "wild"])
    page.get_by_label("Filter runs").fill("metrics.loss <")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("expected a number")
    page.get_by_label("Filter runs").fill("metrics.loss < 0.5 and params.lr > 0.01")
    page.keyboard.press("Enter")
    expect(run_names(page)).to_have_text(["best", "good"])
    page.get_by_label("Choose best").check()
    page.get_by_label("Choose good").check()
    page.reload()  # the address has the whole view
    expect(run_names(page)).to_have_text(["best", "good"])
    page.get_by_role("link", name="Compare 2").click()
    sides = page.get_by_role("table", name="Runs side by side")
    expect(sides.get_by_role("row", name="loss").get_by_role("cell")).to_have_text(["0.05lowest", "0.08"])
    expect(sides.get_by_role("row", name="lr").get_by_role("cell")).to_have_text(["0.02", "0.1"])
    expect(sides.get_by_role("row", name="depth")).to_have_count(0)
    page.get_by_label("Choose slow").check()
    expect(sides.get_by_role("row", name="lr").get_by_role("cell")).to_have_text(["0.02", "0.1", "0.001"])
    sides.get_by_role("link", name="best").click()
    page.get_by_label("Registered name for forest-best").fill("churn")
    page.get_by_role("button", name="Register").click()
    page.get_by_role("link", name="churn@1").click()
    card = page.locator("section", has=page.get_by_role("heading", name="Card of version 1"))
    expect(card).to_contain_text("forest-best")
    expect(card).to_contain_text("auc0.95")


def test_runs_are_paged_grouped_and_restored(server, page):
    experiment = new_experiment(server, "many")
    parent = log_run(server, experiment, "parent", tags={"team": "red"})
    for number in range(101):
        tags = [{"key": "mlflow.parentRunId", "value": parent}] if number < 2 else []
        post(server, "runs/create", experiment_id=experiment, run_name=f"r{number:03}", tags=tags)
    page.goto(f"/experiments/{experiment}?sort=-run_name")
    page.get_by_text("1 to 100 of 102").wait_for()
    page.get_by_role("button", name="Next").click()
    expect(run_names(page)).to_have_text(["r000", "parent"])
    page.get_by_text("Columns", exact=True).click()
    page.get_by_label("team").check()
    page.keyboard.press("Escape")
    expect(page.get_by_role("row", name="parent")).to_contain_text("red")
    page.get_by_label("Group by parent").check()
    expect(run_names(page).last).to_have_text("parent")
    page.get_by_text("100 top-level runs").wait_for()
    page.get_by_label("Children of parent").click()
    expect(run_names(page).last).to_have_text("r000")
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_label("Choose r100").check()
    page.get_by_role("button", name="Delete").click()
    expect(run_names(page).first).to_have_text("r099")
    page.get_by_label("Deleted").check()
    page.get_by_label("Choose r100").check()
    page.get_by_role("button", name="Restore").click()
    page.get_by_text("No run is deleted.").wait_for()


def test_the_focus_stays_while_rows_move(server, page):
    experiment = new_experiment(server, "focus")
    first = log_run(server, experiment, "first", {"loss": [0.1]})
    log_run(server, experiment, "second", {"loss": [0.2]})
    page.goto(f"/experiments/{experiment}")
    sort = page.get_by_role("columnheader", name="loss").get_by_role("button")
    sort.press("Enter")
    expect(run_names(page)).to_have_text(["first", "second"])
    expect(sort).to_be_focused()
    page.get_by_label("Choose second").focus()
    post(server, "runs/log-metric", run_id=first, key="loss", value=0.9, step=1, timestamp=1)
    expect(run_names(page)).to_have_text(["second", "first"])
    expect(page.get_by_label("Choose second")).to_be_focused()


def test_a_chart_is_read_zoomed_and_saved(server, page):
    metrics = {"train_loss": [1, 0.5, 0.25, "NaN", "NaN"], "val_loss": [2, 1.5, "Infinity", 1, 0.9], "score": [0.8731]}
    page.goto(f"/runs/{log_run(server, '0', 'unstable', metrics)}?log=1")
    page.get_by_text("0.8731").wait_for()
    page.get_by_text("diverged").wait_for()
    page.get_by_text("val_loss: ∞ first at step 2; train_loss: NaN from step 3").wait_for()
    page.get_by_role("img", name="val_loss and train_loss by step").wait_for()
    chart = page.get_by_role("group", name="loss by step")
    chart.press("Home")
    chart.press("ArrowRight")
    expect(chart.get_by_role("status")).to_have_text("step 1val_loss1.5train_loss0.5")
    chart.press("+")
    page.get_by_role("button", name="Reset zoom").click()
    assert "zoom" not in page.url
    page.get_by_role("button", name="val_loss").click()
    chart.press("Home")
    expect(chart.get_by_role("status")).to_have_text("step 0train_loss1")
    for kind, content in [("SVG", b"train_loss</text>"), ("PNG", b"\x89PNG")]:
        with page.expect_download() as saved:
            page.get_by_label(f"Save loss as {kind}").click()
        assert content in saved.value.path().read_bytes()


def test_a_thousand_metrics_need_few_requests(server, page):
    run = log_run(server, "0", "wide", {f"layer{number}": [1, number] for number in range(1000)})
    requests = []
    page.on("request", lambda request: request.resource_type == "fetch" and requests.append(request.url))
    page.goto(f"/runs/{run}")
    page.get_by_role("button", name="988 left").wait_for()
    page.get_by_label("Filter 1,000 metrics").fill("layer999")
    page.get_by_role("img", name="layer999 by step").wait_for()
    assert len(requests) < 20


def test_trials_at_a_rung_count_as_progress(server, page, tmp_path):
    spec = {"kind": "sweep", "version": 1, "name": "rungs", "trials": "external"}
    spec["search"] = {
        "objective": {"metric": "loss", "goal": "minimize"},
        "scheduler": {"kind": "asha", "min": 1, "max": 81, "eta": 9},
        "limit": {"trials": 200},
        "parameters": {"x": {"min": 0.0, "max": 1.0}},
    }
    (tmp_path / "rungs.yaml").write_text(json.dumps(spec))
    sweep = server.run("sweep", "submit", str(tmp_path / "rungs.yaml")).split()[0]
    for number in range(3):
        trial = call(server, f"/v1/sweeps/{sweep}/ask", {})
        call(server, f"/v1/trials/{trial['trial']}/tell", {"attempt": trial["attempt"], "value": 1 + number, "at": 1})
    page.reload()
    expect(page.get_by_role("article").filter(has_text=sweep)).to_contain_text("3 of 200 trials")


def test_a_registered_trial_has_a_card(server, page):
    server.run("model", "register", "digits/0", "numbers", "--alias", "production")
    page.get_by_role("link", name="Models").click()
    expect(page.get_by_role("row", name="numbers")).to_contain_text("production: 1")
    page.get_by_role("link", name="numbers").click()
    card = page.locator("section", has=page.get_by_role("heading", name="Card of version 1"))
    for text in ["classification", "valid.accuracy", "64 input columns"]:
        expect(card).to_contain_text(text)
    page.get_by_text("No server of this version has reported").wait_for()


def test_an_axis_fits_the_good_values(page):
    extent = "async ([values, options]) => (await import('/pages/series.js')).extent(values, options)"
    values = [10, 30, *range(90, 100)]
    assert page.evaluate(extent, [values, {"typical": True, "goal": "maximize"}]) == [83, 99]
    assert page.evaluate(extent, [values, {"typical": False, "goal": "maximize"}]) == [10, 99]
    assert page.evaluate(extent, [[-one for one in values], {"typical": True, "goal": "minimize"}]) == [-99, -83]
    # Many training values must not push the few validation values out of the chart.
    ranges = "async (chart) => (await import('/pages/plot.js')).ranges(chart).y"
    series = [{"x": list(range(len(y))), "y": y} for y in ([0.1, 0.2] * 50, [2, 3])]
    for fits_each, highest in [(True, 3), (False, 2)]:
        chart = {"series": series, "typical": True, "goal": "minimize", "fitsEach": fits_each}
        assert highest < page.evaluate(ranges, chart)[1] < highest + 0.5


def test_pages_fit_a_phone(server, page):
    page.set_viewport_size({"width": 360, "height": 700})
    run = log_run(server, "0", "a-long-name-" * 5, {"loss": [0.123456, 0.012345]}, {"path": "x" * 200})
    for path in ["/", "/sweeps/digits", "/trials/digits/0", "/experiments/0", f"/runs/{run}", f"/compare?run={run}"]:
        page.goto(path)
        page.locator("canvas, .sparkline").first.wait_for(state="attached")
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, path


# How colours look with normal vision, protanopia, deuteranopia and tritanopia, in linear RGB (Machado, Oliveira and
# Fernandes, 2009).
VISIONS = [
    [[1, 0, 0], [0, 1, 0], [0, 0, 1]],
    [[0.152, 1.053, -0.205], [0.115, 0.786, 0.099], [-0.004, -0.048, 1.052]],
    [[0.367, 0.861, -0.228], [0.280, 0.673, 0.047], [-0.012, 0.043, 0.969]],
    [[1.256, -0.077, -0.179], [-0.078, 0.931, 0.148], [0.005, 0.691, 0.304]],
]
# From linear RGB to CIE XYZ, relative to white.
XYZ = [[0.4339, 0.3762, 0.1899], [0.2126, 0.7152, 0.0722], [0.0177, 0.1095, 0.8728]]


def transformed(matrix, colour):
    return [min(1, max(0, sum(a * b for a, b in zip(row, colour, strict=True)))) for row in matrix]


def lab(colour):
    x, y, z = (part ** (1 / 3) if part > 0.008856 else 7.787 * part + 16 / 116 for part in transformed(XYZ, colour))
    return 116 * y - 16, 500 * (x - y), 200 * (y - z)


def test_colours_can_be_read_and_told_apart():
    style = (ROOT / "coordinator/src/api/pages/style.css").read_text()
    light, dark = re.findall(r":root \{(.*?)\}", style, re.S)
    for mode in (light, dark):
        colours = {}
        for name, digits in re.findall(r"--([\w-]+): #(\w{6});", mode):
            parts = [part / 255 for part in bytes.fromhex(digits)]
            colours[name] = [part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts]
        lines = [f"line-{number}" for number in range(1, 7)]
        texts = ["text", "quiet", "accent", "busy", "good", "warn", "bad"]
        for pair in [
            *itertools.product(texts, ["back", "surface", "soft", "chosen"]),
            *itertools.product(lines, ["surface"]),
        ]:
            darker, lighter = sorted(transformed(XYZ, colours[name])[1] for name in pair)
            assert (lighter + 0.05) / (darker + 0.05) >= 4.5, pair
        for vision, pair in itertools.product(VISIONS, itertools.combinations(lines, 2)):
            assert math.dist(*(lab(transformed(vision, colours[name])) for name in pair)) >= 20, pair


def test_a_sweep_that_waits_is_in_the_queue_and_is_no_problem(server, page, tmp_path):
    label = "<b>elsewhere</b>"
    spec = (
        f"kind: sweep\nversion: 1\nname: patient\nmodel: {{ kind: noop }}\nresources: {{ labels: {{ at: {label} }} }}"
    )
    (tmp_path / "patient.yaml").write_text(spec)
    name = server.run("sweep", "submit", str(tmp_path / "patient.yaml")).strip()
    page.reload()
    expect(page.locator("article", has_text=name).locator(".badge")).to_have_text("waiting")
    expect(page.locator(".problems", has_text=name)).to_have_count(0)
    page.get_by_role("link", name="Queue", exact=True).click()
    expect(page.get_by_role("table", name="Waiting").get_by_role("row", name=name)).to_contain_text(label)
    server.run("sweep", "cancel", name)
    page.get_by_text("Nothing waits.").wait_for()
