"""The login of the pages in a real browser: other ports of the host get nothing, and files still show."""

import os
import time
import urllib.error
import urllib.request

import pytest

from support.network import web_server
from support.waiting import wait_until
from tracked import call, log_run

expect = pytest.importorskip("playwright.sync_api").expect
expect.set_options(timeout=20_000)

IMAGE = b'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"/>'
HOUR = 3600


@pytest.fixture
def neighbour():
    """A colleague's server on another port of the host."""
    with web_server(lambda _: (200, {"Content-Type": "text/html"}, b"<h1>Notebook</h1>")) as server:
        yield server


def run_with(server, files):
    run = log_run(server, "0", "files")
    for name, content in files.items():
        call(server, f"/api/2.0/mlflow-artifacts/artifacts/0/{run}/artifacts/{name}", content, "PUT")
    return run


def status(server, path, **headers):
    try:
        return urllib.request.urlopen(urllib.request.Request(server.url + path, headers=headers)).status
    except urllib.error.HTTPError as error:
        return error.code


def shown_image(page):
    """The address of the gallery's image, once it has loaded."""
    image = page.locator(".gallery img")
    expect(image).to_have_js_property("naturalWidth", 7)
    return image.get_attribute("src")


def test_another_port_gets_nothing(server, page, neighbour):
    lure = f'<meta name=referrer content=unsafe-url><a referrerpolicy=unsafe-url href="{neighbour.url}/lure">go</a>'
    page.goto(f"/runs/{run_with(server, {'a.svg': IMAGE, 'a.html': lure.encode(), 'a.txt': b'words'})}")
    key = shown_image(page).split("?key=")[1]
    page.get_by_text("a.txt").click()
    page.get_by_text("words").wait_for()
    with page.expect_download() as saved:
        page.get_by_role("link", name="Download").click()
    assert saved.value.path().read_bytes() == b"words"

    page.get_by_text("a.html").click()
    page.frame_locator("iframe").get_by_text("go").wait_for()
    page.goto(page.locator("iframe").get_attribute("src"))
    page.get_by_text("go").click()
    page.get_by_role("heading", name="Notebook").wait_for()
    page.goto(f"{neighbour.url}/show/")

    assert page.evaluate("[localStorage.length, sessionStorage.length]") == [0, 0]
    assert page.context.cookies() == []
    received = "".join(f"{request.path}\n{request.headers}" for request in neighbour.requests)
    assert "/lure" in received and server.token not in received and key not in received

    other_tab = page.context.new_page()
    other_tab.goto("/")
    other_tab.get_by_role("heading", name="Overview").wait_for()


def test_an_old_cookie_gives_no_access_and_is_deleted(server, browser):
    own = f"bonfire-{server.address.rsplit(':', 1)[1]}"
    assert status(server, "/v1/sweeps", Cookie=f"{own}={server.token}") == 401

    with browser.new_context(base_url=server.url) as context:
        usual = {"url": server.url, "httpOnly": True, "sameSite": "Strict", "value": server.token}
        context.add_cookies([{"name": name, **usual} for name in [own, "bonfire-1", "notebook"]])
        page = context.new_page()
        page.goto("/")
        page.get_by_role("heading", name="Log in").wait_for()
        assert [cookie["name"] for cookie in context.cookies()] == ["notebook"]

        page.get_by_label("Token").fill(server.token)
        page.keyboard.press("Enter")
        page.get_by_role("heading", name="Overview").wait_for()


def test_a_file_key_only_shows_files_and_ends_with_its_token(server, project, page):
    run = run_with(server, {"a.svg": IMAGE})
    page.goto(f"/runs/{run}#token={project.user('ann', 'read').token}")
    address = shown_image(page)
    file, key = address.split("?key=")
    expires, signature = key.split(".")

    assert status(server, address) == 200
    assert status(server, file, Authorization=f"Bearer {server.token}") == 200
    for refused in [file, f"{file}?key={int(expires) + 1}.{signature}", f"{file}?key={server.token}"]:
        assert status(server, refused) == 401
    for path in ["/v1/caller", "/v1/sweeps", f"/v1/runs/{run}/files"]:
        assert status(server, f"{path}?key={key}") == 401
        assert status(server, path, Authorization=f"Bearer {key}") == 401

    server.run("token", "revoke", "ann", "--data", str(server.data))
    wait_until(lambda: status(server, address) == 401, 20)
    page.reload()
    page.get_by_role("heading", name="Log in").wait_for()


def test_an_open_page_renews_its_file_key_until_the_login_ends(server, page):
    page.goto(f"/runs/{run_with(server, {'a.svg': IMAGE})}")
    first = shown_image(page)

    def update_after(hours):
        page.clock.set_fixed_time(time.time() + hours * HOUR)
        page.evaluate("dispatchEvent(new Event('reload'))")

    update_after(13)
    expect(page.locator(".gallery img")).not_to_have_attribute("src", first)
    assert status(server, shown_image(page)) == 200

    update_after(31 * 24)
    page.get_by_role("heading", name="Log in").wait_for()
    assert page.evaluate("localStorage.length") == 0


def test_the_browser_gets_the_token_in_a_private_file(server, page, tmp_path):
    opener = tmp_path / "xdg-open"
    opener.write_text('#!/bin/sh\nprintf %s "$*" > "$HOME/arguments"')
    opener.chmod(0o755)
    desktop = os.environ | {"HOME": str(tmp_path), "DISPLAY": ":0", "PATH": f"{tmp_path}:{os.defpath}"}
    assert server.execute(server.command("open"), desktop).returncode == 0

    file = (tmp_path / "arguments").read_text()
    assert server.token not in file and os.stat(file).st_mode & 0o777 == 0o600
    page.goto(server.url)
    page.evaluate("localStorage.clear()")
    page.goto(f"file://{file}")
    page.wait_for_function("location.protocol == 'http:' && localStorage.length > 0")
