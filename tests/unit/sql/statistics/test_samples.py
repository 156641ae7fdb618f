"""Samples of tables that are too large to be read whole, and the estimates from them."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from shardforge.node import Node
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.session.session import Session
from shardforge.sql.statistics.analysis import Analysis
from shardforge.sql.statistics.distinct import Series, distinct_values
from shardforge.sql.statistics.sampling import Sampler
from shardforge.txn.coordinator import Isolation
from tests.inprocess import run

ROWS = 8000
SAMPLED = 1500


async def sampled(node: Node, name: str) -> TableStatistics:
    """The statistics from a sample so small that a table of a few thousand rows is a large one."""
    assert node.instance is not None
    renewer, table = node.instance.renewer, node.instance.catalog.current("shardforge").table("public", name)
    assert renewer is not None
    transaction = node.instance.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)

    async def landmarks() -> list[bytes]:
        return renewer._changes.of(storage_number(table)).landmarks

    sample = await preemptible(Sampler(transaction, table, SAMPLED).take(landmarks))
    await transaction.rollback()
    assert sum(len(block.rows) for block in sample.blocks) < 1.3 * SAMPLED
    return Analysis(table, sample).statistics


def near(found: float, true: float, factor: float) -> bool:
    return true / factor <= found <= true * factor


@pytest.mark.parametrize("layout", ["sharding = 'range'", "sharding = 'hash'", "shard_key = 'cart'"])
async def test_values_that_lie_together_are_counted_in_any_layout(node: Node, session: Session, layout: str) -> None:
    columns = "cart int, id int, day int, product int, PRIMARY KEY (cart, id)"
    await run(session, f"CREATE TABLE lines ({columns}) WITH ({layout})")
    day = "CASE WHEN n % 3 = 0 THEN n / 100 END"
    series = f"generate_series(0, {ROWS - 1}) n"
    await run(session, f"INSERT INTO lines SELECT n / 8, n, {day}, nullif(n * 7919 % 500, 0) FROM {series}")
    found = await sampled(node, "lines")
    assert near(found.rows, ROWS, 1.2)
    for attnum, true in enumerate([ROWS / 8, ROWS, ROWS / 100, 499], 1):
        assert near(found.columns[attnum].distinct, true, 1.5), attnum
    [primary] = found.indexes.values()
    assert near(primary.distinct[0], ROWS / 8, 1.5)
    assert primary.distinct[1] == found.rows


async def test_one_large_tenant_among_many_is_not_overlooked(node: Node, session: Session) -> None:
    await run(session, "CREATE TABLE t (tenant int, id int, PRIMARY KEY (tenant, id))")
    tenant = "CASE WHEN n % 2 = 0 THEN 1234 ELSE n END"
    await run(session, f"INSERT INTO t SELECT {tenant}, n FROM generate_series(1, {ROWS}) n")
    found = await sampled(node, "t")
    assert near(found.rows, ROWS, 1.2)
    assert near(found.columns[1].common_shares[0], 0.5, 1.25)


async def test_a_small_colocated_table_is_found_beside_a_large_one(node: Node, session: Session) -> None:
    for name, rows in (("large", ROWS), ("small", 200)):
        columns = "tenant text, id int, PRIMARY KEY (tenant, id)"
        await run(session, f"CREATE TABLE {name} ({columns}) WITH (shard_key = 'tenant')")
        await run(session, f"INSERT INTO {name} SELECT 't' || n % 4, n FROM generate_series(1, {rows}) n")
    found = await sampled(node, "small")
    assert (found.rows, found.columns[1].distinct) == (200, 4)


@pytest.mark.parametrize("exponent", [0.0, 0.5, 1.0, 1.3])
@pytest.mark.parametrize("values", [3000, 40_000])
def test_skewed_values_are_counted_within_a_factor_of_two(values: int, exponent: float) -> None:
    chance = random.Random(values)
    column: list[Any] = chance.choices(range(values), [(rank + 1) ** -exponent for rank in range(values)], k=150_000)
    estimate = distinct_values([Series(column[:5000], 30.0)], independent=True)
    assert near(estimate, len(Counter(column)), 2)


@pytest.mark.parametrize("layout", ["sharding = 'range'", "shard_key = 'id'"])
async def test_huge_rows_are_counted_without_keeping_them(node: Node, session: Session, layout: str) -> None:
    await run(session, f"CREATE TABLE files (id int PRIMARY KEY, body text) WITH ({layout})")
    await run(session, "INSERT INTO files SELECT n, repeat('x', 5000000) FROM generate_series(1, 10) n")
    table = node.instance.catalog.current("shardforge").table("public", "files")
    transaction = node.instance.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
    sample = await preemptible(Sampler(transaction, table).take())
    await transaction.rollback()
    kept = [*sample.ends, *(row for block in sample.blocks for row in block.rows)]
    assert 0 < sum(map(len, kept)) <= 16 << 20
    assert Analysis(table, sample).statistics.rows == 10


async def test_huge_rows_that_are_rare_in_a_shared_key_range_are_analyzed(session: Session) -> None:
    await run(session, "CREATE TABLE owners (id int PRIMARY KEY) WITH (shard_key = 'id')")
    await run(session, "CREATE TABLE files (id int PRIMARY KEY, body text) WITH (shard_key = 'id')")
    await run(session, "INSERT INTO owners SELECT n FROM generate_series(1, 20000) n")
    await run(session, "INSERT INTO files SELECT n * 2000, repeat('x', 5000000) FROM generate_series(1, 8) n")
    await run(session, "ANALYZE files")
    assert await run(session, "SELECT reltuples > 0 FROM pg_class WHERE relname = 'files'") == [(True,)]


async def test_a_few_huge_rows_at_the_start_do_not_represent_the_table(session: Session) -> None:
    await run(session, "CREATE TABLE files (id int PRIMARY KEY, kind int, body text) WITH (sharding = 'range')")
    await run(session, "INSERT INTO files SELECT n, NULL, repeat('x', 5000000) FROM generate_series(1, 8) n")
    await run(session, "INSERT INTO files SELECT n, n % 100, 'y' FROM generate_series(9, 2000) n")
    await run(session, "ANALYZE files")
    assert await run(session, "SELECT null_frac FROM pg_stats WHERE attname = 'kind'") == [(0,)]
