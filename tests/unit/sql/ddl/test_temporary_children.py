"""A temporary table that inherits from a lasting one has its rows for its own session only."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of
from tests.peers import until


@asynccontextmanager
async def two_sessions_with_a_child_each():
    async with running_node() as node:
        first, second, third = session_of(node), session_of(node), session_of(node)
        await run(first, "CREATE TABLE parent (a int)")
        await run(first, "CREATE VIEW seen AS SELECT a FROM parent")
        await run(first, "INSERT INTO parent VALUES (0)")
        for number, session in enumerate((first, second), 1):
            await run(session, "CREATE TEMP TABLE child (b int) INHERITS (parent)")
            await run(session, f"INSERT INTO child VALUES ({number}, {number})")
        yield first, second, third


@pytest.mark.parametrize("source", ["parent", "seen"])
async def test_a_query_has_the_rows_of_its_own_child_only(source):
    async with two_sessions_with_a_child_each() as sessions:
        found = [await run(session, f"SELECT a FROM {source} ORDER BY a") for session in sessions]
        assert found == [[(0,), (1,)], [(0,), (2,)], [(0,)]]


@pytest.mark.parametrize(
    ("change", "left"),
    [
        ("UPDATE parent SET a = a + 10", [(11, 1)]),
        ("UPDATE seen SET a = a + 10", [(11, 1)]),
        ("DELETE FROM parent", []),
        ("MERGE INTO parent USING (SELECT) s ON true WHEN MATCHED THEN DELETE", []),
        ("TRUNCATE parent", []),
    ],
)
async def test_a_change_leaves_the_child_of_another_session_alone(change, left):
    async with two_sessions_with_a_child_each() as (first, second, _):
        await run(first, change)
        assert await run(first, "SELECT * FROM child") == left
        assert await run(second, "SELECT * FROM child") == [(2, 2)]


async def test_temporary_tables_of_an_ordinary_role_are_discarded_and_go_with_its_session(node):
    admin = session_of(node)
    await run(admin, "CREATE ROLE worker LOGIN")
    worker = Session(node.instance, user="worker", database="shardforge")
    for ending in ("DISCARD TEMP", "DISCARD ALL"):
        await run(worker, "CREATE TEMP TABLE scratch (a int)")
        await run(worker, ending)
    await run(worker, "CREATE TEMP TABLE scratch (a int)")
    await worker.close()
    await until(lambda: all(table.name != "scratch" for table in admin.catalog.tables()))
    await run(admin, "DROP ROLE worker")
