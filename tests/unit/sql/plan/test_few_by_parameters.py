"""A shared plan reads a few rows where its parameters select a few, although its estimates say many."""

from __future__ import annotations

import json

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run

ROWS = 4000
KEYS = "SELECT tup_returned FROM pg_stat_database WHERE datname = current_database()"

session = session_after(
    "CREATE TABLE author (id int PRIMARY KEY, born int, name text)",
    "CREATE TABLE post (id int PRIMARY KEY, author int, at int)",
    "CREATE TABLE visit (author int, day int, number int) PARTITION BY RANGE (day)",
    "CREATE TABLE early PARTITION OF visit FOR VALUES FROM (0) TO (1)",
    "CREATE TABLE late PARTITION OF visit DEFAULT",
    f"INSERT INTO author SELECT n, n, 'a' FROM generate_series(1, {ROWS}) n",
    f"INSERT INTO post SELECT n, n % {ROWS} + 1, n FROM generate_series(1, {2 * ROWS}) n",
    f"INSERT INTO visit SELECT n, n % 2, n FROM generate_series(1, {ROWS}) n",
    "CREATE INDEX ON author (born)",
    "CREATE INDEX ON post (author)",
    "CREATE INDEX ON post (at)",
    "CREATE INDEX ON visit (author)",
    "CREATE INDEX ON visit (number)",
    "ANALYZE",
    "SET shardforge.columnar = off",
)

JOINED = "post p JOIN author a ON a.id = p.author"
QUERIES = (
    f"SELECT p.id, name FROM {JOINED} WHERE at < $1",
    f"SELECT p.id, name FROM {JOINED} WHERE at < $1 FOR UPDATE",
    f"SELECT count(*) FROM (SELECT name FROM {JOINED} WHERE at < $1 LIMIT 21) page",
    f"SELECT p.id FROM {JOINED} WHERE at < $1 AND born > $1 - 99999",
    f"SELECT p.id FROM {JOINED} WHERE born < $1 AND at > $1 - 99999",
    f"SELECT p.id, name FROM {JOINED} WHERE at < (SELECT min(at) + $1 FROM post)",
    "SELECT id, name FROM author WHERE id IN (SELECT author FROM post WHERE at < $1)",
    "SELECT id, name FROM (SELECT author, count(*) FROM post WHERE at < $1 GROUP BY 1) c JOIN author ON id = author",
    "SELECT id, day FROM author LEFT JOIN visit ON author = id WHERE born < $1",
    "SELECT id, name FROM visit JOIN author ON author = id WHERE number < $1",
    f"SELECT id, name FROM author WHERE id IN (SELECT born FROM {JOINED} WHERE at < $1)",
    "UPDATE author a SET name = 'a' FROM post p WHERE a.id = p.author AND at < $1 RETURNING a.id",
)


async def answer_and_keys(session: Session, query: str, bound: int, off: str = "") -> tuple[list, int]:
    await run(session, f"SET shardforge.planner_off = '{off}'")
    [[before]] = await run(session, KEYS)
    rows = await run(session, query.replace("$1", "$1::int"), (bound,))
    [[after]] = await run(session, KEYS)
    return sorted(rows), after - before


@pytest.mark.parametrize("query", QUERIES)
async def test_a_join_begins_with_the_table_that_has_few_rows(session: Session, query: str) -> None:
    rows, keys = await answer_and_keys(session, query, 6)
    assert rows
    assert keys < ROWS / 10
    assert rows == (await answer_and_keys(session, query, 6, "rival_joins"))[0]


@pytest.mark.parametrize("query", QUERIES)
async def test_a_join_of_many_rows_counts_little(session: Session, query: str) -> None:
    rows, keys = await answer_and_keys(session, query, ROWS)
    alone, fewer = await answer_and_keys(session, query, ROWS, "rival_joins")
    assert rows == alone
    assert keys < fewer + ROWS / 2


async def test_a_condition_on_parameters_keeps_a_bound_from_failing(session: Session) -> None:
    query = f"SELECT p.id, name FROM {JOINED} WHERE $1 <> 0 AND at < 6 / $1"
    assert (await answer_and_keys(session, query, 0))[0] == []
    assert len((await answer_and_keys(session, query, 1))[0]) == 5


async def test_a_bound_is_not_computed_for_an_outer_row_that_the_other_table_rules_out(session: Session) -> None:
    guarded = "(SELECT * FROM author WHERE x <> 0 AND name LIKE 'b%') a JOIN post p ON a.id = p.author"
    query = f"SELECT (SELECT count(*) FROM {guarded} WHERE at < 60 / x) FROM generate_series(0, 1) x"
    assert await run(session, query) == [(0,), (0,)]


async def test_the_formats_of_explain_have_the_plan_that_has_not_run(session: Session) -> None:
    query = f"SELECT p.id, name FROM {JOINED} WHERE at < length(current_user)"
    [[shown]] = await run(session, f"EXPLAIN (ANALYZE, FORMAT JSON) {query}")
    assert json.loads(shown)[0]["Plan"]["Actual Loops"] == 0
    assert '"Actual Rows": 9' in shown
