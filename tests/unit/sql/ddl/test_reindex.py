"""REINDEX makes an index right that was wrong or not valid, beside stale readers and, CONCURRENTLY, writers."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node import Node
from shardforge.sql.catalog.purge import Purger
from shardforge.sql.session.session import Session
from shardforge.txn.coordinator import Isolation
from tests.beside_writers import TABLE, described, indexes_agree, nothing_is_held, stored
from tests.fixtures import session_after
from tests.inprocess import failure, run, session_of

EVERY = ("reindex index t_n", "reindex table t", "reindex index concurrently t_n", "reindex table concurrently t")

session = session_after(*TABLE)


async def spoil(node: Node, session: Session, name: str) -> None:
    """Take an entry of the index away, and add one that belongs to no row."""
    table = await described(session)
    place = next(number for number, index in enumerate(table.indexes) if index.name == name)
    entries = (await stored(node, table))[place]
    (missing, row), (other, _) = sorted(entries.items())[:2]
    assert node.instance is not None
    transaction = node.instance.store.coordinator.begin(Isolation.READ_COMMITTED)
    transaction.delete(missing, blind=True)
    transaction.put(other[:-1] + bytes([other[-1] ^ 255]), row, blind=True)
    await transaction.commit()


@pytest.mark.parametrize("sql", [*EVERY, "reindex schema public", "reindex (verbose) database"])
async def test_a_wrong_index_is_right_afterwards(node: Node, session: Session, sql: str) -> None:
    await spoil(node, session, "t_n")
    with pytest.raises(AssertionError):
        await indexes_agree(node, session)
    await session.rollback()
    await run(session, sql)
    await indexes_agree(node, session)
    assert node.instance is not None
    while await Purger(node.instance.catalog, node.instance.store).purge():
        pass
    await indexes_agree(node, session)
    await nothing_is_held(node)
    await run(session, "update t set n = n + 1, u = u + 1 where id < 50")
    await indexes_agree(node, session)


@pytest.mark.parametrize("sql", EVERY[:3])
async def test_an_index_that_is_not_valid_becomes_valid(node: Node, session: Session, sql: str) -> None:
    valid = "select indisvalid from pg_index where indexrelid = 't_code'::regclass"
    await run(session, "alter table t add code int default 1")
    await failure(session, "create unique index concurrently t_code on t (code)")
    assert await run(session, valid) == [(False,)]
    sql = sql.replace("t_n", "t_code")
    assert (await failure(session, sql)).sqlstate == "23505"
    await run(session, "update t set code = id")
    await run(session, "drop index if exists t_code_ccnew")
    await run(session, sql)
    assert await run(session, valid) == [(True,)]
    assert (await failure(session, "insert into t values (-1, 0, -1, '', 5)")).constraint == "t_code"
    await indexes_agree(node, session)


async def test_writers_go_on_beside_it(node: Node, session: Session) -> None:
    over = asyncio.Event()

    async def write() -> int:
        writer, done = session_of(node), 0
        while not over.is_set():
            await run(writer, f"update t set n = n + 1, u = u + 1 where id = {done % 300 + 1}")
            await run(writer, f"delete from t where id = {done + 301}")
            done += 1
            await asyncio.sleep(0)
        return done

    writing = asyncio.create_task(write())
    await run(session, "reindex table concurrently t")
    over.set()
    assert await writing > 2
    await indexes_agree(node, session)
    assert [index.name for index in (await described(session)).indexes if "ccnew" in index.name] == []


@pytest.mark.parametrize("sql", EVERY[:3])
async def test_a_snapshot_from_before_reads_the_same(node: Node, session: Session, sql: str) -> None:
    await run(session, "create table other ()")
    reader = session_of(node)
    await run(reader, "begin isolation level repeatable read")
    await run(reader, "select 1 from other")
    await run(session, "update t set n = 0 where id = 7")
    await run(session, sql)
    assert await run(reader, "select id from t where n = 7") == [(7,)]
    await run(reader, "commit")
    assert await run(reader, "select id from t where n = 7") == []


async def test_a_rollback_leaves_the_old_entries(node: Node, session: Session) -> None:
    await run(session, "begin")
    await run(session, "reindex index t_n")
    await run(session, "rollback")
    assert node.instance is not None
    while await Purger(node.instance.catalog, node.instance.store).purge():
        pass
    await indexes_agree(node, session)


async def test_what_needs_several_transactions_is_refused_in_a_block(session: Session) -> None:
    for sql, word in (
        ("reindex index concurrently t_n", "REINDEX CONCURRENTLY"),
        ("reindex schema public", "REINDEX SCHEMA"),
        ("reindex database", "REINDEX DATABASE"),
    ):
        await run(session, "begin")
        error = await failure(session, sql)
        assert (error.sqlstate, error.message) == ("25001", f"{word} cannot run inside a transaction block")
        await run(session, "rollback")


async def test_what_it_does_not_know_is_told(session: Session) -> None:
    for sql, sqlstate, message in (
        ("reindex index t", "42809", '"t" is not an index'),
        ("reindex table t_n", "42809", '"t_n" is not a table or materialized view'),
        ("reindex table absent", "42P01", 'relation "absent" does not exist'),
        ("reindex database other", "0A000", "can only reindex the currently open database"),
        ("reindex (fast) table t", "42601", 'unrecognized REINDEX option "fast"'),
    ):
        error = await failure(session, sql)
        assert (error.sqlstate, error.message) == (sqlstate, message)


async def test_only_owners_build_indexes(session: Session) -> None:
    await run(session, "create role someone login")
    await run(session, "set role someone")
    for sql in (*EVERY, "create index on t (s)", "create index concurrently on t (s)"):
        assert (await failure(session, sql)).sqlstate == "42501", sql
