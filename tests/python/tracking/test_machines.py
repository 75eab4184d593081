"""Who has which GPU, and whether it works: on the first page, in `top`, for Prometheus, and in the report of hours."""

import csv
import re

import pytest

from support.team import team
from support.tmux import terminal
from support.waiting import wait_until

pytestmark = pytest.mark.slow

expect = pytest.importorskip("playwright.sync_api").expect
expect.set_options(timeout=20_000)

STATES = ["busy"] * 4 + ["idle"] * 2 + ["free"] * 3 + ["set-aside"]


def gpus(fleet):
    return [gpu for machine in fleet.json("top")["machines"] for gpu in machine["gpus"]]


@pytest.fixture(scope="module")
def server():
    with team() as fleet:
        for name, role in {"ann": "submitter", "bob": "user", "guest": "read", "rack": "worker"}.items():
            fleet.add(name, role)
        for name, loads in {"node8": [90] * 4, "node9": [0] * 2, "node10": [0] * 4}.items():
            fleet.start_gpu_worker(name, loads)
        fleet.run("fleet", "close", "node10", "--gpu", "3", "--reason", "<b>fan</b>")
        flags = ["--gpu=4", "--name=resnet", "--time=4:00:00", "--set=resources.labels.name=node8"]
        patterns = r"--set=metrics={epoch: 'epoch (\d+)', loss: 'loss (\S+)'}"
        fleet.submit("ann", "seq -f 'epoch %g loss 0.5' 7; echo ready; sleep 900", *flags, patterns)
        fleet.submit("bob", "echo ready; sleep 900", "--gpu=2", "--name=shell", "--set=resources.labels.name=node9")
        fleet.by("bob", "sweep", "submit", "--gpu=4", "--name=next", "--", "true")
        wait_until(lambda: [gpu["state"] for gpu in gpus(fleet)] == STATES, 60, details=lambda: gpus(fleet))
        wait_until(lambda: fleet.json("trial", "list", "resnet")[0]["epochs"] == 7, 60)
        yield fleet


def test_the_first_screen_has_ten_gpus_that_differ_without_colours(server, page):
    cells = page.locator(".gpu")
    expect(cells).to_have_count(10)
    expect(cells.nth(0)).to_contain_text(re.compile(r"busy.*ann resnet-\w+/0\s*90 %, [\d.]+ of 16 GiB"))
    expect(cells.nth(4)).to_contain_text(re.compile(r"idle \d.*bob shell-"))
    expect(cells.nth(9)).to_contain_text("closed: <b>fan</b>")
    expect(cells.nth(9)).to_be_in_viewport(ratio=1)
    assert "".join(cells.locator(".mark").all_inner_texts()) == "####!!\u00b7\u00b7\u00b7\u00d7"
    expect(page.locator("article", has_text="resnet")).to_contain_text(re.compile(r"ann.*epoch 7, .* of 4"))


def test_a_thousand_gpus_fit_two_screens_and_can_be_narrowed_down(server, page):
    real = gpus(server)
    made_up = [
        real[4 if number % 97 == 0 else 9 if number % 53 == 0 else 6 if number % 7 == 0 else 0]
        for number in range(1000)
    ]
    made_up = [gpu | {"device": f"cuda:{number % 8}"} for number, gpu in enumerate(made_up)]
    usual = server.json("top")["machines"][0]
    machines = [usual | {"worker": f"node{n}", "gpus": made_up[8 * n : 8 * n + 8]} for n in range(125)]
    page.route("**/v1/fleet/machines", lambda route: route.fulfill(json=machines))
    expect(page.locator(".machines .mark")).to_have_count(1000)
    assert page.locator(".machines").bounding_box()["height"] < 1500
    assert page.evaluate("document.documentElement.scrollWidth") <= 1200
    idle = page.get_by_role("button", name="11 idle but held")
    idle.click()
    expect(page.locator(".gpu", has_text="bob")).to_have_count(11)
    idle.click()
    page.get_by_role("button", name="node1", exact=True).click()
    expect(page.locator(".gpu")).to_have_count(8)
    page.get_by_label("Machine, user or job").fill("")
    expect(page.locator(".machines .mark")).to_have_count(1000)


