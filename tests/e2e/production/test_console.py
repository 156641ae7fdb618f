"""The console in Chromium. With SCREENSHOTS set to a folder, the tests leave pictures there.

The tests share a browser and a cluster, and each leaves that healthy.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg
import pytest
from playwright.sync_api import Page, expect, sync_playwright

import shardforge
from shardforge import __version__
from shardforge.versions import NEWEST
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command_at
from tests.e2e.partitions import Proxies
from tests.e2e.servers import ServerProcess, free_port

CHROMIUM = shutil.which("chromium")
MARKUP = "<script>window.broken=1</script><img src=x onerror=broken=1>"
ROWS = 4000
SHOW_EQUAL_ROWS = """async () => {
  const { element, showRows } = await import("./static/page.js"), list = element("div");
  for (const round of [1, 2, 3]) showRows(list, ["same", "same"], String, () => element("p"), () => {});
  return list.children.length;
}"""
PIXELS_OF_COLOUR = """([chart, colour]) => {
  const canvas = document.querySelector(`${chart} canvas`);
  const data = canvas?.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data ?? [];
  return data.filter((_, at) => at % 4 === 0 && colour.every((part, place) => data[at + place] === part)).length;
}"""
LIGHT_BLUE, DARK_BLUE = [0x2F, 0x6F, 0xDE], [0x6B, 0xA0, 0xF7]

pytestmark = [pytest.mark.e2e, pytest.mark.needs("chromium")]


class Cluster(ClusterProcesses):
    def status(self):
        """Asking needs an event loop, and Playwright has taken this thread's."""
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(super().status).result()


class BrokenStore(BaseHTTPRequestHandler):
    """An object store whose bucket `hangs` never answers. It refuses all other requests."""

    def refuse(self):
        if self.path.startswith("/hangs"):
            self.server.closing.wait(300)
        with suppress(OSError):
            self.send_error(403, explain=MARKUP)

    do_GET = do_HEAD = do_PUT = do_POST = refuse  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def store() -> Iterator[dict[str, str]]:
    """The environment that leads to it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), BrokenStore) as server:
        server.closing = threading.Event()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"}
        yield keys | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}", "AWS_ALLOW_HTTP": "true"}
        server.closing.set()
        server.shutdown()


@pytest.fixture(scope="module")
def network() -> Iterator[Proxies]:
    with closing(Proxies()) as made:
        yield made


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory, store, network) -> Iterator[ClusterProcesses]:
    settings = {"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "4", **STEADY, **store}
    with Cluster(tmp_path_factory.mktemp("console"), settings=settings, network=network) as made:
        for _ in range(3):
            made.add("--metrics-port", str(free_port()))
        made.settle()
        with made.connect() as client:
            client.execute(f'CREATE SCHEMA archive; CREATE TABLE "{MARKUP}" (tag text)')
            client.execute(f'CREATE TABLE archive."{MARKUP}" (id int PRIMARY KEY, tag text)')
            client.execute(f"""INSERT INTO archive."{MARKUP}" SELECT g, 't' || g FROM generate_series(1, {ROWS}) g""")
            client.execute("ANALYZE")
        yield made


@pytest.fixture
def cluster(shared_cluster, network) -> Iterator[ClusterProcesses]:
    shared_cluster.until(lambda status: status["health"] == "healthy")
    yield shared_cluster
    network.heal()
    for node in shared_cluster.nodes.values():
        node.start() if node.process is None else node.send(signal.SIGCONT)


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright, closing(playwright.chromium.launch(executable_path=CHROMIUM)) as made:
        yield made


@pytest.fixture
def page(browser) -> Iterator[Page]:
    """A tab in which no script may fail, and no user's text may become markup."""
    with closing(browser.new_page(viewport={"width": 1280, "height": 900})) as made:
        faults = []
        made.on("pageerror", lambda error: faults.append(error.message))
        yield made
        assert (faults, made.evaluate("window.broken"), made.locator("main script, main img").count()) == ([], None, 0)


def address_of(node: ServerProcess) -> str:
    return f"127.0.0.1:{node.arguments[-1]}"


def log_in(page: Page, node: ServerProcess) -> None:
    page.goto(f"http://{address_of(node)}/")
    page.get_by_role("button", name="Log in").click()
    expect(page.locator("#health")).to_contain_text("The cluster is healthy: all 3 nodes answer")


def card(page: Page, number: int):
    return page.locator(".node", has=page.locator("strong", has_text=f"Node {number}"))


