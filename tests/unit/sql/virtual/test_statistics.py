"""StatementMetrics that dashboards ask for: sizes, rows, scans and changes of tables, transactions of databases."""

from __future__ import annotations

from typing import Any

from tests.inprocess import failure, run, running_node, session_of

ROWS = 1000


async def only(session: Any, sql: str) -> Any:
    [[value]] = await run(session, sql)
    return value


async def test_sizes_follow_what_is_stored() -> None:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        assert await only(session, "SELECT pg_total_relation_size('t')") == 0
        await run(session, f"INSERT INTO t SELECT g, repeat('x', 100) FROM generate_series(1, {ROWS}) g")
        table = await only(session, "SELECT pg_relation_size('t')")
        assert 100 * ROWS < table < 200 * ROWS
        await run(session, "CREATE INDEX i ON t (v)")
        index = await only(session, "SELECT pg_indexes_size('t')")
        assert 100 * ROWS < index < 200 * ROWS
        assert await only(session, "SELECT pg_relation_size('i')") == index
        assert await only(session, "SELECT pg_total_relation_size('t')") == table + index
        database = await only(session, "SELECT pg_database_size('shardforge')")
        catalog = await only(session, "SELECT pg_database_size('postgres')")
        assert catalog > 0, "an empty database has a catalog"
        assert database > table + index + catalog
        assert await only(session, "SELECT pg_tablespace_size('pg_default')") >= database + catalog
        assert await only(
            session, "SELECT pg_size_pretty(sum(pg_relation_size(oid))) FROM pg_class WHERE relkind = 'v'"
        )
        assert (await failure(session, "SELECT pg_database_size('nowhere')")).sqlstate == "3D000"


async def test_scans_changes_and_rows_are_counted() -> None:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
        await run(session, "INSERT INTO t SELECT g, g FROM generate_series(1, 100) g")
        await run(session, "INSERT INTO t VALUES (101, 1)")
        await run(session, "UPDATE t SET v = 0 WHERE id = 7")
        await run(session, "UPDATE t SET v = 0 WHERE v > 90")
        await run(session, "DELETE FROM t WHERE id = 8")
        await run(session, "SELECT * FROM t WHERE id = 9")
        await run(session, "SELECT * FROM t")
        found = "seq_scan, seq_tup_read, idx_scan, idx_tup_fetch, n_tup_ins, n_tup_upd, n_tup_del, n_live_tup"
        assert await run(session, f"SELECT {found} FROM pg_stat_user_tables WHERE relname = 't'") == [
            (2, 101 + 100, 3, 3, 101, 11, 1, 100)
        ]
        assert await run(session, "SELECT indexrelname, idx_scan FROM pg_stat_user_indexes") == [("t_pkey", 3)]


async def test_transactions_count_for_their_database() -> None:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE DATABASE other")
        found = "SELECT xact_commit, xact_rollback, tup_inserted FROM pg_stat_database WHERE datname = "
        [(committed, rolled_back, _)] = await run(session, found + "'shardforge'")
        await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
        for end in ("COMMIT", "ROLLBACK"):
            for statement in ("BEGIN", "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t)", end):
                await run(session, statement)
        [(later, back_later, inserted)] = await run(session, found + "'shardforge'")
        assert (later > committed, back_later, inserted) == (True, rolled_back + 1, 1)
        assert await run(session, found + "'other'") == [(0, 0, 0)]
