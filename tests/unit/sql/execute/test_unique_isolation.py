"""A key that another transaction has taken since the snapshot: the answers of PostgreSQL 15."""

from __future__ import annotations

import asyncpg
import pytest

from tests.pairs import pair

TAKING = [
    "INSERT INTO t VALUES (2, 0)",
    "INSERT INTO t VALUES (3, 20)",
    "UPDATE t SET id = 2",
    "UPDATE t SET code = 20",
]
ANYWHERE = pytest.mark.parametrize("connect", ["connect", "connect_to_leader"])


async def overtaken(both, connect, level):
    """A client whose snapshot lacks the row (2, 20)."""
    client, other = await getattr(both, connect)(), await both.connect_to_leader()
    await other.execute("CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE); INSERT INTO t VALUES (1, 10)")
    await client.execute(f"BEGIN ISOLATION LEVEL {level}")
    await client.execute("SELECT * FROM t")
    await other.execute("INSERT INTO t VALUES (2, 20)")
    return client


@ANYWHERE
@pytest.mark.parametrize("statement", TAKING)
async def test_it_is_a_unique_violation_at_repeatable_read(connect, statement):
    async with pair() as both:
        client = await overtaken(both, connect, "REPEATABLE READ")
        with pytest.raises(asyncpg.UniqueViolationError):
            await client.execute(statement)


async def test_the_row_stays_unseen_after_the_violation():
    async with pair() as both:
        client = await overtaken(both, "connect", "REPEATABLE READ")
        await client.execute("SAVEPOINT a")
        with pytest.raises(asyncpg.UniqueViolationError):
            await client.copy_records_to_table("t", records=[(2, 0)])
        await client.execute("ROLLBACK TO a")
        assert await client.fetchval("SELECT count(*) FROM t WHERE id = 2 OR code = 20") == 0


@ANYWHERE
@pytest.mark.parametrize(
    ("level", "statement"), [("SERIALIZABLE", TAKING[0]), ("REPEATABLE READ", f"{TAKING[0]} ON CONFLICT DO NOTHING")]
)
async def test_it_is_a_conflict_where_the_transaction_would_act_on_the_row(connect, level, statement):
    async with pair() as both:
        client = await overtaken(both, connect, level)
        with pytest.raises(asyncpg.SerializationError):
            await client.execute(statement)
