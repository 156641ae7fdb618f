"""EXPLAIN takes the options of PostgreSQL 16 and 17, and checks their values."""

from __future__ import annotations

from tests.inprocess import failure, run, running_node, session_of


async def test_newer_options_leave_the_plan_as_it_is():
    async with running_node() as node:
        session = session_of(node)
        plan = await run(session, "EXPLAIN SELECT 1")
        for options in ("GENERIC_PLAN true", "MEMORY", "SERIALIZE NONE", "SERIALIZE off"):
            assert await run(session, f"EXPLAIN ({options}) SELECT 1") == plan
        for form in ("", "TEXT", "BINARY"):
            assert "Execution Time" in (await run(session, f"EXPLAIN (SERIALIZE {form}, ANALYZE) SELECT 1"))[-1][0]
        for options in ("SERIALIZE", "SERIALIZE json, ANALYZE", "FORMAT binary"):
            assert (await failure(session, f"EXPLAIN ({options}) SELECT 1")).sqlstate == "22023"