def photograph(page: Page, name: str) -> None:
    if folder := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=Path(folder, f"{name}.png"), full_page=True)


def test_tenants_are_listed_on_request_and_their_values_stay_text(cluster, page):
    with cluster.connect() as client:
        client.execute("CREATE TABLE note (tenant text) WITH (shard_key = 'tenant')")
        client.execute("INSERT INTO note VALUES (%s)", [MARKUP])
    log_in(page, cluster.nodes[2])
    page.get_by_role("button", name="Find the busiest and the largest").click()
    expect(page.locator("#largest code")).to_have_text(f"'{MARKUP}'")
    expect(page.locator("#largest .row")).to_contain_text(re.compile(r"public.note in shardforge · shard \d+, led by"))
    expect(page.locator("#tenants .warning")).to_be_hidden()
    photograph(page, "tenants")
    with cluster.connect() as client:
        client.execute("DROP TABLE note")


def test_a_login_starts_one_poll_and_its_end_has_a_reason(cluster, page):
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    with cluster.nodes[1].connect() as admin:
        admin.execute("CREATE ROLE ann LOGIN PASSWORD 'right'")
        admin.execute("ALTER SYSTEM SET security.rules = 'host all ann all scram-sha-256; host all all all trust'")
        page.goto(f"http://{address_of(cluster.nodes[1])}/")
        expect(page.locator("#login")).to_contain_text("Leave it empty if the role has none")
        page.get_by_label("Role", exact=True).fill("ann")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Log in").click()
        expect(page.locator("#login-error")).to_contain_text("Password authentication failed")
        page.get_by_label("Password").fill("right")
        page.get_by_role("button", name="Log in").evaluate("button => { button.click(); button.click(); }")
        expect(page.locator("#version")).to_have_text(f"Cluster version {NEWEST.label}")
        assert sum(url.endswith("/api/login") for url in requests) == 2
        expect(page.locator("#nodes .facts").first).to_contain_text(f"release {__version__}")
        expect(page.locator("#nodes .caption").first).to_contain_text("shards, by number")
        expect(page.locator("#memory")).to_contain_text(re.compile("whether used or not: program .*, caches"))
        expect(page.locator("#backups")).to_contain_text("Not scheduled")
        expect(page.locator(".old")).to_have_count(0)
        admin.execute("ALTER ROLE ann PASSWORD 'other'")
        expect(page.locator("#login-error")).to_contain_text("its password or the access rules have changed")
        admin.execute("ALTER SYSTEM RESET security.rules")
        admin.execute("DROP ROLE ann")
    log_in(page, cluster.nodes[1])
    assert page.evaluate(SHOW_EQUAL_ROWS) == 2
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password")).to_be_visible()
    expect(page.locator("#login-error")).to_be_empty()
    assert {url.split("/")[2] for url in requests} == {address_of(cluster.nodes[1])}


def test_a_scan_ranks_by_its_keys_and_its_advice_runs_as_pasted(cluster, page):
    for node in cluster.nodes.values():
        with node.connect() as client:
            client.execute(f"""SELECT concat(id, 'x') FROM archive."{MARKUP}" WHERE tag = 't' || 2 + 3""")
    log_in(page, cluster.nodes[1])
    page.locator("[name=minutes]").select_option(label="The last 5 minutes")
    page.locator("[name=order]").select_option(label="Keys read per row")
    page.get_by_label("Filter").fill(f"{MARKUP} nothing")
    expect(page.locator("#statements .note")).to_have_text("No statement matches.")
    page.get_by_label("Filter").fill(f"{MARKUP} concat")
    scan = page.locator("#statements .row")
    expect(scan).to_contain_text(re.compile(f"3 calls .* {ROWS:,} keys read per row .* plans made: first 3"))
    scan.get_by_role("button", name="Plan").click()
    advice = scan.locator(".advice code")
    expect(advice).to_have_text(f'CREATE INDEX ON archive."{MARKUP}" (tag); -- in database shardforge')
    photograph(page, "plan")
    with cluster.connect() as client:
        client.execute(advice.text_content())
    expect(scan.locator("pre")).to_contain_text("Index Cond")
    expect(advice).to_have_count(0)


