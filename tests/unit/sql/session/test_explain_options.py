"""EXPLAIN takes the options of PostgreSQL 16 and 17, and checks their values."""

from __future__ import annotations

from tests.inprocess import failure, run, running_node
from tests.wire import SYNC, TRUSTING, Wire, bind, execute, parse, query


async def test_newer_options_leave_the_plan_as_it_is(session):
    plan = await run(session, "EXPLAIN SELECT 1")
    for options in ("GENERIC_PLAN true", "MEMORY", "SERIALIZE NONE", "SERIALIZE off"):
        assert await run(session, f"EXPLAIN ({options}) SELECT 1") == plan
    for form in ("", "TEXT", "BINARY"):
        assert "Execution Time" in (await run(session, f"EXPLAIN (SERIALIZE {form}, ANALYZE) SELECT 1"))[-1][0]
    for options in ("SERIALIZE", "SERIALIZE json, ANALYZE", "FORMAT binary"):
        assert (await failure(session, f"EXPLAIN ({options}) SELECT 1")).sqlstate == "22023"


async def test_a_generic_plan_needs_no_values():
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (a int PRIMARY KEY, b int)"))
        for sql in ("SELECT b FROM t WHERE a = 1 / $1", "DELETE FROM t WHERE a = $1", "INSERT INTO t VALUES ($1)"):
            _, _, *plan = await client.ask(parse(f"EXPLAIN {sql}"), bind(values=[b"7"]), execute(), SYNC)
            generic = await client.ask(query(f"EXPLAIN (GENERIC_PLAN) {sql}"))
            assert [line.replace("$1", "7") for line in generic] == ["T", *plan]
        for options, sqlstate in (("", "22012"), ("off", "42P02"), (", ANALYZE", "22023")):
            error, _ = await client.ask(query(f"EXPLAIN (GENERIC_PLAN {options}) SELECT $1 + 1 / 0"))
            assert error.startswith(f"ERROR {sqlstate}")
