"""Patterns are estimated from their column, and a join filters before it multiplies or fetches rows."""

from __future__ import annotations

import re

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run
from tests.unit.sql.plan.test_guards import answer_and_keys, explained

NODES = 3000
session = session_after(
    "CREATE TABLE host (id int PRIMARY KEY, label text UNIQUE)",
    "CREATE TABLE node (id int PRIMARY KEY, kind varchar(40), name text, host int)",
    "CREATE TABLE team (id int PRIMARY KEY, kind varchar(40), name text)",
    "CREATE TABLE member (team int, node int8, PRIMARY KEY (team, node))",
    "INSERT INTO host SELECT n, 'h' || n FROM generate_series(0, 19) n",
    f"INSERT INTO node SELECT n, 'k' || n % 3 || '.', 'n' || n, n % 20 FROM generate_series(1, {NODES}) n",
    "INSERT INTO team SELECT n, 'core', 't' || n FROM generate_series(0, 99) n",
    f"INSERT INTO member SELECT n / 300, n + 1 FROM generate_series(0, {NODES - 1}) n",
    "INSERT INTO member SELECT 10, n FROM generate_series(298, 597) n",
    "INSERT INTO member VALUES (99, 1), (99, 2), (99, 3)",
    "CREATE INDEX ON node (kind)",
    "CREATE INDEX ON node (host)",
    "ANALYZE",
    "SET shardforge.columnar = off",
)


@pytest.mark.parametrize("test", ["t.kind LIKE '%'", "t.name ILIKE '%'", "t.name ~ ''", "t.name NOT LIKE 'x%'"])
async def test_a_short_list_filters_before_a_join_multiplies_rows(session: Session, test: str) -> None:
    query = f"""SELECT DISTINCT n.id FROM team t JOIN member m ON m.team = t.id JOIN node n ON n.id = m.node
        WHERE {test} AND t.id IN (SELECT unnest('{{99}}'::int[])) AND n.kind LIKE '%'"""
    rows, keys = await answer_and_keys(session, query)
    assert (rows, keys < 150) == ([(1,), (2,), (3,)], True), keys


@pytest.mark.parametrize("test", ["kind LIKE 'k1%'", "kind ~ '^k1'", "kind ^@ 'k1'"])
async def test_a_prefix_keeps_at_least_the_rows_of_one_value(session: Session, test: str) -> None:
    query = f"SELECT n.name FROM host h JOIN node n ON n.host = h.id WHERE h.label = 'h5' AND {test}"
    rows, keys = await answer_and_keys(session, query)
    assert (len(rows), keys < 500) == (50, True), keys


@pytest.mark.parametrize(
    ("test", "count"),
    [("kind LIKE 'k1%'", 1000), ("kind LIKE 'k%'", 3000), ("name LIKE 'n1%'", 1111), ("name ILIKE '%'", 3000)],
)
async def test_explain_estimates_a_prefix_as_a_range(session: Session, test: str, count: int) -> None:
    found = re.search(r"rows=(\d+)", await explained(session, f"EXPLAIN SELECT * FROM node WHERE {test}"))
    assert found is not None
    assert int(found[1]) == pytest.approx(count, rel=0.1)


@pytest.mark.parametrize("links", ["a.node = n.id AND b.node = n.id", "n.id = a.node AND a.node = b.node"])
async def test_two_lists_of_members_meet_before_their_nodes_are_fetched(session: Session, links: str) -> None:
    query = f"SELECT n.name FROM member a, node n, member b WHERE {links} AND a.team = 0 AND b.team = 10"
    rows, keys = await answer_and_keys(session, query)
    assert (rows, keys < 700) == ([("n298",), ("n299",), ("n300",)], True), keys


@pytest.mark.parametrize(
    "joins",
    [
        "JOIN member b ON b.node = n.id JOIN member c ON c.node = n.id AND c.team = 99",
        "JOIN member b ON b.node = a.node JOIN member c ON c.node = b.node AND c.node = n.id AND c.team = 99",
        "JOIN member b ON b.node = n.id AND b.team = n.id AND b.team < 11",
        "JOIN member b ON b.node = n.id AND b.team = n.host AND a.team = n.host",
        "LEFT JOIN member b ON b.node = n.id AND b.team = 10",
        "JOIN member b ON b.node = n.id AND b.team > a.team",
    ],
)
async def test_shared_keys_change_no_result(session: Session, joins: str) -> None:
    query = f"SELECT n.id, b.team FROM member a JOIN node n ON a.node = n.id {joins} WHERE a.team = 0"
    assert (await answer_and_keys(session, query))[0] == (await answer_and_keys(session, query, "join_order"))[0]


@pytest.mark.parametrize("test", ["n.name LIKE '%'", "n.name ILIKE '%' || '' || '%'"])
async def test_a_pattern_that_matches_everything_does_not_attract_a_join(session: Session, test: str) -> None:
    query = f"""SELECT n.name FROM member a JOIN node n ON a.node = n.id JOIN member b ON b.node = n.id
        WHERE a.team = 0 AND b.team = 10 AND {test}"""
    rows, keys = await answer_and_keys(session, query)
    assert (len(rows), keys < 700) == (3, True), keys
    assert "~~" not in await explained(session, f"EXPLAIN {query}")


async def test_no_pattern_matches_null(session: Session) -> None:
    joined = "SELECT t.id FROM team t LEFT JOIN host h ON h.id = t.id WHERE h.label LIKE $1"
    await run(session, f"PREPARE q(text) AS {joined}")
    counts = [len(await run(session, f"EXECUTE q({one})")) for one in ("'%'", "'h1%'", "NULL", "''", "'%%'")]
    assert counts == [20, 11, 0, 0, 20]


async def test_a_recursion_looks_up_rows_although_many_are_expected(session: Session) -> None:
    query = """WITH RECURSIVE chain(id, depth) AS (SELECT id, 0 FROM node WHERE least(id, 2) <> 2
        UNION ALL SELECT n.id + 1, depth + 1 FROM chain JOIN node n USING (id) WHERE n.name <> 'n21')
        SELECT max(depth) FROM chain"""
    rows, keys = await answer_and_keys(session, query)
    assert (rows, keys < 2 * NODES) == ([(20,)], True), keys


@pytest.mark.parametrize(
    ("query", "same", "other", "count"),
    [
        ("SELECT id FROM node WHERE kind = 'k1.' AND kind = {}", "'k1.'", "'k2.'", 1000),
        ("SELECT id FROM node WHERE name = 'n1' AND {} = name", "'n1'", "'n2'", 1),
        ("SELECT node FROM member WHERE team = 1 AND team = {}::int8", "1", "2", 300),
        ("SELECT id FROM (SELECT * FROM node WHERE host = 1) n WHERE host = {} FOR UPDATE", "1", "2", 150),
    ],
)
async def test_equalities_with_different_values_read_nothing(
    session: Session, query: str, same: str, other: str, count: int
) -> None:
    assert len(await run(session, query.format(same))) == count
    assert await answer_and_keys(session, query.format(other)) == ([], 0)