def test_a_blocker_has_the_age_of_its_transaction_and_a_cancel_names_its_session(cluster, page):
    log_in(page, cluster.nodes[1])
    rows, questions = page.locator("#sessions .row"), []
    page.on(
        "dialog", lambda asked: (questions.append(asked.message), asked.accept() if questions[1:] else asked.dismiss())
    )
    with ThreadPoolExecutor() as threads, ExitStack() as undo:
        last, waiter, holder = (undo.enter_context(node.connect()) for node in cluster.nodes.values())
        holder.execute("SELECT pg_advisory_lock(0)")
        waiter.execute("SELECT pg_advisory_lock(1)")
        behind = threads.submit(last.execute, "SELECT pg_advisory_xact_lock(1)")
        expect(rows.filter(has_text="waits for")).to_have_count(1)
        waiting = threads.submit(waiter.execute, f"SELECT pg_advisory_xact_lock(0), '{MARKUP}'")
        holder.execute("BEGIN; SELECT pg_sleep(3)")
        holder.execute("SELECT 1")
        expect(rows).to_contain_text(["SELECT 1", MARKUP, "xact_lock(1)"])
        assert float(rows.first.locator(".total").text_content().removesuffix(" s")) >= 3
        expect(rows.first).to_contain_text("last statement")
        photograph(page, "healthy")
        page.set_viewport_size({"width": 380, "height": 800})
        page.wait_for_function("() => document.documentElement.scrollWidth <= 380")
        photograph(page, "narrow")

        rows.nth(2).get_by_role("button", name="Cancel").click()
        rows.nth(1).get_by_role("button", name="Cancel").click()
        with pytest.raises(psycopg.errors.QueryCanceled):
            waiting.result(60)
        assert f"session {waiter.info.backend_pid}?" in questions[1]
        assert MARKUP in questions[1]
        waiter.close()
        behind.result(60)


def test_a_single_reading_is_visible_in_either_colour_scheme(cluster, page):
    rates = {name: [None] * 3 for name in ("connections", "commits", "errors", "statements", "p99")}
    page.route("**/api/rates", lambda route: route.fulfill(json={**rates, "time": [5, 10, 15], "p50": [None, 9, None]}))
    log_in(page, cluster.nodes[1])
    page.wait_for_function(PIXELS_OF_COLOUR, arg=["#chart-latency", LIGHT_BLUE])
    page.route("**/api/rates", lambda route: route.abort())
    expect(page.locator("#rates .data")).to_have_class(re.compile("old"))
    expect(page.locator("#rates .warning")).to_contain_text("The data shown is from")
    page.emulate_media(color_scheme="dark")
    page.wait_for_function(PIXELS_OF_COLOUR, arg=["#chart-latency", DARK_BLUE])
    photograph(page, "dark")


def test_backups_to_a_store_that_refuses_degrade_the_cluster(cluster, page):
    first, schedule = cluster.nodes[1], page.locator("#backups .schedule")
    page.clock.set_system_time(0)  # the browser's clock must not count
    log_in(page, first)
    with first.connect() as admin:
        try:
            admin.execute(f"ALTER SYSTEM SET backup.destination = '{cluster.folder / 'backup'}'")
            expect(schedule).to_contain_text("Can be restored")
            expect(schedule).to_contain_text(re.compile(r"Last backup (?!1\.0 s)[\d.]+ s ago"))
            admin.execute("ALTER SYSTEM SET backup.destination = 's3://refuses/shop'")
            expect(page.locator("#health")).to_have_text("The cluster is degraded: the scheduled backups fail.")
            expect(page.locator("#events .row").first).to_contain_text("the scheduled backups fail")
            expect(schedule.locator("p")).to_contain_text(["to s3://refuses/shop", "No backup has", "Failing since"])
            expect(page.locator("#backups")).not_to_contain_text("Last backup")
            expect(page.locator("#backups .row")).to_contain_text(re.compile(r"newest backup [\d.]+ s ago"))
            photograph(page, "failing-backups")
            assert command_at(first, "cluster", "status", "--check").returncode == 1
        finally:
            admin.execute("ALTER SYSTEM RESET backup.destination")
    expect(schedule).to_contain_text("Not scheduled")
    expect(page.locator("#health")).to_have_class("healthy")


@pytest.mark.slow
def test_backups_to_a_store_that_hangs_degrade_the_cluster(cluster, page):
    log_in(page, cluster.nodes[1])
    with cluster.nodes[1].connect() as admin:
        try:
            admin.execute("ALTER SYSTEM SET backup.destination = 's3://hangs/shop'")
            expect(page.locator("#backups")).to_contain_text("No backup has finished there yet")
            expect(page.locator("#health")).to_contain_text("the scheduled backups fail")
            expect(page.locator("#events .row").first).to_contain_text("the scheduled backups fail")
            expect(page.locator(".old")).to_have_count(0)
        finally:
            admin.execute("ALTER SYSTEM RESET backup.destination")
    expect(page.locator("#health")).to_have_class("healthy")


