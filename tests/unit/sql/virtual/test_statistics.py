"""Statistics that dashboards ask for: sizes, rows, scans and changes of tables, transactions of databases."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import asyncpg
import pytest

from shardforge.config import Config
from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from tests.inprocess import MEMORY, failure, run, run_each, running_node, session_of
from tests.pairs import Pair
from tests.peers import until

ROWS = 1000


async def only(session: Any, sql: str) -> Any:
    [[value]] = await run(session, sql)
    return value


async def test_sizes_follow_what_is_stored(session: Session) -> None:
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
    assert await only(session, "SELECT pg_size_pretty(sum(pg_relation_size(oid))) FROM pg_class WHERE relkind = 'v'")
    assert (await failure(session, "SELECT pg_database_size('nowhere')")).sqlstate == "3D000"


async def test_scans_changes_and_rows_are_counted(session: Session) -> None:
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


async def test_transactions_count_for_their_database(session: Session) -> None:
    await run(session, "CREATE DATABASE other")
    found = "SELECT xact_commit, xact_rollback, tup_inserted FROM pg_stat_database WHERE datname = "
    [(committed, rolled_back, _)] = await run(session, found + "'shardforge'")
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    for end in ("COMMIT", "ROLLBACK"):
        await run_each(session, "BEGIN", "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t)", end)
    [(later, back_later, inserted)] = await run(session, found + "'shardforge'")
    assert (later > committed, back_later, inserted) == (True, rolled_back + 1, 1)
    assert await run(session, found + "'other'") == [(0, 0, 0)]


async def test_a_database_with_the_name_of_a_dropped_one_counts_from_nothing(node: Node) -> None:
    session, asked = session_of(node), "SELECT xact_rollback FROM pg_stat_database WHERE datname = 'other'"
    for _ in range(2):
        await run(session, "CREATE DATABASE other")
        visitor = session_of(node, database="other")
        await failure(visitor, "CREATE TABLE t AS SELECT 1 / 0")
        await visitor.close()
        assert await only(session, asked) == 1
        await run(session, "DROP DATABASE other")
    assert len(node.instance.telemetry.databases) == 2, "the counters of the first one are gone"


async def test_temporary_files_count_for_their_database_and_are_listed_while_they_are_open() -> None:
    async with running_node(replace(MEMORY, sql=replace(MEMORY.sql, work_memory=1 << 20))) as node:
        session = session_of(node)
        await run(session, "BEGIN")
        await run(session, "DECLARE c CURSOR FOR SELECT repeat(g::text, 999) FROM generate_series(1, 999) g ORDER BY 1")
        await run(session, "FETCH c")
        [(files, size)] = await run(session, "SELECT count(*), sum(size) FROM pg_ls_tmpdir()")
        assert size > 1 << 20
        await run(session, "COMMIT")
        assert await run(session, "SELECT * FROM pg_ls_tmpdir()") == []
        counted = "SELECT datname, temp_files, temp_bytes FROM pg_stat_database WHERE temp_files > 0"
        assert await run(session, counted) == [("shardforge", files, size)]


def segments_in(directory: Path) -> list[tuple[int, int]]:
    """The shard and the number of each."""
    paths = directory.glob("shards/*/wal/*.log")
    return sorted((int(path.parts[-3].removeprefix("shard_")), int(path.stem)) for path in paths)


async def test_a_node_tells_where_it_lives_and_which_segments_its_logs_have(tmp_path: Path) -> None:
    cluster = replace(MEMORY.cluster, data_directory=str(tmp_path))
    async with running_node(replace(MEMORY, cluster=cluster, storage=Config().storage)) as node:
        session = session_of(node)
        names = [name for (name,) in await run(session, "SELECT name FROM pg_ls_waldir() WHERE size > 0")]
        assert [(int(name[8:16], 16), int(name[16:], 16)) for name in names] == segments_in(tmp_path) != []
        client = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge")
        shown = [
            await client.fetchval(f"SHOW {name}") for name in ("data_directory", "fsync", "port", "security.rules")
        ]
        await client.close()
        assert shown == [str(tmp_path), "on", str(node.address[1]), ""]


async def test_sessions_are_counted_by_how_they_end_whichever_node_is_asked(both: Pair) -> None:
    admin = await both.connect_to_leader()
    await admin.execute("CREATE DATABASE d")
    polite, gone, killed, idle, failed = [await both.connect(database="d") for _ in range(5)]
    await polite.execute("BEGIN")
    await polite.execute("SELECT pg_sleep(0.02)")
    await polite.close()
    gone._transport.abort()
    await admin.execute("SELECT pg_terminate_backend($1)", killed.get_server_pid())
    await idle.execute("SET idle_session_timeout = 1")
    with pytest.raises(asyncpg.DivisionByZeroError):
        await failed.execute("BEGIN; SELECT 1 / 0")
    await until(lambda: len(both.other.instance.sessions) == 1)
    state = "SELECT state, state_change > query_start FROM pg_stat_activity WHERE datname = 'd'"
    assert tuple(await admin.fetchrow(state)) == ("idle in transaction (aborted)", True)
    counted = """SELECT sessions, sessions_abandoned, sessions_killed, sessions_fatal, active_time >= 20,
        idle_in_transaction_time > 0, session_time > active_time FROM pg_stat_database WHERE datname = 'd'"""
    assert tuple(await admin.fetchrow(counted)) == (5, 1, 1, 1, True, True, True)


@pytest.mark.parametrize("version", [15, 18])
async def test_no_counter_of_a_statistics_view_is_null(session: Session, version: int) -> None:
    await run(session, f"ALTER DATABASE shardforge SET shardforge.postgresql_version = {version}")
    await run(session, "CREATE TABLE t (id serial PRIMARY KEY)")
    for (_, view), table in session.catalog.virtual.items():
        counters = [column.name for column in table.columns if column.type_oid in (oids.INT8, oids.FLOAT8)]
        if counters and view.startswith(("pg_stat_", "pg_statio_")) and view != "pg_stat_activity":
            assert await run(session, f"SELECT * FROM {view} WHERE num_nulls({', '.join(counters)}) > 0") == [], view


async def test_counters_are_the_same_whether_some_or_all_are_fetched(both: Pair) -> None:
    near, far = await both.connect_to_leader(), await both.connect()
    for number in range(1, 7):  # more schemas than a statement asks for one by one
        await near.execute(f"CREATE SCHEMA s{number}; CREATE TABLE s{number}.counted (i int)")
        for client in (near, far):
            await client.execute(f"INSERT INTO s{number}.counted SELECT generate_series(1, {number})")
    view = "SELECT n_tup_ins FROM pg_stat_user_tables"
    assert sorted(inserted for (inserted,) in await far.fetch(view)) == [2, 4, 6, 8, 10, 12]
    assert (await far.fetchrow(f"{view} WHERE schemaname = 's3'"))[0] == 6
    by_function = "SELECT pg_stat_get_tuples_inserted(oid) FROM pg_class WHERE relname = 'counted' ORDER BY 1"
    assert [inserted for (inserted,) in await far.fetch(by_function)] == [2, 4, 6, 8, 10, 12]
