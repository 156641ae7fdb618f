"""The HTTP port: probes, and the console's requests as a browser would send them."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager
from dataclasses import replace
from urllib.parse import urlencode

import aiohttp
import asyncpg
import pytest

from shardforge.config.sections import AUTO_PORT
from shardforge.server.web import site
from shardforge.server.web.rates import Readings, quantile, series
from shardforge.sql.session.cluster.activity import samples_of_others
from shardforge.sql.session.cluster.statements import begin_minute
from shardforge.telemetry.counters import LATENCY_BOUNDS, SAMPLES_MAX, Sample
from shardforge.telemetry.statement_metrics import Example, Identity
from shardforge.telemetry.statement_tallies import EXAMPLES_SIZE_MAX, StatementTable
from shardforge.versions import OLDEST
from tests.inprocess import MEMORY
from tests.pairs import pair
from tests.three_nodes import until

WATCHED = replace(MEMORY, monitoring=replace(MEMORY.monitoring, metrics_port=AUTO_PORT))


class Tab:
    def __init__(self, http):
        self.http, self.token = http, ""

    async def ask(self, path, body=None, **headers):
        method, headers = "GET" if body is None else "POST", {"Authorization": f"Bearer {self.token}", **headers}
        async with self.http.request(method, path, json=body, headers=headers) as response:
            return response.status, await (response.json() if path.startswith("/api/") else response.text())

    async def statements(self, **chosen):
        """The calls of each, and the keys that it has read for each row."""
        _, answer = await self.ask(f"/api/statements?{urlencode(chosen)}")
        return [(one["text"], one["calls"], one["keys_per_row"]) for one in answer]

    async def log_in(self, user, password=""):
        status, answer = await self.ask("/api/login", {"user": user, "password": password})
        self.token = answer.get("token", "")
        return status


@asynccontextmanager
async def console():
    async with pair(WATCHED) as both, aiohttp.ClientSession(f"http://127.0.0.1:{both.other.http_port}") as http:
        yield both, Tab(http)


async def test_only_a_superuser_sees_tenants():
    async with console() as (both, tab):
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE ann LOGIN; CREATE TABLE t (a text) WITH (shard_key = 'a')")
        await admin.execute("INSERT INTO t VALUES ('acme'); GRANT SELECT ON t TO ann")
        assert (await tab.ask("/api/tenants", {}))[0] == 401
        await tab.log_in("ann")
        assert (await tab.ask("/api/tenants", {}))[0] == 403
        await tab.log_in("shardforge")
        _, found = await tab.ask("/api/tenants", {})
        assert [(one["value"], one["table"], one["share"]) for one in found["largest"]] == [("acme", "public.t", 1)]


async def test_a_node_that_stops_is_unready_first_and_serves_until_its_pools_have_gone():
    async with console() as (both, tab):
        assert [(await tab.ask(path))[0] for path in ("/readyz", "/livez", "/metrics", "/", "/x")] == [200] * 4 + [404]
        pool = await both.connect()
        await pool.execute("ALTER SYSTEM SET cluster.unready_sec = 0")
        await pool.execute("ALTER SYSTEM SET cluster.drain_sec = 60")
        lingering = asyncio.create_task(both.other.linger())
        await until(lambda: both.other.sessions.stopping)
        assert [(await tab.ask(path))[0] for path in ("/readyz", "/livez")] == [503, 200]
        assert (await pool.fetchval("SELECT 1"), lingering.done()) == (1, False)
        await pool.close()
        await until(lingering.done)


async def test_a_role_sees_and_cancels_only_what_it_may_in_sql():
    async with console() as (both, tab):
        admin, holder = await both.connect_to_leader(), await both.connect_to_leader()
        await admin.execute("CREATE ROLE ann LOGIN; CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1)")
        await holder.execute("BEGIN; LOCK t")
        waiting = asyncio.create_task(admin.execute("TRUNCATE t"))
        await until(both.somebody_waits)
        assert await tab.log_in("shardforge") == 200
        seen = {one["text"]: one for one in (await tab.ask("/api/sessions"))[1]}
        assert seen["TRUNCATE t"]["waits_for"] == [holder.get_server_pid()]
        signal = {"pid": admin.get_server_pid(), "began": seen["TRUNCATE t"]["began"]}
        identity = (await tab.ask("/api/statements"))[1][0]["identity"]

        ann = Tab(tab.http)
        await ann.log_in("ann")
        assert await ann.ask("/api/sessions") == await ann.ask("/api/statements") == (200, [])
        assert (await ann.ask("/api/backups"))[0] == (await ann.ask("/api/signal", signal))[0] == 403
        assert (await ann.ask("/api/plan", identity))[1]["sqlstate"] == "42704"

        assert (await tab.ask("/api/signal", signal | {"began": 1}))[1]["sqlstate"] == "55000"
        assert await tab.ask("/api/signal", signal) == (200, {"done": True})
        with pytest.raises(asyncpg.QueryCanceledError):
            await waiting


async def test_statements_of_all_nodes_are_filtered_windowed_and_ordered_by_their_keys():
    scan, by_key = "SELECT a FROM item ORDER BY b OFFSET $1", "SELECT b FROM item WHERE a = $1"
    async with console() as (both, tab):
        later = both.other.clock.monotonic_ns() // (60 * 10**9) + 100
        for node in (both.node, both.other):  # so that no real minute begins during the test
            await begin_minute(node.telemetry.statements, later - 1)
        here, there = await both.connect_to_leader(), await both.connect()
        await here.execute("CREATE TABLE item (a int PRIMARY KEY, b int)")
        await here.execute("INSERT INTO item SELECT g, g / 2 FROM generate_series(0, 99) g")
        await here.execute("CREATE FUNCTION items() RETURNS int8 LANGUAGE sql RETURN (SELECT sum(b) FROM item)")
        with pytest.raises(asyncpg.DivisionByZeroError):
            await here.execute("SELECT 1 / (99 - a) FROM item")
        for connection in (here, there):
            await connection.fetch(by_key, 7)
            await connection.fetch(scan, 98)
        await here.execute("SELECT items()")
        await tab.log_in("shardforge")
        found = await tab.statements(words="ITEM select", order="keys")
        assert found[:3] == [("SELECT items()", 1, 100), (scan, 2, 50), (by_key, 2, 1)]
        assert await tab.statements(words="item.*") == await tab.statements(words="item nothing") == []

        for node in (both.node, both.other):
            await begin_minute(node.telemetry.statements, later)
            await begin_minute(node.telemetry.statements, later + 2)
        await here.fetch(scan, 100)
        assert await tab.statements(words="item", minutes=1) == [(scan, 1, 100)]
        assert (scan, 3, 75) in await tab.statements(words="item", minutes=5)
        for wrong in ("minutes=61", "minutes=x", "order=x", "other=1", "words=" + "x" * 201):
            assert (await tab.ask(f"/api/statements?{wrong}"))[1]["sqlstate"] == "22023"


async def plan_of(tab, words):
    [statement] = (await tab.ask(f"/api/statements?{urlencode({'words': words})}"))[1]
    return (await tab.ask("/api/plan", statement["identity"]))[1]


async def test_every_statement_with_a_plan_shows_it_without_its_constants():
    statements = {
        "current_date": "SELECT a FROM t WHERE d > current_date - 4711",
        "case": "SELECT sum(CASE WHEN f THEN 4711 ELSE 0 END) FROM t",
        "json_build": "SELECT json_build_object('4711', a) FROM t",
        "concat": "SELECT a FROM t WHERE concat(c, '4711') = c",
        "plus": "SELECT a AS plus FROM t WHERE b = 4711 + 3",
        "ranged": "SELECT a AS ranged FROM t WHERE b > 4711",
        "named select $1": "PREPARE q(int) AS SELECT a AS named FROM t WHERE b = $1; EXECUTE q(4711)",
        "declare": "BEGIN; DECLARE c CURSOR FOR SELECT a FROM t WHERE b = 4711; COMMIT",
        "kept": "CREATE TABLE kept AS SELECT a FROM t WHERE b = 4711",
        "long_one": f"SELECT a AS long_one FROM t WHERE c = '{'4711' * 5000}'",
        "from ruled": "DELETE FROM ruled WHERE a = 4711",
    }
    async with console() as (both, tab):
        there = await both.connect_to_leader()
        await there.execute("CREATE TABLE t (a int PRIMARY KEY, b int, c text, d date, f bool, doc jsonb)")
        await there.execute("INSERT INTO t SELECT g, g, g FROM generate_series(1, 3000) g; ANALYZE")
        await there.execute("CREATE TABLE ruled (a int); CREATE ROLE ann LOGIN IN ROLE pg_monitor")
        await there.execute("CREATE RULE r AS ON DELETE TO ruled DO INSTEAD UPDATE t SET f = true")
        await tab.log_in("shardforge")
        plans = {}
        for words, statement in statements.items():
            await there.execute(statement)
            found = plans[words] = await plan_of(tab, words)
            assert "Scan on t" in str(found), found
            assert not re.search(r"471\d", re.sub(r"\(cost=.*?\)", "", str(found))), found
        index = "CREATE INDEX ON public.t (b); -- in database shardforge"
        assert [words for words in plans if plans[words]["indexes"] == [index]] == [*statements][4:9]

        await there.execute("SELECT a AS keyed FROM t WHERE doc ->> 'secret' = 'x'")
        assert "((doc ->> 'secret'))" in (await plan_of(tab, "keyed"))["indexes"][0]
        await tab.log_in("ann")
        assert "secret" not in str(await plan_of(tab, "keyed"))
        assert (await plan_of(tab, "plus"))["indexes"] == [index]


async def test_a_plan_is_made_with_the_types_settings_and_tables_of_its_run():
    async with console() as (both, tab):
        there = await both.connect_to_leader()
        await there.execute("CREATE TABLE t (a int PRIMARY KEY, b int, d date)")
        await there.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 3000) g; ANALYZE")
        await tab.log_in("shardforge")
        await there.execute("PREPARE q(int, int) AS SELECT a AS typed FROM t WHERE b = $1 + $2")
        await there.execute("SET DateStyle = 'ISO, DMY'")
        await there.execute("SELECT a AS dated FROM t WHERE d = '31/12/2020'")
        await there.execute("CREATE TEMP TABLE copied AS SELECT a FROM t WHERE b = 1")
        await there.execute("CREATE TEMP TABLE t (b int)")
        await there.execute("SELECT a AS qualified FROM public.t WHERE b = 1")
        await there.execute("SELECT b AS hidden FROM t WHERE b = 1")
        await there.execute("EXPLAIN UPDATE t AS carried SET b = 2 WHERE b = 1")
        plans = {one: await plan_of(tab, one) for one in ("typed", "dated", "copied", "qualified", "hidden", "carried")}
        assert [one for one in plans if "Scan on t" in str(plans[one])] == ["typed", "dated", "copied", "qualified"]


async def test_planning_for_another_role_shows_no_constant_in_an_error_and_runs_no_function():
    async with console() as (both, tab):
        there = await both.connect_to_leader()
        await there.execute("CREATE ROLE ann LOGIN IN ROLE pg_monitor; CREATE SEQUENCE secret; CREATE TABLE t (a int)")
        function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN {}; END'"
        await there.execute(function.format("RETURN 1"))
        await there.execute("CREATE DOMAIN checked AS int CHECK (f(VALUE) = 1)")
        await there.execute("SELECT a AS called FROM t WHERE a IN (f(1), '2'::checked) AND '{3}'::checked[] IS NULL")
        await there.execute("SELECT 'secret'::regclass AS named")
        await there.execute(f"DROP SEQUENCE secret; {function.format('RAISE division_by_zero')}")
        await tab.log_in("shardforge")
        assert '"secret" does not exist' in str(await plan_of(tab, "named"))
        await tab.log_in("ann")
        assert "cannot be planned" not in str(await plan_of(tab, "called"))
        assert re.findall("secret|42P01", str(await plan_of(tab, "named"))) == ["42P01"]


def test_the_longest_examples_give_way_and_dropped_ones_free_their_room():
    table = StatementTable()
    tallies = [table.tally(Identity("1", "d", number), "", "") for number in range(4)]
    for tally, share in zip(tallies, (0.1, 0.45, 0.4, 0.2), strict=True):
        table.keep_example(tally, Example("x" * int(share * EXAMPLES_SIZE_MAX), {}, ()))
    assert [tally.example is not None for tally in tallies] == [True, False, True, True]
    table.drop([tallies[2]])
    table.keep_example(tallies[1], Example("x" * (EXAMPLES_SIZE_MAX // 2), {}, ()))
    assert tallies[1].example is not None
    table.keep_example(tallies[0], Example("", {"search_path": "x" * (EXAMPLES_SIZE_MAX // 8)}, (23,) * 65535))
    assert [tally.example is not None for tally in tallies] == [True, False, False, True]


async def test_during_an_upgrade_only_new_readings_are_converted_to_the_present_buckets(monkeypatch):
    async with pair() as both:
        asker, buckets = both.other.instance, len(LATENCY_BOUNDS) + 1
        monkeypatch.setattr(asker.membership.calls, "are_understood", lambda method: method.since == OLDEST)
        both.node.telemetry.samples.clear()
        both.node.telemetry.sample(1)
        both.node.telemetry.sample(2)
        found = (await samples_of_others(asker, 1))[both.node.id]
        assert (found[0].moment, len(found[0].latencies)) == (2, buckets)


async def test_a_token_ends_with_its_password_its_role_or_a_logout():
    async with console() as (both, tab):
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE ann LOGIN PASSWORD 'a'")
        await admin.execute("ALTER SYSTEM SET security.rules = 'host all ann all md5; host all all all trust'")
        assert (await tab.ask("/api/overview"))[0] == await tab.log_in("ann", "wrong") == 401
        for ending in ("ALTER ROLE ann PASSWORD 'a'", "", "ALTER ROLE ann NOLOGIN"):
            assert await tab.log_in("ann", "a") == (await tab.ask("/api/overview"))[0] == 200
            await (admin.execute(ending) if ending else tab.ask("/api/logout", {}))
            assert (await tab.ask("/api/overview"))[0] == 401


async def test_every_request_with_an_ended_token_gets_the_reason():
    """The page sends several requests at once, and shows the refusal that arrives first."""
    async with console() as (both, tab):
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE ann LOGIN")
        assert await tab.log_in("ann", "") == 200
        await admin.execute("ALTER ROLE ann NOLOGIN")
        status, answer = first = await tab.ask("/api/overview")
        assert status == 401
        assert "the role, its password or the access rules have changed" in str(answer)
        await admin.execute("ALTER ROLE ann LOGIN")
        assert await tab.ask("/api/sessions") == first


async def test_another_site_cannot_make_a_browser_act():
    async with console() as (_, tab):
        login = {"user": "shardforge"}
        assert (await tab.ask("/api/login", login, Origin="http://other.test"))[0] == 403
        assert (await tab.ask("/api/login", login, Host="other.test", Origin="http://other.test"))[0] == 401
        async with tab.http.post("/api/login", data='{"user": "shardforge"}') as form:
            assert form.status == 400
        async with tab.http.post("/api/login", json=login) as answer:
            assert (answer.status, answer.cookies) == (200, {})
            assert "frame-ancestors 'none'" in answer.headers["Content-Security-Policy"]


async def test_a_body_that_is_too_deep_or_wrongly_compressed_is_the_clients_fault():
    async with console() as (_, tab):
        for body, more in ((b'{"x":' + b"[" * 16_000, {}), (b"no gzip at all", {"Content-Encoding": "gzip"})):
            headers = {"Content-Type": "application/json", "Connection": "close", **more}
            async with tab.http.post("/api/login", data=body, headers=headers) as answer:
                assert answer.status == 400


async def test_a_request_that_never_ends_is_closed(monkeypatch):
    monkeypatch.setattr(site, "HEADER_SECONDS", 0.2)
    monkeypatch.setattr(site, "BODY_SECONDS", 0.1)
    half_body = b" HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{"
    answers = {
        b"GET / HTTP/1.1\r\nHost: a\r\n": b"",
        b"POST /api/login" + half_body: b"HTTP/1.1 408",
        b"GET /livez" + half_body: b"HTTP/1.1 200",
    }
    async with pair(WATCHED) as both, asyncio.timeout(30):
        for request, answer in answers.items():
            reader, writer = await asyncio.open_connection("127.0.0.1", both.other.http_port)
            writer.write(request)
            assert (await reader.read())[:12] == answer
            writer.close()


def test_rates_are_added_over_processes_also_where_one_has_missed_a_reading():
    def sample(moment, count):
        return Sample(moment, 2, count, 0, [0, count, *[0] * (len(LATENCY_BOUNDS) - 1)])

    found = series([[sample(1, 0), sample(2, 50), sample(3, 50)], [sample(1, 0), sample(3, 200)], []])
    assert (found["time"], found["statements"], found["connections"]) == ([10, 15], [10, 20], [2, 4])
    assert found["p50"] == [0.175, 0.175]
    assert (quantile([0, 0], 0.5), quantile([0] * len(LATENCY_BOUNDS) + [1], 0.99)) == (None, 3_600_000)


def test_the_readings_of_a_process_outlast_it_for_an_hour_and_its_restart_is_no_negative_rate():
    def samples(first, *counts):
        return [Sample(first + at, 0, count, 0, [0] * (len(LATENCY_BOUNDS) + 1)) for at, count in enumerate(counts)]

    def commits(own, answering):
        return series(readings.with_own(samples(1, *[0] * own), answering))["commits"]

    readings = Readings()
    readings.add({2: samples(1, 0, 50)}, 2)
    readings.add({2: samples(2, 50, 150)}, 3)
    assert (readings.known_until([2]), readings.known_until([2, 3])) == (3, 0)
    assert (commits(4, [2]), commits(4, [])) == ([10, 20], [10, 20, 0])
    readings.add({2: samples(5, 10, 20)}, 6)
    assert commits(6, [2]) == [10, 20, 0, 1, 2]
    readings.add({}, 6 + SAMPLES_MAX)
    assert readings.known_until([2]) == 0
