"""The console in Chromium. With SCREENSHOTS set to a folder, the test leaves pictures there."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from playwright.sync_api import Page, expect, sync_playwright

import shardforge
from shardforge import __version__
from shardforge.versions import NEWEST
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command, command_at
from tests.e2e.servers import ServerProcess, free_port

CHROMIUM = shutil.which("chromium")
MARKUP = "<script>window.broken=1</script><img src=x onerror=broken=1>"
SHOW_EQUAL_ROWS = """async () => {
  const { element, showRows } = await import("./static/page.js"), list = element("div");
  for (const round of [1, 2, 3]) showRows(list, ["same", "same"], String, () => element("p"), () => {});
  return list.children.length;
}"""

pytestmark = [pytest.mark.e2e, pytest.mark.needs("chromium")]


@pytest.fixture
def page() -> Iterator[Page]:
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM)
        yield browser.new_page(viewport={"width": 1280, "height": 900})
        browser.close()


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def cluster(tmp_path: Path, port: int) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path, settings={"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "4"}) as made:
        made.add("--metrics-port", str(port))
        made.grow(3)
        yield made


def photograph(page: Page, name: str) -> None:
    if folder := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=Path(folder, f"{name}.png"), full_page=True)


def test_an_operator_sees_a_lost_node_and_cancels_a_slow_statement(cluster, port, page):
    first, faults, requested = cluster.nodes[1], [], set()
    with first.connect() as client, cluster.nodes[2].connect() as other, ThreadPoolExecutor() as threads:
        client.execute(f'CREATE TABLE "{MARKUP}" (id int PRIMARY KEY, tag text)')
        client.execute(f"INSERT INTO \"{MARKUP}\" SELECT g, 't' || g FROM generate_series(1, 4000) g; ANALYZE")
        for number in range(20):
            other.execute(f"SELECT id FROM \"{MARKUP}\" WHERE tag = 't{number}'")
        command("backup", "create", cluster.folder / "backup", "--host", first.advertised).check_returncode()
        client.execute(f"ALTER SYSTEM SET backup.destination = '{cluster.folder / 'backup'}'")
        client.execute("ALTER ROLE shardforge PASSWORD 'right'")
        client.execute("ALTER SYSTEM SET security.authentication = 'scram-sha-256'")

        page.on("pageerror", lambda error: faults.append(error.message))
        page.on("request", lambda request: requested.add(request.url.split("/")[2]))
        page.goto(f"http://127.0.0.1:{port}/")
        for password in ("wrong", "right"):
            page.get_by_label("Password").fill(password)
            page.get_by_role("button", name="Log in").click()
            if password == "wrong":
                expect(page.locator("#login-error")).to_contain_text("Password authentication failed")
        expect(page.locator("#health")).to_contain_text("The cluster is healthy: all 3 nodes answer")
        expect(page.locator("#version")).to_have_text(f"Cluster version {NEWEST.label}")
        expect(page.locator("#nodes .facts").first).to_contain_text(f"release {__version__}")
        expect(page.locator("#backups")).to_contain_text("Last backup")
        expect(page.locator("#backups")).to_contain_text("Can be restored")

        third = page.locator(".node", has_text="Node 3")
        cluster.nodes[3].kill()
        expect(third).to_have_class(re.compile("down"))
        expect(third).to_have_css("border-top-color", "rgb(198, 40, 40)")
        expect(page.locator("#health")).to_contain_text("node 3 does not answer")
        photograph(page, "degraded")
        cluster.nodes[3].start()
        expect(third).not_to_have_class(re.compile("down"))
        expect(page.locator("#health")).to_contain_text("healthy")

        costly = page.locator("#statements .row", has_text="WHERE tag = $1")
        expect(costly).to_contain_text("plans made: first 1")
        costly.get_by_role("button", name="Plan").click()
        expect(costly.locator(".advice")).to_contain_text(f'CREATE INDEX ON public."{MARKUP}" (tag)')

        page.locator("[name=minutes]").select_option(label="The last 5 minutes")
        page.locator("[name=order]").select_option(label="Keys read for each row")
        page.get_by_label("Filter").fill(f"{MARKUP} nothing")
        expect(page.locator("#statements .note")).to_have_text("No statement matches.")
        page.get_by_label("Filter").fill(f"{MARKUP} select")
        expect(page.locator("#statements .row").first).to_contain_text(re.compile("tag = .* keys read for each row"))
        photograph(page, "statements")

        slow = threads.submit(other.execute, f"SELECT pg_sleep(100), '{MARKUP}'")
        running = page.locator("#sessions .row", has_text="pg_sleep")
        expect(running).to_contain_text(MARKUP)
        page.set_viewport_size({"width": 380, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") <= 380
        photograph(page, "narrow")
        running.get_by_role("button", name="Cancel").click()
        with pytest.raises(psycopg.errors.QueryCanceled):
            slow.result(60)
    assert (faults, requested, page.evaluate("window.broken")) == ([], {f"127.0.0.1:{port}"}, None)
    assert page.evaluate(SHOW_EQUAL_ROWS) == 2
    assert page.locator("main script, main img").count() == 0
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password")).to_be_visible()


@pytest.mark.slow
def test_an_operator_sees_a_standby_and_backups_that_fail(tmp_path: Path, port: int, page: Page) -> None:
    first = ServerProcess(tmp_path / "first")
    second = ServerProcess(tmp_path / "second", arguments=("--metrics-port", str(port)))
    place, role, faults = tmp_path / "place", page.locator("#role"), []
    page.on("pageerror", lambda error: faults.append(error.message))
    with ExitStack() as undo:
        for node in (first, second):
            undo.callback(node.kill)
            node.start()
        command_at(first, "backup", "create", place).check_returncode()
        command_at(second, "standby", "follow", place, "--delay", "1s").check_returncode()
        page.goto(f"http://127.0.0.1:{port}/")
        page.get_by_role("button", name="Log in").click()
        expect(role).to_contain_text(f"It follows {place}. It has the commits up to")
        expect(page.locator("#backups")).to_contain_text("no backups until it is promoted")
        expect(page.locator("#backups .note")).to_be_hidden()
        photograph(page, "standby")
        place.rename(tmp_path / "away")
        expect(role).to_have_class("bad")
        photograph(page, "standby-failing")
        (tmp_path / "away").rename(place)

        command_at(second, "standby", "promote", "--take-over").check_returncode()
        expect(role).to_be_hidden()
        expect(page.locator("#backups")).to_contain_text("Can be restored")
        photograph(page, "backups")
        command_at(first, "backup", "create", place, "--take-over").check_returncode()
        with second.connect() as connection:
            connection.execute("ALTER SYSTEM SET backup.every = '1s'")
        expect(page.locator("#backups")).to_contain_text("another cluster")
        command_at(second, "standby", "demote", "--no-backup").check_returncode()
        expect(role).to_contain_text("This cluster is demoted")
        photograph(page, "demoted")
    assert faults == []


@pytest.mark.slow
def test_the_form_takes_no_password_that_would_travel_in_clear(page: Page) -> None:
    static = Path(shardforge.__file__).parent / "server" / "web" / "static"
    page.route("**/*", lambda route: route.fulfill(path=static / (route.request.url.split("/")[-1] or "index.html")))
    page.goto("http://node.invalid/")
    expect(page.get_by_label("Password")).to_be_disabled()
    expect(page.locator("#login-error")).to_contain_text("https://")
    for origin in ("https://node.invalid/", "http://127.0.0.1/"):
        page.goto(origin)
        expect(page.get_by_label("Password")).to_be_visible()
        expect(page.get_by_label("Password")).to_be_enabled()
