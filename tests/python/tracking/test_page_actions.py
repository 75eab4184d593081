"""The pages say what the command line says, offer each role what works, and hand out results."""

import json
import subprocess
import sys
import tarfile
import time
import urllib.error
import urllib.request

import pytest

from support.paths import ROOT
from support.waiting import wait_until
from tracked import grid, post, run_names

expect = pytest.importorskip("playwright.sync_api").expect
expect.set_options(timeout=20_000)

# Fails with a traceback while the file `fail` exists, and waits while `hold` does.
SCRIPT = """
import json, os, sys, time
print("\\x1b[32mgreen\\x1b[0m words", flush=True)
assert not os.path.exists(f"{sys.argv[1]}/fail"), "no luck"
while os.path.exists(f"{sys.argv[1]}/hold"):
    time.sleep(0.05)
print(json.dumps({"step": 1, "loss": float(sys.argv[2])}), file=open(os.environ["BONFIRE_METRICS"], "a"))
"""


@pytest.fixture(scope="module")
def digits(server):
    settings = ["search.limit.trials=12", "search.scheduler.max=3", "train.epochs=3"]
    return server.json("run", ROOT / "configs/digits.yaml", *(f"--set={setting}" for setting in settings))


def submit(project, **keys):
    project.write("train.py", SCRIPT)
    command = [sys.executable, "train.py", str(project.path), "{x}" if "search" in keys else "1"]
    return project.json("sweep", "submit", project.spec(command=command, files=["train.py"], **keys))["sweep"]


def listed(project, sweep):
    return next(row for row in project.json("sweep", "list") if row["sweep"] == sweep)


def wait_for_state(project, sweep, state):
    wait_until(lambda: listed(project, sweep)["state"] == state, 60)


def log_in(page, user, path):
    page.goto(f"{path}#token={user.token}")
    page.wait_for_url(lambda url: "token" not in url)


def check_sweep_page(page, user, sweep, progress, actions):
    """Compares the page with `sweep list`, and both with what is expected."""
    row = listed(user, sweep)
    assert (f"{row['done']} of {row['planned']}", row["actions"]) == (progress, actions)
    log_in(page, user, f"/sweeps/{sweep}")
    tile = page.locator(".tiles > div", has=page.get_by_text("Trials", exact=True))
    expect(tile.locator("dd").first).to_have_text(progress)
    for state, count in row["counts"].items():
        expect(tile).to_contain_text(f"{count} {state}" if count else "")
    header = page.locator("header")
    expect(header.locator(".badge")).to_have_text(row["state"])
    expect(header).to_contain_text(row["reason"] or "")
    labels = {"pause": "Pause", "resume": "Resume", "retry": "Retry failed trials", "cancel": "Cancel"}
    buttons = header.get_by_role("button").filter(has_not_text="Download")
    expect(buttons).to_have_text([labels[action] for action in actions])


def download(page, button):
    with page.expect_download() as saved:
        button.click()
    return saved.value


def unpacked(saved, folder):
    with tarfile.open(saved.path()) as archive:
        archive.extractall(folder, filter="data")
    return folder / saved.suggested_filename.removesuffix(".tar")


def status(url):
    try:
        return urllib.request.urlopen(url).status
    except urllib.error.HTTPError as error:
        return error.code


def test_each_role_sees_a_running_and_a_paused_sweep_as_in_its_terminal(project, page):
    roles = {"ann": "submitter", "bob": "submitter", "cy": "read", "di": "user"}
    users = {name: project.user(name, role) for name, role in roles.items()}
    project.write("hold", "")
    sweep = submit(users["ann"], search=grid(x=[1, 2, 3, 4]) | {"limit": {"trials": 4}})
    wait_until(lambda: listed(project, sweep)["running"], 60)

    for name, user in users.items():
        check_sweep_page(page, user, sweep, "0 of 4", ["pause", "cancel"] if name in ("ann", "di") else [])
        expect(page.get_by_role("group", name="Login")).to_contain_text(name + roles[name])

    # The second click comes when the first one has taken effect.
    box = page.get_by_role("button", name="Pause").bounding_box()
    for _ in range(2):
        page.mouse.click(box["x"] + box["width"] - 5, box["y"] + 5)
        time.sleep(0.25)
    wait_until(lambda: not listed(project, sweep)["running"], 60)
    assert listed(project, sweep)["reason"] == "paused by di"
    for name, user in users.items():
        check_sweep_page(page, user, sweep, "0 of 4", ["resume", "cancel"] if name in ("ann", "di") else [])

    page.get_by_role("button", name="Resume").click()
    wait_for_state(project, sweep, "running")
    project.run("sweep", "pause", sweep)
    assert listed(project, sweep)["reason"] == "paused by the fleet's owner"
    project.run("sweep", "cancel", sweep)
    expect(page.get_by_role("navigation").get_by_role("link", name=sweep)).to_have_text(sweep, timeout=10_000)


