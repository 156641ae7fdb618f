"""A node forgets relations that are gone, and nothing about those that are there."""

from __future__ import annotations

import pytest

from shardforge.sql.session.ddl import leftovers
from tests.inprocess import run, run_script, running_node, session_of

USE = "CREATE TABLE t (id serial, k int UNIQUE); INSERT INTO t (k) VALUES (1); SELECT * FROM t WHERE k = 1"


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT; DROP TABLE t"])
async def test_relations_that_come_and_go_leave_nothing(monkeypatch, end):
    monkeypatch.setattr(leftovers, "SPARE", 10)
    async with running_node() as node:
        session, other, catalog = session_of(node), session_of(node), node.instance.catalog
        await run_script(session, "CREATE TABLE kept (id serial); INSERT INTO kept DEFAULT VALUES")
        await run_script(other, "BEGIN; CREATE TABLE begun (id serial); INSERT INTO begun DEFAULT VALUES")
        for _ in range(60):
            await run_script(session, f"BEGIN; {USE}; {end}")
        memories = [
            node.instance.usage.counts,
            catalog.redefined,
            catalog.row_numbers.blocks,
            *catalog.sequences.memories(),
        ]
        assert sum(map(len, memories)) < 40
        assert session.catalog.table(None, "kept", ["public"]).id in catalog.redefined
        assert await run(session, "SELECT n_tup_ins FROM pg_stat_user_tables") == [(1,)]
        assert await run(session, "INSERT INTO kept DEFAULT VALUES RETURNING id") == [(2,)]
        assert await run(other, "INSERT INTO begun DEFAULT VALUES RETURNING id") == [(2,)]
