"""Scans, joins and subqueries read by the batch: as little as they need, and the same rows as a model has."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of

OWNERS = 150
MANY = 2500
"""The items of owner 7: more than two batches."""
ITEMS = [(n, 7 if n <= MANY else n % 100, None if n % 11 == 0 else n % 13) for n in range(1, MANY + 400)]


@asynccontextmanager
async def filled(sharding: str = "") -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        for text in (
            "SET shardforge.columnar = off",
            "CREATE TABLE owner (id int PRIMARY KEY)",
            f"CREATE TABLE item (id int PRIMARY KEY, owner int, size int){sharding}",
            "CREATE INDEX ON item (owner)",
            f"INSERT INTO owner SELECT generate_series(1, {OWNERS})",
            f"INSERT INTO item SELECT n, CASE WHEN n <= {MANY} THEN 7 ELSE n % 100 END,"
            f" CASE WHEN n % 11 > 0 THEN n % 13 END FROM generate_series(1, {len(ITEMS)}) n",
        ):
            await run(session, text)
        yield session


async def rows_read(session: Session, text: str) -> int:
    counts = session.instance.usage.counts
    before = sum(one.rows_read for one in counts.values())
    await run(session, text)
    return sum(one.rows_read for one in counts.values()) - before


async def test_first_rows_read_little() -> None:
    """The bounds allow for a statement that is declined at once, and so runs twice."""
    async with filled() as session:
        assert await rows_read(session, "SELECT * FROM item ORDER BY id LIMIT 25") <= 50
        assert await rows_read(session, "SELECT * FROM item WHERE id % 2 = 0 ORDER BY id DESC LIMIT 25") < 160
        exists = "SELECT EXISTS (SELECT FROM item WHERE owner = o.id AND size >= 0) FROM owner o WHERE id < 10"
        assert await rows_read(session, exists) < 80


@pytest.mark.parametrize("sharding", ["", " WITH (sharding = 'hash')"])
async def test_look_ups_find_what_a_model_finds_also_under_own_writes(sharding: str) -> None:
    async with filled(sharding) as session:
        items = list(ITEMS)
        for changes in (False, True):
            if changes:
                await run(session, "BEGIN ISOLATION LEVEL SERIALIZABLE")
                await run(session, f"DELETE FROM item WHERE id % 3 = 0 AND id > {MANY - 60}")
                await run(session, "INSERT INTO item VALUES (9000, 120, 12), (9001, 7, 99)")
                items = [item for item in items if item[0] % 3 or item[0] <= MANY - 60] + [
                    (9000, 120, 12),
                    (9001, 7, 99),
                ]
            of = {owner: [item for item in items if item[1] == owner] for owner in range(1, OWNERS + 1)}
            counted = "SELECT id, (SELECT count(*) FROM item WHERE owner = o.id) FROM owner o ORDER BY id"
            assert await run(session, counted) == [(owner, len(own)) for owner, own in of.items()]
            last = "SELECT id FROM item WHERE owner = o.id ORDER BY id DESC LIMIT 2"
            lateral = f"SELECT o.id, l.id FROM owner o LEFT JOIN LATERAL ({last}) l ON true ORDER BY 1, 2"
            assert await run(session, lateral) == [
                (owner, item[0]) for owner, own in of.items() for item in own[-2:] or [(None,)]
            ]
            few = "owner o WHERE o.id IN (6, 7, 8, 120, 130)"
            joined = (
                f"SELECT o.id, i.id FROM (SELECT id FROM {few}) o LEFT JOIN item i ON i.owner = o.id AND i.size > 11"
            )
            large = {owner: [item for item in of[owner] if (item[2] or 0) > 11] for owner in (6, 7, 8, 120, 130)}
            assert await run(session, f"{joined} ORDER BY 1, 2") == [
                (owner, item[0]) for owner, own in large.items() for item in own or [(None,)]
            ]
            alone = (
                f"SELECT id FROM {few} AND NOT EXISTS (SELECT FROM item WHERE owner = o.id AND size > 50) ORDER BY 1"
            )
            assert await run(session, alone) == [(owner,) for owner in large if owner != 7 or not changes]


async def test_a_subquery_that_fails_for_a_row_which_nobody_looks_at_is_read_ahead_without_an_error() -> None:
    async with filled() as session:
        subquery = "SELECT count(*) FROM item WHERE owner = 60 / (o.id - 3)"
        found = await run(
            session, f"SELECT CASE WHEN id <> 3 THEN ({subquery}) END FROM owner o WHERE id < 6 ORDER BY id"
        )
        assert found == [(0,), (0,), (None,), (4,), (4,)]


@pytest.mark.parametrize(
    "join",
    [
        "JOIN item b ON b.id = a.size AND b.size > 3",
        "LEFT JOIN item b ON b.id = a.size AND b.size > 3 LEFT JOIN item c ON c.id = coalesce(b.size, 1)",
        "JOIN item b ON b.id = a.size AND b.size > o.id % 13",
        "JOIN item b ON b.id = a.size + o.id",
        "JOIN item b ON b.id = 600 / (40 - a.owner)",
    ],
)
async def test_joins_in_a_subquery_find_the_same_partners_for_many_outer_rows_as_for_one(join: str) -> None:
    async with filled() as session:
        subquery = f"SELECT sum(b.size) FROM item a {join} WHERE a.owner = o.id"
        # The guard is volatile, so the row that would divide by zero is read ahead.
        query = f"SELECT CASE WHEN id + 0 * random() < 40 THEN ({subquery}) END FROM owner o WHERE id"
        alone = [(await run(session, f"{query} = {owner}"))[0] for owner in range(20, 41)]
        assert await run(session, f"{query} BETWEEN 20 AND 40 ORDER BY id") == alone
        assert len(set(alone)) > 3


async def test_the_first_rows_of_a_sort_are_those_of_the_whole_sort() -> None:
    choice = random.Random(3)
    async with filled() as session:
        for _ in range(8):
            first = choice.choice(["size", "size + owner", "size::numeric"])
            order = (
                f"{first} {choice.choice(['ASC', 'DESC'])} NULLS {choice.choice(['FIRST', 'LAST'])}, id % 7, id DESC"
            )
            count = choice.choice([1, 30, 400])
            whole = await run(session, f"SELECT id FROM item ORDER BY {order}")
            assert await run(session, f"SELECT id FROM item ORDER BY {order} LIMIT {count}") == whole[:count], order
