"""CREATE INDEX holds SHARE, which two transactions may have. They take turns, so that neither loses its index."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, session_of
from tests.locks import begin_waiting
from tests.three_nodes import Three

INDEXES = "SELECT indexname::text FROM pg_indexes WHERE tablename = 't' ORDER BY 1"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("CREATE INDEX one ON t (a)", "INSERT INTO t VALUES (1, 1)"),
        ("INSERT INTO t VALUES (1, 1)", "CREATE INDEX one ON t (a)"),
    ],
)
async def test_who_writes_and_builds_does_not_deadlock_with_another_builder(
    one: Session, other: Session, before: str, after: str
) -> None:
    await run(one, "CREATE TABLE t (a int, b int)")
    await run(one, "BEGIN")
    await run(one, before)
    building = await begin_waiting(other, "CREATE INDEX other ON t (b)")
    await run(one, after)
    await run(one, "COMMIT")
    await building
    assert await run(one, INDEXES) == [("one",), ("other",)]


async def test_an_index_is_built_beside_another_lock_in_share_mode(one: Session, other: Session) -> None:
    await run(one, "CREATE TABLE t (a int, b int)")
    await run_script(one, "BEGIN; LOCK t IN SHARE MODE")
    await run_script(other, "SET lock_timeout = '5s'; CREATE INDEX other ON t (b)")
    await run_script(one, "CREATE INDEX one ON t (a); COMMIT")
    assert await run(one, INDEXES) == [("one",), ("other",)]


@pytest.mark.slow
async def test_builders_at_different_nodes_keep_each_others_indexes(three: Three) -> None:
    sessions = [session_of(node) for node in three.nodes.values()]
    await run_script(sessions[0], "CREATE TABLE t (a int); INSERT INTO t VALUES (1)")
    for _ in range(3):
        await asyncio.gather(*(run(session, "CREATE INDEX ON t (a)") for session in sessions))
    for session in sessions:
        assert len(await run(session, INDEXES)) == 9
