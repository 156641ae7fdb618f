"""Declaring a table replicated, and what its cache must not change, on one node."""

from __future__ import annotations

import asyncio
from contextlib import closing
from random import Random
from unittest.mock import PropertyMock
from weakref import WeakSet

import pytest

from shardforge.encoding.keys import prefix_end, range_prefix
from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.storage.mvcc import PORTION_BYTES
from shardforge.txn.coordinator import Isolation
from shardforge.txn.replicated import fills
from shardforge.txn.replicated.cache import BUDGET_DIVISOR
from shardforge.versions import OLDEST, VersionGate
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, session_of

REPLICATED = "(sharding = 'replicated')"
RATE = "SELECT rate FROM currency WHERE id = 1"

session = session_after(
    f"CREATE TABLE currency (id int PRIMARY KEY, rate int) WITH {REPLICATED}",
    "INSERT INTO currency VALUES (1, 10), (2, 20)",
)


async def is_cached(session: Session, query: str = RATE) -> bool:
    """Whether a query uses the cache, once it has had the chance to fill it."""
    coordinator = session.coordinator
    await run(session, query)
    await coordinator.tasks.join()
    before = coordinator.replicated.reads
    await run(session, query)
    return coordinator.replicated.reads > before


async def options(session: Session, table: str = "currency") -> object:
    return (await run(session, f"SELECT reloptions::text FROM pg_class WHERE oid = '{table}'::regclass"))[0][0]


def storage(session: Session) -> int:
    return session.catalog.relation(None, "currency", session.search_path).storage_id


async def test_the_option_is_set_and_reset_without_a_rewrite(session: Session) -> None:
    first = storage(session)
    for change, shown in (
        ("RESET (sharding)", None),
        (f"SET {REPLICATED}", "{sharding=replicated}"),
        ("SET (fillfactor = 50)", "{sharding=replicated,fillfactor=50}"),
        ("RESET (fillfactor, shard_key)", "{sharding=replicated}"),
        ("SET (sharding = 'range')", "{sharding=range}"),
    ):
        await run(session, f"ALTER TABLE currency {change}")
        assert (await options(session), storage(session)) == (shown, first), change
        assert await is_cached(session) == ("replicated" in str(shown)), change
    assert session.coordinator.replicated.memory == 0


@pytest.mark.parametrize("layout", ["sharding = 'hash'", "shard_key = 'id'"])
async def test_another_layout_is_rewritten(session: Session, layout: str) -> None:
    await run(session, "INSERT INTO currency SELECT n, n FROM generate_series(3, 1100) n")  # so that it is online
    for option, replicated in ((f"({layout})", False), (REPLICATED, True)):
        await run(session, f"ALTER TABLE currency SET {option}")
        assert await is_cached(session) == replicated
        assert await run(session, "SELECT count(*), min(rate) FROM currency") == [(1100, 3)]
    assert await options(session) == "{sharding=replicated}"


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        (f"CREATE TEMPORARY TABLE t (id int) WITH {REPLICATED}", "0A000"),
        (f"CREATE TABLE t PARTITION OF tree DEFAULT WITH {REPLICATED}", "0A000"),
        (f"CREATE TABLE t (id int) PARTITION BY LIST (id) WITH {REPLICATED}", "0A000"),
        (f"ALTER TABLE tree SET {REPLICATED}", "0A000"),
        (f"ALTER TABLE leaf SET {REPLICATED}", "0A000"),
        ("ALTER TABLE tree ATTACH PARTITION currency DEFAULT", "0A000"),
        ("CREATE TABLE t (id int) WITH (sharding = 'replicated', shard_key = 'id')", "22023"),
        ("ALTER TABLE currency SET (sharding = 'replicated', shard_key = 'id')", "22023"),
    ],
)
async def test_what_cannot_be_replicated(session: Session, statement: str, sqlstate: str) -> None:
    await run(session, "CREATE TABLE tree (id int NOT NULL, rate int) PARTITION BY LIST (id)")
    await run(session, "CREATE TABLE leaf PARTITION OF tree FOR VALUES IN (0)")
    assert await answer(session, statement) == sqlstate


