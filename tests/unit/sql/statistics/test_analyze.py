"""ANALYZE, and who sees what of its results."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, run_text, running_node, session_of

TABLE = """
    CREATE TYPE state AS ENUM ('new', 'done');
    CREATE TABLE t (id int PRIMARY KEY, state state, name text, body text, doc json);
    INSERT INTO t SELECT n, CASE WHEN n % 10 = 0 THEN 'new' WHEN n % 10 > 1 THEN 'done' END::state,
        CASE n % 2 WHEN 0 THEN 'Name ' ELSE 'name ' END || n / 4, repeat('x', 1000) || n % 2, '[]'
    FROM generate_series(0, 199) n;
    CREATE INDEX lowered ON t (lower(name), id);
    CREATE INDEX fresh ON t (name) WHERE state = 'new';
"""


@asynccontextmanager
async def two_sessions() -> AsyncIterator[tuple[Session, Session]]:
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, TABLE)
        yield session, session_of(node)


def statistics(session: Session) -> TableStatistics | None:
    return session.catalog.statistics_of(session.catalog.table("public", "t"))


async def shown(session: Session) -> list[Any]:
    return [name for (name,) in await run(session, "SELECT attname FROM pg_stats ORDER BY 1")]


async def test_pg_stats_shows_the_values_and_leaves_long_ones_out() -> None:
    async with two_sessions() as (session, _):
        await run_script(session, "ANALYZE t; ALTER TYPE state RENAME VALUE 'new' TO 'open'")
        columns = "null_frac, n_distinct, most_common_vals, most_common_freqs, left(histogram_bounds, 7)"
        rows, _ = await run_text(session, f"SELECT attname, {columns} FROM pg_stats WHERE attname <> 'name' ORDER BY 1")
        assert [row[:5] for row in rows[:4]] == [
            ["body", "0", "2", None, None],
            ["doc", "0", "1", None, None],
            ["id", "0", "-1", None, None],
            ["lower", "0", "-0.25", rows[3][3], rows[3][4]],
        ]
        assert [rows[0][5], rows[2][5]] == [None, "{0,2,4,"]
        assert rows[4] == ["state", "0.1", "2", "{done,open}", "{0.8,0.1}", None]


async def test_indexes_have_their_shares_and_the_counts_of_their_prefixes() -> None:
    async with two_sessions() as (session, _):
        await run(session, "ANALYZE")
        found = statistics(session)
        assert found is not None
        counts = [(one.share, one.distinct) for _, one in sorted(found.indexes.items())]
        assert counts == [(1.0, (200,)), (1.0, (50, 200)), (0.1, (20,))]
        sizes = await run(session, "SELECT reltuples FROM pg_class WHERE relname IN ('t', 'fresh') ORDER BY 1")
        assert sizes == [(20,), (200,)]


async def test_analyze_belongs_to_its_transaction() -> None:
    async with two_sessions() as (session, other):
        for end in ("ROLLBACK", "COMMIT"):
            assert statistics(session) is None
            await run_script(session, "BEGIN; DELETE FROM t WHERE id >= 50; ANALYZE t")
            await run(other, "CREATE TABLE IF NOT EXISTS unrelated ()")
            assert (statistics(session).rows, statistics(other)) == (50, None)  # type: ignore[union-attr]
            await run(session, end)
        assert statistics(other) == statistics(session) is not None


async def test_statistics_go_with_what_they_describe() -> None:
    async with two_sessions() as (session, _):
        await run_script(session, "ANALYZE t (id, body); ANALYZE t (doc)")
        assert await shown(session) == ["body", "doc", "id", "lower"]
        await run_script(session, "DROP INDEX lowered; ALTER TABLE t DROP doc")
        assert await shown(session) == ["body", "id"]
        await run_script(session, "BEGIN; TRUNCATE t")
        assert await shown(session) == []
        await run(session, "ROLLBACK")
        assert await shown(session) == ["body", "id"]
        await run(session, "ALTER TABLE t ALTER body TYPE text USING md5(body)")
        assert await shown(session) == []


async def test_a_role_sees_the_statistics_of_what_it_may_read() -> None:
    async with two_sessions() as (owner, reader):
        await run_script(owner, "ANALYZE t; CREATE ROLE clerk")
        await run(reader, "SET ROLE clerk")
        for change, columns in [
            ("GRANT INSERT ON t TO clerk", []),
            ("GRANT SELECT (state) ON t TO clerk", ["state"]),
            ("GRANT SELECT ON t TO clerk", ["body", "doc", "id", "name", "state"]),
            ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", []),
            ("ALTER TABLE t OWNER TO clerk", ["body", "doc", "id", "lower", "name", "state"]),
            ("ALTER TABLE t FORCE ROW LEVEL SECURITY", []),
        ]:
            await run(owner, change)
            assert await shown(reader) == columns, change


async def test_committed_changes_are_counted_from_the_last_analyze() -> None:
    async with two_sessions() as (session, _):
        asked = "SELECT n_mod_since_analyze, analyze_count, last_analyze <= now(), last_autoanalyze"
        asked += ", pg_stat_get_mod_since_analyze(relid) FROM pg_stat_user_tables"
        assert await run(session, asked) == [(200, 0, None, None, 200)]
        await run_script(session, "BEGIN; ANALYZE t; UPDATE t SET name = '' WHERE id < 7; COMMIT")
        await run_script(session, "BEGIN; DELETE FROM t; ANALYZE t; ROLLBACK")
        assert await run(session, asked) == [(7, 1, True, None, 7)]
