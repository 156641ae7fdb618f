"""Conditions on a shard key."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from tests.inprocess import run


async def test_is_null_beside_an_equality_on_the_shard_key_finds_no_row(session: Session) -> None:
    await run(session, "CREATE TABLE t (g int, id int, PRIMARY KEY (g, id)) WITH (shard_key = 'g')")
    await run(session, "INSERT INTO t VALUES (1, 1), (1, 2), (2, 3)")
    none = await run(session, "SELECT id FROM t WHERE false")
    assert await run(session, "SELECT id FROM t WHERE g = 1") != none
    assert await run(session, "SELECT id FROM t WHERE g IS NULL AND g = 1") == none
