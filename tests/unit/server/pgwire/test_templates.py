"""What a client binds again and again is looked up once, until something has changed that it depends on."""

from __future__ import annotations

from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import run, running_node, session_of
from tests.wire import SYNC, TRUSTING, Wire, bind, describe, execute, parse, query

READ = bind("", "s") + describe("P") + execute() + SYNC

node = async_fixture(lambda: running_node(TRUSTING))


async def test_a_prepared_statement_is_planned_once_after_ddl(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (id int PRIMARY KEY, a int)"))
        await client.ask(query("INSERT INTO t VALUES (1, 5)"))
        await client.ask(parse("SELECT a FROM t WHERE id = 1", "s") + SYNC)
        assert await client.ask(READ) == ["2", "T", "D 5", "C SELECT 1", "Z I"]
        await client.ask(query("ALTER TABLE t ADD b int"))
        assert await client.ask(READ) == ["2", "T", "D 5", "C SELECT 1", "Z I"]
        planned = node.telemetry.plan_cache_misses_total
        for _ in range(3):
            assert await client.ask(READ) == ["2", "T", "D 5", "C SELECT 1", "Z I"]
        assert node.telemetry.plan_cache_misses_total == planned


async def test_what_fetch_and_execute_return_is_what_they_name_now(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("PREPARE p AS SELECT 7"))
        await client.ask(query("BEGIN"))
        await client.ask(query("DECLARE c CURSOR FOR SELECT 1, 2"))
        await client.ask(parse("FETCH ALL FROM c", "s") + parse("EXECUTE p", "e") + SYNC)
        assert await client.ask(READ) == ["2", "T", "D 1,2", "C FETCH 1", "Z T"]
        await client.ask(query("CLOSE c; DECLARE c CURSOR FOR SELECT 3"))
        assert await client.ask(READ) == ["2", "T", "D 3", "C FETCH 1", "Z T"]
        await client.ask(query("DEALLOCATE p; PREPARE p AS SELECT 8, 9"))
        asked = bind("", "e") + describe("P") + execute() + SYNC
        assert await client.ask(asked) == ["2", "T", "D 8,9", "C SELECT 1", "Z T"]


async def test_execute_plans_once_after_ddl() -> None:
    async with running_node() as node:
        session, planned = session_of(node), []
        await run(session, "CREATE TABLE t AS SELECT 1 AS a")
        await run(session, "PREPARE p AS SELECT a FROM t")
        await run(session, "ALTER TABLE t ADD b int")
        for _ in range(3):
            before = node.telemetry.plan_cache_misses_total
            assert await run(session, "EXECUTE p") == [(1,)]
            planned.append(node.telemetry.plan_cache_misses_total - before)
        assert planned == [1, 0, 0]


async def test_what_a_template_depends_on_is_seen(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (id int PRIMARY KEY, d date)"))
        await client.ask(query("INSERT INTO t VALUES (1, '2024-02-29')"))
        await client.ask(parse("SELECT * FROM t WHERE id = 1", "s") + SYNC)
        assert await client.ask(READ) == ["2", "T", "D 1,2024-02-29", "C SELECT 1", "Z I"]
        await client.ask(query("SET datestyle = 'German'"))
        assert await client.ask(READ) == ["2", "T", "D 1,29.02.2024", "C SELECT 1", "Z I"]
        await client.ask(query("DEALLOCATE s"))
        assert await client.ask(READ) == ['ERROR 26000 prepared statement "s" does not exist', "Z I"]
        await client.ask(parse("SELECT 7", "s") + SYNC)
        assert await client.ask(READ) == ["2", "T", "D 7", "C SELECT 1", "Z I"]
        await client.ask(parse("SELECT * FROM t", "all") + SYNC)
        await client.ask(query("ALTER TABLE t ADD COLUMN n int"))
        changed = ["ERROR 0A000 cached plan must not change result type", "Z I"]
        assert await client.ask(bind("", "all") + execute() + SYNC) == changed


async def test_names_of_new_objects_are_shown(node: Node) -> None:
    async with await Wire.connect(node) as client:
        for name in ("one", "two"):
            await client.ask(query(f"CREATE TABLE {name} ()"))
            await client.ask(query(f"CREATE TYPE {name}_type AS (a int)"))
            shown = await client.ask(query(f"SELECT '{name}'::regclass, '{name}_type'::regtype"))
            assert f"D {name},{name}_type" in shown