def test_a_failed_job_is_retried(project, page):
    project.write("fail", "")
    sweep = submit(project)
    wait_for_state(project, sweep, "failed")
    page.goto(f"/trials/{sweep}/0")
    log = page.get_by_label("Log", exact=True)
    expect(log).to_contain_text("green words")
    assert "\x1b" not in page.content()
    reason = project.json("trial", "show", f"{sweep}/0")["reason"]
    shown = page.locator("section", has=page.get_by_role("heading", name="Reason")).locator("pre").inner_text()
    assert shown.splitlines()[-3:] == reason.splitlines()[-3:]

    check_sweep_page(page, project, sweep, "1 of 1", ["retry"])
    (project.path / "fail").unlink()
    page.get_by_role("button", name="Retry").click()
    wait_for_state(project, sweep, "completed")


def test_a_fork_counts_on_top_of_the_limit(project, page):
    sweep = project.json("run", project.model())["sweep"]
    project.run("trial", "fork", f"{sweep}/0", "--epochs", "3")
    project.run("sweep", "watch", sweep)
    check_sweep_page(page, project, sweep, "2 of 2", [])


def test_downloads_are_what_the_command_line_exports(project, page, digits):
    sweep, folder = digits["sweep"], project.path
    project.run("sweep", "export", sweep, "trials.csv")
    project.run("checkpoint", "export", digits["best"]["checkpoint"], "model.safetensors")
    project.run("model", "register", digits["best"]["trial"], "taken")
    log_in(page, project.user("reader", "read"), f"/sweeps/{sweep}")

    table = download(page, page.get_by_role("button", name="Download CSV"))
    assert table.suggested_filename == f"{sweep}.csv"
    assert table.path().read_bytes() == (folder / "trials.csv").read_bytes()

    weights = download(page, page.get_by_role("button", name="Download best weights"))
    for name in ["model.safetensors", "model.json"]:
        assert (unpacked(weights, folder) / name).read_bytes() == (folder / name).read_bytes()

    # The key in the address opens this file alone.
    address, key = weights.url.split("?")
    assert [status(url) for url in [weights.url, address, f"{table.url.split('?')[0]}?{key}"]] == [200, 401, 401]

    page.goto(f"/trials/{digits['best']['trial']}")
    rows = page.get_by_role("table", name="Checkpoints").get_by_role("row")
    expect(rows.filter(has_text="best")).to_contain_text(digits["best"]["checkpoint"])

    page.goto("/models/taken")
    expect(page.get_by_role("table", name="Versions")).to_contain_text("valid.accuracy")
    model = unpacked(download(page, page.get_by_role("button", name="Download")), folder) / "model.safetensors"
    rows = ROOT / "configs/data/digits.csv"
    assert project.run("predict", model, rows) == project.run("predict", "taken", rows)

    page.goto("/models/taken?version=99")
    expect(page.get_by_role("alert")).to_contain_text("no version 99")


SAVES = """
import json, os
open("last.pt", "wb").write(bytes(range(256)) * 40_000)
print(json.dumps({"step": 1, "loss": 1}), file=open(os.environ["BONFIRE_METRICS"], "a"))
"""


def test_a_submitter_gets_the_weights_of_a_colleague_but_not_the_env(project, page):
    project.write("train.py", SAVES)
    keys = {"checkpoint": {"files": "last.pt"}, "env": {"KEY": "private"}, "serve": {"command": ["true"]}}
    trial = project.sweep(files=["train.py"], search=grid(x=[1]), **keys)[0]["trial"]
    project.run("model", "register", trial, "private")
    log_in(page, project.user("curious", "submitter"), f"/trials/{trial}")

    unpacked(download(page, page.get_by_role("button", name="Download", exact=True)), project.path / "out")
    assert (project.path / "out/last.pt").read_bytes() == bytes(range(256)) * 40_000

    page.goto("/models/private")
    page.get_by_role("button", name="Download").click()
    expect(page.get_by_role("alert")).to_contain_text("the role submitter may not read")


