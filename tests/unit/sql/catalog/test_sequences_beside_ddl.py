"""No value of a sequence comes twice, whatever another transaction does to its definition."""

from __future__ import annotations

import asyncio
import random

import asyncpg
import pytest

from tests.pairs import pair
from tests.peers import until

NEXT = "SELECT nextval('s')"
ALTER = "BEGIN; ALTER SEQUENCE s MAXVALUE 1000000"
ANYWHERE = pytest.mark.parametrize("connect", ["connect", "connect_to_leader"])


async def clients(both, connect):
    """One that alters the sequence, and one that has had its first two values."""
    altering, allocating = await both.connect_to_leader(), await getattr(both, connect)()
    await altering.execute("CREATE SEQUENCE s")
    assert [await allocating.fetchval(NEXT) for _ in range(2)] == [1, 2]
    return altering, allocating


async def waiting(both, statement):
    task = asyncio.create_task(statement)
    await until(lambda: both.somebody_waits() or task.done())
    assert not task.done()
    return task


@ANYWHERE
@pytest.mark.parametrize(
    ("change", "end", "value"),
    [("AS int", "COMMIT", 3), ("RESTART 50", "COMMIT", 50), ("RESTART 50", "ROLLBACK", 3), ("OWNED BY NONE", "END", 3)],
)
async def test_nextval_waits_for_alter_sequence_and_goes_on_without_a_gap(connect, change, end, value):
    async with pair() as both:
        altering, allocating = await clients(both, connect)
        await altering.execute(f"BEGIN; ALTER SEQUENCE s {change}")
        allocated = await waiting(both, allocating.fetchval(NEXT))
        await altering.execute(end)
        assert [await allocated, await altering.fetchval(NEXT), await allocating.fetchval(NEXT)] == [
            value,
            value + 1,
            value + 2,
        ]


@ANYWHERE
async def test_setval_sets_the_sequence_as_it_is_altered(connect):
    async with pair() as both:
        altering, allocating = await clients(both, connect)
        await altering.execute(ALTER)
        setting = await waiting(both, allocating.fetchval("SELECT setval('s', 70)"))
        await altering.execute("COMMIT")
        await setting
        assert await altering.fetchval(NEXT) == 71


@ANYWHERE
async def test_a_dropped_sequence_gives_nothing(connect):
    async with pair() as both:
        altering, allocating = await clients(both, connect)
        await altering.execute("BEGIN; DROP SEQUENCE s")
        allocated = await waiting(both, allocating.fetchval(NEXT))
        await altering.execute("COMMIT")
        with pytest.raises(asyncpg.UndefinedTableError):
            await allocated


@ANYWHERE
async def test_the_wait_ends_at_the_lock_timeout(connect):
    async with pair() as both:
        altering, allocating = await clients(both, connect)
        await allocating.execute("SET lock_timeout = 1")
        await altering.execute(ALTER)
        with pytest.raises(asyncpg.LockNotAvailableError):
            await allocating.fetchval(NEXT)


@ANYWHERE
async def test_the_wait_is_seen_as_a_part_of_a_deadlock(connect):
    async with pair() as both:
        altering, allocating = await clients(both, connect)
        await altering.execute("CREATE TABLE t (id int PRIMARY KEY)")
        await allocating.execute("BEGIN; INSERT INTO t VALUES (1)")
        await altering.execute(ALTER)
        allocated = await waiting(both, allocating.fetchval(NEXT))
        with pytest.raises(asyncpg.DeadlockDetectedError):
            await altering.execute("INSERT INTO t VALUES (1)")
        assert await allocated == 3


async def test_a_cursor_from_before_allocates_from_the_altered_sequence(both):
    altering, allocating = await clients(both, "connect_to_leader")
    await allocating.execute("BEGIN; DECLARE c CURSOR FOR SELECT nextval('s') FROM generate_series(1, 9000)")
    values = [row[0] for row in await allocating.fetch("FETCH 1 FROM c")]
    await altering.execute(f"{ALTER}; COMMIT")
    values.append(await altering.fetchval(NEXT))
    values += [row[0] for row in await allocating.fetch("FETCH ALL FROM c")]
    assert len(set(values)) == 9001


@pytest.mark.parametrize("caches", [[1], [1, 3, 50]])
async def test_inserts_and_copies_on_both_nodes_get_different_values_while_it_is_altered(both, caches):
    altering, chance = await both.connect_to_leader(), random.Random(1)
    await altering.execute("CREATE TABLE t (id serial, n int)")

    async def write(client):
        for _ in range(30):
            await client.execute("INSERT INTO t (n) VALUES (0)")
            await client.copy_records_to_table("t", records=[(0,)] * chance.randrange(40), columns=["n"])

    writing = asyncio.gather(write(await both.connect()), write(await both.connect_to_leader()))
    while not writing.done():
        await altering.execute(f"BEGIN; ALTER SEQUENCE t_id_seq CACHE {chance.choice(caches)}")
        await altering.execute(chance.choice(["COMMIT", "ROLLBACK"]))
    await writing
    assert await altering.fetchval("SELECT count(*) - count(DISTINCT id) FROM t") == 0


async def test_a_new_start_does_not_move_a_sequence_that_was_never_used():
    async with pair() as both:
        client = await both.connect()
        await client.execute("CREATE SEQUENCE s; ALTER SEQUENCE s START 100")
        with pytest.raises(asyncpg.InvalidParameterValueError, match=r"RESTART value \(1\) cannot be less than"):
            await client.execute("ALTER SEQUENCE s MINVALUE 5")
        assert await client.fetchval(NEXT) == 1
        await client.execute("ALTER SEQUENCE s RESTART")
        assert await client.fetchval(NEXT) == 100
