"""INSERTs into a table without a primary key at a node that leads nothing: DDL waits for them."""

from __future__ import annotations

import asyncio
from typing import Any

import asyncpg
import pytest

from tests.pairs import Pair
from tests.peers import until

INSERT = "INSERT INTO log VALUES ($1)"
LOCK = "BEGIN; LOCK TABLE log IN SHARE MODE NOWAIT; COMMIT"


async def inserter(both: Pair) -> Any:
    """A client that has inserted before."""
    client = await both.connect()
    await client.execute("CREATE TABLE log (v int)")
    for _ in range(3):
        await client.execute(INSERT, 0)
    return client


def somebody_waits(both: Pair) -> bool:
    return any(not granted for node in (both.node, both.other) for *_, granted in node.instance.catalog.locks.held())


@pytest.mark.parametrize(("end", "rows"), [("COMMIT", 1), ("ROLLBACK", 0), ("SELECT 1 / 0", 0)])
async def test_alter_table_waits_for_a_transaction_that_has_inserted(both: Pair, end: str, rows: int) -> None:
    client, other = await inserter(both), await both.connect_to_leader()
    await client.execute("BEGIN")
    await client.execute(INSERT, 1)
    altering = asyncio.create_task(other.execute("ALTER TABLE log ADD w int DEFAULT 7"))
    await until(lambda: somebody_waits(both) or altering.done())
    assert not altering.done()
    await asyncio.gather(client.execute(end), return_exceptions=end.startswith("SELECT"))
    await altering
    assert await other.fetchval("SELECT count(*) FROM log WHERE v = 1 AND w = 7") == rows


async def test_an_insert_waits_for_a_lock_of_another_node(both: Pair) -> None:
    client, other = await inserter(both), await both.connect_to_leader()
    await other.execute("BEGIN; LOCK TABLE log IN SHARE MODE")
    await client.execute("BEGIN")
    inserting = asyncio.create_task(client.execute(INSERT, 1))
    await until(lambda: somebody_waits(both) or inserting.done())
    assert not inserting.done()
    await other.execute("COMMIT")
    await inserting


async def test_a_table_lock_ends_with_a_transaction_that_has_written_nothing(both: Pair) -> None:
    client, other = await inserter(both), await both.connect_to_leader()
    await client.execute("BEGIN")
    await client.execute("INSERT INTO log SELECT $1::int WHERE false", 1)
    with pytest.raises(asyncpg.LockNotAvailableError):
        await other.execute(LOCK)
    await other.execute("ROLLBACK")
    await client.execute("COMMIT")
    await other.execute(LOCK.replace(" NOWAIT", ""))


async def test_inserts_beside_a_row_of_ddl_all_succeed(both: Pair) -> None:
    clients = [await inserter(both), *[await both.connect() for _ in range(3)]]
    other = await both.connect_to_leader()

    async def insert(client: Any) -> None:
        for _ in range(60):
            async with client.transaction():
                await client.execute("INSERT INTO log (v) VALUES ($1)", 1)

    async def alter() -> None:
        for number in range(20):
            await other.execute(f"ALTER TABLE log ADD c{number} int")

    await asyncio.gather(alter(), *map(insert, clients))
    assert await other.fetchval("SELECT sum(v) FROM log") == 240