@pytest.mark.parametrize("hangs", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_page_whose_node_is_lost_is_greyed_out_and_dated(cluster, page, hangs):
    number = max(cluster.nodes.keys() - {cluster.controller()})
    node, health = cluster.nodes[number], page.locator("#health")
    log_in(page, node)
    failed = []
    page.on("requestfailed", lambda request: failed.append(request.url))
    node.send(signal.SIGSTOP) if hangs else node.kill()
    expect(health).to_contain_text(re.compile(rf"Node {number} at {address_of(node)}.* is from \d\d:\d\d:\d\d"))
    assert bool(failed) != hangs, "it does not wait for a request to time out"
    expect(page.locator("#nodes")).to_have_css("filter", "grayscale(1)")
    photograph(page, "hung-own-node" if hangs else "dead-own-node")
    if hangs:
        node.send(signal.SIGCONT)
        expect(health).to_have_class("healthy")
        expect(page.locator(".old")).to_have_count(0)
    else:
        node.start()
        expect(page.locator("#login-error")).to_contain_text("The node may have restarted")


@pytest.mark.slow
def test_the_load_and_the_events_of_a_dead_controller_stay(cluster, page):
    number = cluster.controller()
    survivor = cluster.nodes[min(cluster.nodes.keys() - {number})]
    with cluster.nodes[number].connect() as client:
        client.execute("SELECT pg_sleep(6)")  # the counters have been read once
        client.execute("SELECT pg_sleep(11)")
        client.execute("SELECT pg_sleep(7)")  # they have been read again, and collected
    before = [event["event"] for event in cluster.status()["events"]]
    cluster.nodes[number].kill()
    cluster.until(lambda status: status["serving_node"] not in (None, number))
    page.goto(f"http://{address_of(survivor)}/")
    with page.expect_response("**/api/rates") as rates:
        page.get_by_role("button", name="Log in").click()
    assert max(filter(None, rates.value.json()["p99"])) > 10_000
    expect(card(page, number)).to_have_css("border-top-color", "rgb(198, 40, 40)")
    expect(page.locator("#health")).to_contain_text(f"node {number} does not answer")
    for view in ("rates", "statements", "sessions"):
        expect(page.locator(f"#{view} .warning")).to_contain_text(
            f"Incomplete: there is no response from node {number}"
        )
    expect(page.locator("#events .row")).to_contain_text([f"node {number} does not answer", before[-1], before[0]])
    photograph(page, "dead-node")
    cluster.nodes[number].start()
    expect(page.locator("#health")).to_have_class("healthy")
    expect(page.locator(".warning:visible")).to_have_count(0)


@pytest.mark.slow
def test_a_node_that_is_cut_off_shows_what_it_knows_and_what_it_lacks(cluster, network, page):
    log_in(page, cluster.nodes[3])
    network.cut_off(3, {1, 2})
    expect(page.locator("#health")).to_contain_text("this node reaches no majority")
    expect(page.locator("#events .row")).to_contain_text(["node 3 reaches no majority", "node 3 joined"])
    expect(card(page, 1).locator(".state")).to_have_text("unknown")
    expect(page.locator("#backups")).to_contain_text("The state of the backups is unknown")
    for view in ("rates", "statements", "sessions"):
        expect(page.locator(f"#{view} .warning")).to_contain_text(re.compile("nodes 1, 2|The data shown is from"))
    photograph(page, "partition")
    network.heal()
    expect(page.locator("#health")).to_have_class("healthy")
    cluster.until(lambda status: "node 3 reaches a majority again" in str(status["events"]))
    expect(page.locator(".warning:visible")).to_have_count(0)


@pytest.mark.slow
def test_an_operator_sees_a_standby_and_backups_that_fail(tmp_path: Path, page: Page) -> None:
    port = free_port()
    first = ServerProcess(tmp_path / "first")
    second = ServerProcess(tmp_path / "second", arguments=("--metrics-port", str(port)))
    place, role = tmp_path / "place", page.locator("#role")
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
        expect(page.locator("#backups")).not_to_contain_text("Not scheduled")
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