def test_dragging_along_an_axis_selects_lines_and_rows(page, digits):
    page.goto(f"/sweeps/{digits['sweep']}")
    page.get_by_role("heading", name="Importance of parameters").wait_for()
    axis = page.locator("[data-axis='select.optimizer.lr']")
    axis.scroll_into_view_if_needed()
    box = axis.bounding_box()
    page.mouse.move(box["x"] + 12, box["y"] + 2)
    page.mouse.down()
    page.mouse.move(box["x"] + 12, box["y"] + box["height"] / 2, steps=4)
    page.mouse.up()

    # The axis is logarithmic.
    rates = [trial["parameters"]["optimizer.lr"] for trial in digits["trials"]]
    upper = [number for number, rate in enumerate(rates) if rate >= (min(rates) * max(rates)) ** 0.5]
    assert 1 < len(upper) < len(rates)
    lines, rows = page.locator(".parallel a"), page.get_by_role("table", name="Trials").locator("td.name")

    def check(numbers):
        expect(lines).to_have_count(len(numbers))
        assert sorted(map(int, rows.all_inner_texts())) == numbers
        assert sorted(lines.all_text_contents()) == sorted(f"trial {number}" for number in numbers)

    check(upper)
    page.reload()
    check(upper)
    page.get_by_role("button", name="Clear").click()
    page.get_by_label("Filter trials").fill("gelu")
    check([trial["number"] for trial in digits["trials"] if trial["parameters"]["model.activation"] == "gelu"])

    # The middle of the last piece of the line that lies on top.
    point = """(path) => {
        const [x1, y1, x2, y2] = path.getAttribute("d").match(/[0-9.]+/g).slice(-4).map(Number);
        const { x, y } = new DOMPoint((x1 + x2) / 2, (y1 + y2) / 2).matrixTransform(path.getScreenCTM());
        return [x, y];
    }"""
    lines.last.scroll_into_view_if_needed()
    number = lines.last.text_content().split()[1]
    page.mouse.click(*lines.last.locator("path").first.evaluate(point))
    page.get_by_role("heading", name=f"{digits['sweep']}/{number}").wait_for()


def test_an_experiment_sorts_and_filters_by_what_it_shows(page, digits):
    page.goto("/experiments")
    page.get_by_role("main").get_by_role("link", name="digits").click()
    table = page.get_by_role("table", name="Runs", exact=True)
    table.get_by_role("button", name="State").click()
    expect(table.locator(".badge")).to_have_text(sorted(trial["state"] for trial in digits["trials"]))
    page.get_by_role("heading", name="Curves").wait_for()
    columns = table.locator("th.params").all_inner_texts()

    page.get_by_label("Filter runs").fill("status = 'completed' and tags.example = 'main'")
    page.keyboard.press("Enter")
    completed = {trial["trial"] for trial in digits["trials"] if trial["state"] == "completed"}
    assert 0 < len(completed) < len(digits["trials"])
    expect(run_names(page)).to_have_count(len(completed))
    assert set(run_names(page).all_inner_texts()) == completed
    page.reload()
    expect(table.locator("th.params")).to_have_text(columns)


def test_differences_come_first_and_a_deleted_run_keeps_its_values(server, page, digits):
    best, other = digits["best"]["trial"], next(t["trial"] for t in digits["trials"] if t["place"] == 2)
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto(f"/compare?trial={best}&trial={other}")
    expect(page.get_by_role("rowheader", name="optimizer.lr")).to_be_in_viewport()
    page.locator("canvas").first.wait_for()
    table = page.get_by_role("table", name="Runs side by side")
    values = table.locator("tbody").all_inner_texts()[1:]

    post(server, "runs/delete", run_id=best.replace("/", "-"))
    page.reload()
    expect(table).to_contain_text("deleted")
    expect(table.locator("tbody:not(:first-of-type)")).to_have_text(values, use_inner_text=True)
    page.goto(f"/trials/{best}")
    expect(page.get_by_role("alert")).to_contain_text("is deleted")
    page.get_by_role("button", name="Restore").click()
    expect(page.get_by_role("alert")).to_have_count(0)