def test_a_foreign_process_is_shown_on_a_gpu_without_a_job(server, page):
    foreign = server.folder / "node10-faults/GPU-0a.foreign"
    cell = page.locator(".gpu").nth(6)
    foreign.touch()
    expect(cell).to_contain_text(re.compile(r"busy.*foreign process\s*0 %, 1.0 of 16 GiB"))
    foreign.unlink()
    expect(cell).to_contain_text("free")


def test_the_page_of_a_step_has_its_neighbours(server, page):
    for name, after in [("middle", "resnet"), ("end", "middle")]:
        server.by("ann", "sweep", "submit", "--name", name, "--after", after, "--", "true")
    page.goto("/sweeps/middle")
    expect(page.locator(".card", has_text="Steps before")).to_contain_text(
        re.compile(r"resnet-\w+ running.*Steps after\s*end-\w+ waiting")
    )


@pytest.mark.parametrize("columns", [80, 200])
def test_top_fits_its_terminal_and_is_live(server, columns):
    with terminal(server.command("top"), columns, 24) as shown:
        screen = shown.wait_for("q quits")
        assert len(re.findall(r"node8 +\d +# busy +ann +90% +[\d.]+/16 +resnet-\w+/0", screen)) == 4, screen
        assert re.search(r"resnet-\w+/0 +ann +4 .* / 4h +epoch 7", screen) and re.search(r"next-\w+ +bob", screen)
        assert ("closed: <b>fan</b>" in screen) == (columns == 200)
        wait_until(lambda: shown.screen() != screen, 60)
        shown.tmux("resize-window", "-y", 9)
        shown.wait_for("node10 ...x")
        shown.press("q")
        assert "node8" not in shown.wait_for("exit code 0")


def test_idle_time_grows_and_ends_with_work(server):
    first = gpus(server)[5]["idle_seconds"]
    wait_until(lambda: gpus(server)[5]["idle_seconds"] > first + 1)
    assert "! idle" in server.run("top") and "\x1b" not in server.run("top")
    _, metrics = server.request("guest", "/metrics")
    assert 'bonfire_gpu_load_percent{worker="node8",device="cuda:3",user="ann"} 90\n' in metrics
    assert 'bonfire_gpu_jobs{worker="node10",device="cuda:0",user=""} 0\n' in metrics
    server.set_load("node9", 1, 60)
    wait_until(lambda: [gpu["idle_seconds"] is None for gpu in gpus(server)[4:6]] == [False, True])


@pytest.mark.parametrize("path", ["/v1/fleet/machines", "/v1/queue/hours?period=today"])
def test_all_roles_but_workers_read_the_fleet(server, path):
    assert [server.request(who, path)[0] for who in [None, "ann", "bob", "guest", "rack"]] == [200] * 4 + [403]


def test_hours_and_their_load_outlast_their_sweep(server):
    server.run("sweep", "cancel", "--user", "ann")
    wait_until(lambda: all(one["state"] == "cancelled" for one in server.json("sweep", "list", "--user", "ann")))
    server.run("sweep", "delete", server.json("sweep", "show", "resnet")["sweep"])
    [row] = csv.DictReader(server.run("queue", "--period=2d", "--csv", "--user=ann").splitlines())
    [total] = server.json("queue", "--user=ann")["users"]
    assert float(row["gpu_hours"]) == round(total["gpu_hours"], 4) > 0 and row["load_percent"] == "90.0"
    assert server.json("queue", "--period=2020")["users"] == []
    assert "is no period" in server.by("guest", "queue", "--period=soon", code=2)


def test_top_in_the_data_directory_says_that_the_coordinator_has_died(server):
    with terminal([server.binary, "top", "--data", str(server.data)]) as shown:
        shown.wait_for("q quits")
        server.end("coordinator", kill=True)
        shown.wait_for("OUTDATED")