async def test_the_option_waits_for_the_upgrade(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run(session, "CREATE TABLE plain (id int) WITH (sharding = 'hash')")
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    assert await answer(session, f"ALTER TABLE plain SET {REPLICATED}") == "55000"
    assert await answer(session, f"CREATE TABLE t (id int) WITH {REPLICATED}") == "55000"


async def test_a_template_keeps_the_option_and_has_its_own_rows(node: Node, session: Session) -> None:
    await run(session, "CREATE DATABASE model")
    model = session_of(node, database="model")
    await run(model, f"CREATE TABLE currency WITH {REPLICATED} AS SELECT 1 AS id, 5 AS rate")
    await model.close()
    await run(session, "CREATE DATABASE copy TEMPLATE model")
    model, copy = session_of(node, database="model"), session_of(node, database="copy")
    assert [await is_cached(one) for one in (model, copy)] == [True, True]
    await run(copy, "UPDATE currency SET rate = 6")
    assert [await run(one, RATE) for one in (model, copy)] == [[(5,)], [(6,)]]
    for one in (model, copy):
        await one.close()
    await run_each(session, "DROP DATABASE model", "DROP DATABASE copy")
    assert session.coordinator.replicated.memory == 0


async def test_a_new_index_is_complete(session: Session) -> None:
    await run(session, "INSERT INTO currency SELECT n, n + 100 FROM generate_series(3, 400) n")
    query = "SELECT id FROM currency WHERE rate = 20"
    for statement in (
        "CREATE INDEX by_rate ON currency (rate)",
        "REINDEX INDEX CONCURRENTLY by_rate",
        "DROP INDEX by_rate",
        "CREATE UNIQUE INDEX CONCURRENTLY by_rate ON currency (rate)",
    ):
        await run(session, statement)
        assert await is_cached(session, query)
        assert await run(session, query) == [(2,)]


async def test_a_materialized_view_and_an_inheritance_parent(session: Session) -> None:
    await run(session, f"CREATE MATERIALIZED VIEW m WITH {REPLICATED} AS TABLE currency")
    await run_each(session, "CREATE UNIQUE INDEX ON m (id)", "CREATE TABLE child () INHERITS (currency)")
    await run(session, "INSERT INTO child VALUES (3, 30)")
    assert await options(session, "child") is None
    for refresh, total in (("", 63), ("CONCURRENTLY", 66)):
        assert await is_cached(session, "TABLE m")
        await run_each(session, "UPDATE currency SET rate = rate + 1", f"REFRESH MATERIALIZED VIEW {refresh} m")
        assert await run(session, "SELECT sum(rate) FROM m") == [(total,)]


async def test_policies_and_versions_apply_to_cached_rows(session: Session) -> None:
    versions = "SELECT xmin::text::bigint FROM currency ORDER BY id"
    await run(session, versions)  # later commits get a higher number
    await run(session, "UPDATE currency SET rate = 21 WHERE id = 2")
    await run_each(
        session, "CREATE ROLE r", "GRANT SELECT ON currency TO r", "CREATE POLICY p ON currency USING (id = 2)"
    )
    await run(session, "ALTER TABLE currency ENABLE ROW LEVEL SECURITY")
    assert await is_cached(session)
    [(older,), (newer,)] = await run(session, versions)
    assert 2 < older < newer
    await run(session, "SET ROLE r")
    assert await run(session, "SELECT id FROM currency") == [(2,)]


async def test_schemas_that_share_plans_differ_in_their_options(session: Session) -> None:
    for schema, option in (("a", "replicated"), ("b", "range"), ("c", "replicated")):
        await run_each(session, f"CREATE SCHEMA {schema}", f"SET search_path = {schema}")
        await run(session, f"CREATE TABLE t (id int PRIMARY KEY, name text) WITH (sharding = '{option}')")
        await run(session, f"INSERT INTO t VALUES (1, '{schema}')")
        assert await is_cached(session, "SELECT name FROM t WHERE id = 1") == (option == "replicated")
        assert await run(session, "SELECT name FROM t WHERE id = 1") == [(schema,)]


async def test_a_commit_key_does_not_record_how_a_foreign_key_was_checked(session: Session) -> None:
    await run(session, "CREATE TABLE sale (currency int REFERENCES currency)")
    for _ in range(2):  # only the retry finds the row in the cache
        await run_each(session, "BEGIN", "SET LOCAL shardforge.commit_key = 'k'", "INSERT INTO sale VALUES (1)")
        await run(session, "COMMIT")
        assert await is_cached(session)
    assert await run(session, "TABLE sale") == [(1,)]


async def test_the_cache_stays_within_its_share_of_the_memory(session: Session) -> None:
    await run(session, "INSERT INTO currency SELECT n, n FROM generate_series(3, 2000) n")
    cache, budget = session.coordinator.replicated, session.instance.budget
    budget.limit = 100_000 * BUDGET_DIVISOR
    for key in (1, 700, 1400):
        assert await is_cached(session, f"SELECT rate FROM currency WHERE id = {key}")
        assert 0 < budget.usage()["replicated"] <= 100_000
    assert cache.fills == 3


async def test_a_scan_of_wide_cached_rows_returns_small_batches(session: Session) -> None:
    await run(session, f"CREATE TABLE wide (id int PRIMARY KEY, body text) WITH {REPLICATED}")
    await run(session, f"INSERT INTO wide SELECT n, repeat('x', {PORTION_BYTES // 20}) FROM generate_series(1, 60) n")
    for _ in range(15):  # each scan fills the first page that it misses
        assert await is_cached(session, "SELECT max(length(body)) FROM wide")
    table = session.catalog.relation(None, "wide", session.search_path)
    start = range_prefix(table.storage_id, table.indexes[0].number)
    transaction = session.coordinator.begin(Isolation.READ_COMMITTED)
    with closing(transaction.open_scan([(start, prefix_end(start))], reverse=False)) as scan:
        assert 0 < len(await scan.next(1000)) < 40
    await transaction.rollback()


@pytest.mark.interpreted
async def test_a_mark_frees_many_pages_incrementally(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fills, "PAGE_ROWS", 1)
    await run(session, "INSERT INTO currency SELECT n, n FROM generate_series(3, 50) n")
    for key in range(1, 51):
        assert await is_cached(session, f"SELECT rate FROM currency WHERE id = {key}")
    cache = session.coordinator.replicated
    pages = WeakSet(cache._eviction_order)
    cache.invalidate(storage(session))
    assert (cache.memory, len(pages)) == (0, 50)
    while pages:  # noqa: ASYNC110
        await asyncio.sleep(0)


@pytest.mark.costly
async def test_queries_agree_with_a_plain_table(session: Session) -> None:
    rng, names = Random(1), ("cached", "plain")
    for name, option in zip(names, ("replicated", "range"), strict=True):
        await run(session, f"CREATE TABLE {name} (id int PRIMARY KEY, n int) WITH (sharding = '{option}')")
        await run(session, f"CREATE INDEX ON {name} (n)")
        await run(session, f"INSERT INTO {name} SELECT 2 * g, g % 50 FROM generate_series(1, 1300) g")
    statements = (
        "SELECT * FROM {t} WHERE id = {a}",
        "SELECT * FROM {t} WHERE id >= {a} ORDER BY id LIMIT {n}",
        "SELECT * FROM {t} WHERE id < {a} ORDER BY id DESC LIMIT {n} * 20",
        "SELECT * FROM {t} WHERE n = {n} ORDER BY id",
        "SELECT count(*), sum(n) FROM {t} WHERE id BETWEEN {a} AND {a} + 1200",
    )
    for step in range(150):
        if step % 50 == 20:
            await run(session, "BEGIN")
        own_write = "UPDATE {t} SET id = id + 1, n = {n} WHERE id % 2 = 0 AND id BETWEEN {a} AND {a} + 9"
        statement = own_write if step % 50 in (21, 25, 30) else rng.choice(statements)
        values = {"a": rng.randrange(2700), "n": rng.randrange(1, 50)}
        cached, plain = [await run(session, statement.format(t=name, **values)) for name in names]
        assert cached == plain, (statement, values)
        await session.coordinator.tasks.join()
        if step % 50 == 40:
            await run(session, "COMMIT")
    assert session.coordinator.replicated.reads > 150
