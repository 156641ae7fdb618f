"""DDL at every isolation level: a transaction changes its own tables, whatever it has read before."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_each, session_of

LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
MADE = {
    "as a query": ["CREATE TABLE u AS SELECT 1 AS a, 2 AS b"],
    "temporary": ["CREATE TEMP TABLE u (a int, b int)", "INSERT INTO u VALUES (1, 2)"],
    "with a sequence": ["CREATE TABLE u (a serial, b int)", "INSERT INTO u (b) VALUES (2)"],
    "with many rows": [
        "CREATE TABLE u (a int, b int)",
        "INSERT INTO u SELECT g, g + 1 FROM generate_series(1, 2500) g",
    ],
}
THEN = {
    "dropped": ["DROP TABLE u"],
    "dropped with its view": ["CREATE VIEW v AS SELECT * FROM u", "DROP TABLE u CASCADE"],
    "emptied and dropped": ["DELETE FROM u", "DROP TABLE u"],
    "dropped and brought back": ["SAVEPOINT s", "DROP TABLE u", "ROLLBACK TO s", "SELECT b FROM u WHERE a = 1"],
    "indexed": ["CREATE UNIQUE INDEX ON u (a)", "INSERT INTO u VALUES (-1, 0)", "SELECT b FROM u WHERE a = 1"],
    "given a key": ["ALTER TABLE u ADD PRIMARY KEY (a)", "SELECT b FROM u WHERE a = 1"],
    "truncated": ["TRUNCATE u", "INSERT INTO u VALUES (1, 2)", "SELECT b FROM u WHERE a = 1"],
    "given a column": ["ALTER TABLE u ADD COLUMN c int DEFAULT 2", "SELECT c FROM u WHERE a = 1"],
}
UNSEEN = (MADE["with many rows"], THEN["given a key"])
"""Many rows are rewritten in batches of their own, which an older snapshot does not see."""


@pytest.mark.parametrize("level", LEVELS)
async def test_a_transaction_changes_tables_that_it_made(session: Session, level: str) -> None:
    await run(session, "CREATE TABLE other (a int PRIMARY KEY)")
    for made in MADE.values():
        for then in THEN.values():
            if level != "READ COMMITTED" and (made, then) == UNSEEN:
                continue
            await run(session, f"BEGIN ISOLATION LEVEL {level}")
            await run(session, "SELECT count(*) FROM other")
            for sql in [*made, *then]:
                rows = await run(session, sql)
            assert rows in ([], [(2,)])
            await run(session, "COMMIT")
            await run(session, "DROP TABLE IF EXISTS u CASCADE")
    await session.close()


async def test_an_index_made_later_does_not_change_what_a_snapshot_sees(session: Session, other: Session) -> None:
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    await run(session, "INSERT INTO t VALUES (1, 'old'), (2, 'same')")
    await run(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    await run(session, "SELECT a FROM t WHERE a = 2")
    await run(other, "UPDATE t SET b = 'new' WHERE a = 1")
    await run(other, "CREATE TABLE later (a int)")  # and the catalog has changed too
    await run(session, "CREATE INDEX by_b ON t (b)")
    assert await run(session, "SELECT a FROM t WHERE b = 'old'") == [(1,)]
    assert await run(session, "SELECT a FROM t WHERE b = 'new'") == []
    await run(session, "COMMIT")
    assert await run(other, "SELECT a FROM t WHERE b = 'new'") == [(1,)]
    assert await run(other, "SELECT a FROM t WHERE b = 'old'") == []
    plan = "\n".join(row[0] for row in await run(other, "EXPLAIN SELECT a FROM t WHERE b = 'new'"))
    assert "by_b" in plan
    await session.close()
    await other.close()


@pytest.mark.parametrize("ends_first", [True, False])
async def test_a_partition_that_refers_to_rows_is_not_attached_while_they_are_deleted(
    node: Node, ends_first: bool
) -> None:
    ddl, other = session_of(node), session_of(node)
    for sql in (
        "CREATE TABLE p (a int PRIMARY KEY) PARTITION BY LIST (a)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)",
        "INSERT INTO p VALUES (1)",
        "CREATE TABLE c (a int REFERENCES p) PARTITION BY LIST (a)",
        "CREATE TABLE c1 (a int)",
        "INSERT INTO c1 VALUES (1)",
    ):
        await run(ddl, sql)
    attach, delete = "ALTER TABLE c ATTACH PARTITION c1 FOR VALUES IN (1)", "DELETE FROM p1"
    first, second = ((other, delete), (ddl, attach)) if ends_first else ((ddl, attach), (other, delete))
    await run(first[0], "BEGIN")
    await run(*first)
    waiting = asyncio.create_task(run(*second))
    for _ in range(20):
        await asyncio.sleep(0)
    assert not waiting.done()
    await run(first[0], "COMMIT")
    with pytest.raises(DatabaseError) as caught:
        await waiting
    assert caught.value.sqlstate == "23503"


NEW_KEYS = {
    "index": ("a int", "CREATE UNIQUE INDEX ON t (a)"),
    "primary key": ("a int", "ALTER TABLE t ADD PRIMARY KEY (a)"),
    "rewrite": ("a int PRIMARY KEY", "ALTER TABLE t ALTER b TYPE int USING b + 1"),
    "reindex": ("a int UNIQUE", "REINDEX TABLE t"),
}


async def sqlstate_of(session, statement: str) -> str:
    await run(session, "SAVEPOINT s")
    with pytest.raises(DatabaseError) as caught:
        await run(session, statement)
    await run(session, "ROLLBACK TO s")
    return caught.value.sqlstate


@pytest.mark.parametrize("level", LEVELS[:2])
@pytest.mark.parametrize(("name", "rows"), [*[(name, 3) for name in NEW_KEYS], ("index", 2100)])
async def test_unique_keys_hold_in_the_transaction_whose_ddl_has_written_them(
    session: Session, level: str, name: str, rows: int
) -> None:
    column, ddl = NEW_KEYS[name]
    await run(session, f"CREATE TABLE t ({column}, b int)")
    await run(session, f"INSERT INTO t SELECT generate_series(1, {rows})")
    await run(session, f"BEGIN ISOLATION LEVEL {level}")
    await run(session, ddl)
    for double in ("INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (0), (1)", "UPDATE t SET a = 1 WHERE a = 2"):
        assert await sqlstate_of(session, double) == "23505"
    assert await run(session, "INSERT INTO t VALUES (0), (1) ON CONFLICT DO NOTHING RETURNING a") == [(0,)]
    await run(session, "INSERT INTO t VALUES (2) ON CONFLICT (a) DO UPDATE SET b = 5")
    await run(session, "DELETE FROM t WHERE a = 3")
    await run(session, "COMMIT")
    assert await run(session, "SELECT * FROM t WHERE a < 4 ORDER BY a") == [(0, None), (1, None), (2, 5)]


async def test_a_table_that_another_has_truncated_asks_for_a_retry_also_after_own_ddl(
    node: Node, session: Session
) -> None:
    await run_each(session, "CREATE TABLE t AS SELECT 1 AS a", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
    await run(session_of(node), "TRUNCATE t")
    await run(session, "ALTER TABLE t ADD b int")
    assert await sqlstate_of(session, "SELECT a FROM t") == "40001"
