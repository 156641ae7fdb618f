"""What a LIMIT over joined tables reads."""

from __future__ import annotations

import pytest

from shardforge.sql.execute.operators import basic
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run

ROWS = 3000


session = session_after(
    "CREATE TABLE post (id int PRIMARY KEY, place int, at int)",
    "CREATE TABLE author (id int PRIMARY KEY, name text)",
    "CREATE TABLE note (id int PRIMARY KEY, post int, at int)",
    f"INSERT INTO post SELECT i, i % 2, i FROM generate_series(1, {ROWS}) i",
    f"INSERT INTO author SELECT i, 'a' FROM generate_series(1, {ROWS}) i",
    f"INSERT INTO note SELECT i, i, i FROM generate_series(1, {ROWS}) i",
    "CREATE INDEX ON post (place, at)",
    "CREATE INDEX ON note (post, at)",
    "ANALYZE",
)


QUERIES = (
    "SELECT id, name FROM post JOIN author USING (id) WHERE place = 1 ORDER BY at DESC LIMIT 3",
    "SELECT id, name FROM post LEFT JOIN author USING (id) WHERE place = 1 ORDER BY at DESC LIMIT 3 OFFSET 3",
    "SELECT id FROM post WHERE place = 1 AND NOT EXISTS (SELECT FROM author a WHERE a.id = -post.id)"
    " ORDER BY at LIMIT 3",
    "SELECT post.id, last.at FROM post LEFT JOIN LATERAL (SELECT at FROM note WHERE post = post.id ORDER BY at DESC"
    " LIMIT 1) last ON true ORDER BY post.id DESC LIMIT 3",
    "SELECT id FROM post WHERE place = 1 AND NOT EXISTS (SELECT FROM author a WHERE post.at IS NULL"
    " AND a.name = post.place::text) ORDER BY at LIMIT 3 FOR UPDATE SKIP LOCKED",
    "SELECT id, unnest(ARRAY[at, place]) FROM post ORDER BY id DESC LIMIT 3",
    "SELECT post, count(*) FROM note GROUP BY post LIMIT 3",
)


@pytest.mark.parametrize("query", QUERIES)
async def test_the_first_rows_by_an_index_are_joined_alone(session: Session, query: str) -> None:
    counted = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"
    [[before]] = await run(session, counted)
    assert len(await run(session, query)) == 3
    [[after]] = await run(session, counted)
    assert after - before < ROWS / 10


async def test_a_subquery_reads_nothing_for_an_outer_row_that_fails_its_condition(session: Session) -> None:
    counted = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"
    rival = "SELECT FROM author a WHERE post.at IS NULL AND a.name = post.place::text"
    [[before]] = await run(session, counted)
    assert len(await run(session, f"SELECT id, EXISTS ({rival} AND a.id > post.id) FROM post WHERE id < 4")) == 3
    [[after]] = await run(session, counted)
    assert after - before < ROWS / 10


@pytest.mark.interpreted
async def test_a_key_of_the_order_is_computed_only_for_the_rows_of_the_page(session: Session, monkeypatch) -> None:
    computed, made = [], basic.project_function

    def counting(*given):
        project = made(*given)
        return lambda rows, run: computed.extend(rows) or project(rows, run)

    monkeypatch.setattr(basic, "project_function", counting)
    await run(session, "CREATE INDEX ON post (abs(at))")
    computed.clear()
    rows = await run(session, "SELECT id, abs(at) FROM post WHERE at + 0 > 2000 ORDER BY 2 LIMIT 3")
    assert rows == [(n, n) for n in (2001, 2002, 2003)]
    assert len(computed) == 3


@pytest.mark.parametrize("clauses", ["GROUP BY post HAVING count(*) > 1", "WHERE at + 1 < 0 GROUP BY post"])
async def test_groups_of_which_none_may_pass_are_hashed(session: Session, clauses: str) -> None:
    assert "HashAggregate" in str(await run(session, f"EXPLAIN SELECT post FROM note {clauses} LIMIT 1"))