def test_two_notes_do_not_overwrite_each_other(page, digits):
    tabs = [page, page.context.new_page()]
    for tab, text in zip(tabs, ["first", "second"], strict=True):
        tab.goto(f"/trials/{digits['sweep']}/1")
        tab.get_by_text("Add a note").click()
        tab.get_by_label("Note", exact=True).fill(text)
    tabs[0].get_by_role("button", name="Save note").click()
    expect(tabs[0].locator(".written")).to_have_text("first")

    tabs[1].get_by_role("button", name="Save note").click()
    expect(tabs[1].get_by_role("alert")).to_contain_text("somebody else has changed")
    expect(tabs[1].locator(".written")).to_have_text("first")
    expect(tabs[1].get_by_label("Note", exact=True)).to_have_value("second")
    tabs[1].get_by_label("Note", exact=True).fill("first, second")
    tabs[1].get_by_role("button", name="Save note").click()
    expect(tabs[1].locator(".written")).to_have_text("first, second")


def test_a_refused_token_gets_the_reason(project, page):
    project.write("hold", "")
    sweep = submit(project)
    user = project.user("gone", "user")
    log_in(page, user, f"/sweeps/{sweep}")

    def revoke(dialog):
        project.run("token", "revoke", "gone", "--data", project.data)
        wait_until(lambda: user.attempt("sweep", "list").returncode != 0, 20)
        dialog.accept()

    page.on("dialog", revoke)
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_role("alert")).to_contain_text("That did not work: the token gone was revoked")
    assert listed(project, sweep)["state"] == "running"
    project.run("sweep", "cancel", sweep)

    create = [project.binary, "token", "create", "brief", "--role=read", "--expires=1s", "--data", project.data]
    expired = subprocess.check_output(create, text=True).strip()
    time.sleep(2)
    for token, reason in [(expired, "brief has expired"), (project.user("node", "worker").token, "the role worker")]:
        page.get_by_label("Token").fill(token)
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_contain_text(reason)


def test_a_logout_ends_the_login_in_each_tab(page):
    other = page.context.new_page()
    other.goto("/sweeps/%E0")
    expect(other.get_by_role("alert")).to_have_text("There is no such page.")
    other.goto("/queue")
    expect(other.locator(".tiles")).to_contain_text("Slots in use")
    page.get_by_role("button", name="Log out").click()
    for tab in [page, other]:
        tab.get_by_role("heading", name="Log in").wait_for()


def test_a_model_shows_its_release_and_why_it_has_no_server(project, page, digits):
    project.run("model", "register", f"{digits['sweep']}/0", "served", "--alias", "production")
    project.run("model", "register", digits["best"]["trial"], "served")
    spec = {"kind": "deployment", "name": "served", "model": "served@production", "resources": {"gpu": 1}}
    project.write("served.yaml", json.dumps(spec))
    with subprocess.Popen(project.command("apply", "served.yaml"), cwd=project.path) as waiting:
        try:
            wait_until(lambda: any(one["status"]["problem"] for one in project.json("deployment", "list")), 60)
        finally:
            waiting.kill()
    project.run("deploy", "served@2")

    deployment = project.json("deployment", "show", "served")
    page.goto("/models/served")
    table = page.get_by_role("table", name="Deployments")
    expect(table).to_contain_text(deployment["status"]["problem"])
    expect(table).to_contain_text("/serve/served/v1/predict")
    release = page.locator("section", has=page.get_by_role("heading", name="Canary release"))
    expect(release).to_contain_text(f"{project.json('rollout', 'status', 'served')['share']} %")
    project.run("rollout", "abort", "served")
    expect(release.locator(".badge")).to_have_text("aborted")

    row = listed(project, deployment["sweep"])
    assert (row["actions"], row["planned"]) == ([], None)
    project.run("deployment", "delete", "served")


def test_versions_of_a_dataset_are_told_apart(project, page):
    for rows in [20, 28]:
        lines = [f"2025-01-{day + 1:02},{1_234_567 + day}\n" for day in range(rows)]
        project.write("sales.csv", "day,amount\n" + "".join(lines))
        project.run("dataset", "add", "sales.csv")
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto("/datasets/sales")
    expect(page.get_by_role("row", name="day")).to_contain_text("2025-01-012025-01-28")
    expect(page.get_by_role("row", name="amount").get_by_role("img")).to_be_in_viewport(ratio=1)

    versions = page.get_by_role("table", name="Versions")
    expect(versions.locator("tbody td:nth-child(3)")).to_have_text(["28", "20"])
    expect(versions.locator("time")).to_have_count(2)
    versions.get_by_role("link").last.click()
    expect(page.locator(".tiles")).to_contain_text("Rows20")
