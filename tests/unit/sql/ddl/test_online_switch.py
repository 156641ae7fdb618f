"""Writers continue during a rewrite in a transaction block or of partitions, and while it waits for its last lock."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node import Node
from shardforge.sql.ddl.backfill import final_lock, rewrite
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.session.session import Session
from tests.beside_writers import Gate, after_the_copy, indexes_agree, nothing_is_held, nothing_is_left, watched
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, session_of
from tests.three_nodes import until

WIDEN = "alter table t alter n type bigint"
session = session_after(
    "create table t (id int primary key, n int unique)",
    "insert into t select g, g from generate_series(1, 9) g",
    "create table version (n int)",
    "create table p (id int generated always as identity, day int, n int) partition by list (day)",
    "create index on p (id)",
    "create table one partition of p for values in (1)",
    "create table rest partition of p default partition by hash (day)",
    "create table leaf partition of rest for values with (modulus 1, remainder 0)",
    "insert into p (day, n) select g, g from generate_series(2, 9) g",
)


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 2)
    monkeypatch.setattr(final_lock, "WAIT_MS", 1)


async def withdrawn(session: Session) -> None:
    """Until a rewrite has given up its request for a lock, and waits for the holders instead."""
    await until(lambda: (waiter := session.lock_owner.waiting_for) is not None and waiter.outlasts)


@pytest.mark.parametrize(
    ("before", "sql"),
    [
        (["begin"], WIDEN),
        (["begin isolation level serializable"], WIDEN),
        (["begin", "insert into version values (1)", "table t", "comment on table t is 'wide'"], WIDEN),
        (["begin", "create domain wide as bigint check (value > 0)"], "alter table t alter n type wide"),
        (["begin"], "alter table t add y int, alter n type bigint, alter id type bigint"),
        (["begin"], "alter table t set (shard_key = 'id')"),
    ],
)
async def test_a_rewrite_in_a_block_admits_writers(
    node: Node, session: Session, other: Session, before: list[str], sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_each(session, *before)
    async with after_the_copy(monkeypatch).beside(session, sql) as altering:
        await run_each(other, "set lock_timeout = 1", "insert into t values (10, 10)", "delete from t where id = 1")
    await altering
    assert await run(session, "update t set n = n + 100 where n = 10 returning id") == [(10,)]
    await run(session, "commit")
    assert await run(other, "select count(*), sum(n)::int from t") == [(9, 154)]
    await indexes_agree(node, session)


async def test_a_block_that_rolls_back_keeps_what_others_have_written(
    node: Node, session: Session, other: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun = watched(monkeypatch)
    await run_each(session, "begin", "savepoint narrow")
    async with after_the_copy(monkeypatch).beside(session, WIDEN) as altering:
        await run(other, "update t set n = 70 where id = 7")
    await altering
    await run_each(session, "delete from t", "rollback to narrow", "commit")
    assert await run(other, "select n, pg_typeof(n)::text from t where id = 7") == [(70, "integer")]
    await nothing_is_left(node, session, begun)


async def test_a_transaction_with_span_locks_rewrites_under_the_lock(
    node: Node, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_each(session, "begin", "insert into version values (1)")
    session.transaction().row_locks.spans = {}  # as after an escalation
    async with after_the_copy(monkeypatch).beside(session, WIDEN) as altering:
        assert node.instance.catalog.locks.exclusive
    await altering
    await run(session, "commit")


async def test_a_rewrite_is_still_online_after_it_has_waited_for_other_ddl(
    session: Session, other: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_each(other, "begin", "comment on table t is 'first'")

    async def commit() -> None:
        await until(lambda: session.lock_owner.waiting_for is not None)
        await run(other, "commit")

    committing = asyncio.create_task(commit())
    async with after_the_copy(monkeypatch).beside(session, WIDEN) as altering:
        await committing
        await run_each(other, "set lock_timeout = 1", "delete from t where id = 1")
    await altering


@pytest.mark.parametrize(("name", "held"), [("t", "t"), ("p", "leaf")])
async def test_writers_pass_a_rewrite_that_waits_for_a_long_transaction(
    node: Node, session: Session, other: Session, name: str, held: str
) -> None:
    reader = session_of(node)
    await run_each(reader, "begin", f"table {held}")
    altering = asyncio.create_task(run(session, f"alter table {name} alter n type bigint"))
    await withdrawn(session)
    await run_each(other, "set lock_timeout = 1", f"update {name} set n = -n")
    await run(reader, "commit")
    await altering
    assert await run(other, f"select min(n), min(pg_typeof(n)::text) from {name}") == [(-9, "bigint")]
    await indexes_agree(node, session, held)
    await nothing_is_held(node)


async def test_lock_timeout_ends_the_wait_for_a_long_transaction(node: Node, session: Session, other: Session) -> None:
    await run_each(other, "begin", "table t")
    await run(session, "set lock_timeout = 5")
    assert await answer(session, WIDEN) == "55P03"
    await run(other, "commit")
    await nothing_is_left(node, session, [])


async def test_a_writer_that_locks_partitions_in_another_order_does_not_fail(
    session: Session, other: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(final_lock, "WAIT_MS", 60_000)
    async with Gate(monkeypatch, rewrite, "catch_up").beside(session, "alter table p alter n type bigint") as altering:
        await run_each(other, "begin", "update leaf set n = 0")
    await until(lambda: session.lock_owner.waiting_for is not None)
    await run_each(other, "insert into p (day, n) values (1, 1)", "commit")
    await altering
    assert await run(other, "select sum(n)::int from p") == [(1,)]


async def test_the_type_of_partitions_changes_beside_writers(
    node: Node, session: Session, other: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql = "alter table p alter id type bigint, alter n type text"
    async with Gate(monkeypatch, rewrite, "catch_up").beside(session, sql) as altering:
        await run_each(
            other, "set lock_timeout = 1", "insert into p (day, n) values (1, 1)", "update p set day = 1 where n = 9"
        )
    await altering
    await run_each(session, "alter table p alter id restart 5000000000", "insert into p (day, n) values (1, 'x')")
    assert await run(other, "select id, n from one order by id") == [(8, "9"), (9, "1"), (5000000000, "x")]
    assert await run(other, "select count(*) from leaf") == [(7,)]
    for name in ("one", "leaf"):
        await indexes_agree(node, session, name)


async def test_a_view_on_a_partition_that_came_meanwhile_is_seen(
    node: Node, session: Session, other: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Gate(monkeypatch, rewrite, "catch_up").beside(session, "alter table p alter n type bigint") as altering:
        await run(other, "create view v as select n from one")
    [error] = await asyncio.gather(altering, return_exceptions=True)
    assert error.message == "cannot alter type of a column used by a view or rule"
    await nothing_is_held(node)
