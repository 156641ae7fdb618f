"""EXPLAIN shows a shared plan, but estimates its rows for the statement's own values."""

from __future__ import annotations

import json
import re

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run

session = session_after(
    "CREATE TABLE owner (id int PRIMARY KEY, kind text)",
    "CREATE TABLE job (id bigint PRIMARY KEY, owner int, state text, tag varchar(9), size int)",
    "INSERT INTO owner SELECT n, CASE WHEN n <= 10 THEN 'staff' ELSE 'guest' END FROM generate_series(1, 200) n",
    """INSERT INTO job SELECT n, 1 + n % 200, state, state, n FROM generate_series(1, 2000) n,
        LATERAL (SELECT CASE WHEN n % 101 = 0 THEN 'rare' WHEN n % 7 = 0 THEN 'some' ELSE 'common' END) s (state)""",
    "CREATE INDEX ON job (owner)",
    "CREATE INDEX ON job (size) WHERE tag = 'rare'",
    "CREATE INDEX ON owner (kind)",
    "CREATE SEQUENCE numbers",
    "ANALYZE",
)

JOINED = "job j JOIN owner o ON o.id = j.owner"


async def estimates(session: Session, query: str) -> list[int]:
    lines = "\n".join(line for (line,) in await run(session, f"EXPLAIN {query}"))
    return [int(rows) for rows in re.findall(r"rows=(\d+) width", lines)]


@pytest.mark.parametrize(
    ("template", "values"),
    [
        ("SELECT * FROM job WHERE state = '{}'", ("rare", "common")),
        ("SELECT * FROM job WHERE tag = '{}'", ("rare", "common")),
        ("SELECT * FROM job WHERE id < {}", (100, 1900)),
        ("SELECT * FROM job WHERE id BETWEEN 100 AND 100 + {}", (100, 1500)),
        ("SELECT * FROM job WHERE state IN ('rare', '{}')", ("some", "common")),
        ("SELECT * FROM job WHERE tag IN ('rare', '{}')", ("some", "common")),
        ("SELECT * FROM job ORDER BY size LIMIT {}", (3, 7, 1500)),
        ("SELECT * FROM job ORDER BY id OFFSET {}", (5, 1900)),
        ("SELECT * FROM job WHERE state = '{}' ORDER BY id LIMIT 500", ("rare", "common")),
        (f"SELECT * FROM {JOINED} WHERE state = '{{}}'", ("rare", "common")),
        (f"SELECT * FROM {JOINED} WHERE kind = '{{}}'", ("staff", "guest")),
        (f"SELECT * FROM {JOINED} WHERE j.id < 1000 AND kind = '{{}}'", ("staff", "guest")),
        ("SELECT * FROM owner o LEFT JOIN job j ON o.id = j.owner AND state = '{}'", ("rare", "common")),
        ("SELECT * FROM job WHERE owner IN (SELECT id FROM owner WHERE kind = '{}')", ("staff", "guest")),
        ("SELECT owner, count(*) FROM job WHERE state = '{}' GROUP BY owner", ("rare", "common")),
        ("SELECT DISTINCT owner FROM job WHERE state = '{}'", ("rare", "common")),
        ("SELECT id FROM job WHERE state = '{}' UNION ALL SELECT id FROM owner WHERE id < 50", ("rare", "common")),
        ("WITH w AS MATERIALIZED (SELECT * FROM job WHERE state = '{}') SELECT * FROM w", ("rare", "common")),
        ("SELECT * FROM generate_series(1, {})", (5, 900)),
        ("UPDATE job SET size = size WHERE state = '{}' RETURNING id", ("rare", "some")),
    ],
)
async def test_the_estimate_is_near_the_count(session: Session, template: str, values: tuple[object, ...]) -> None:
    for query in map(template.format, values):
        estimate, *_ = await estimates(session, query)
        assert estimate == pytest.approx(len(await run(session, query)), rel=0.25), query


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM owner WHERE kind LIKE 'st%'",
        "SELECT * FROM owner WHERE kind LIKE 'guest'",
        "SELECT * FROM job WHERE state LIKE '%mm%'",
        "SELECT * FROM job WHERE state = 'common' AND size > 300 AND owner <> 3",
        "SELECT * FROM job WHERE state = 'some' OR id < 100",
        "SELECT * FROM job WHERE id = ANY ('{1, 2, 3}')",
        f"SELECT * FROM job WHERE owner IN ({', '.join(map(str, range(1, 41)))})",
        "SELECT * FROM owner o WHERE NOT EXISTS (SELECT FROM job WHERE owner = o.id AND id < 30)",
        "SELECT * FROM (SELECT id, row_number() OVER (ORDER BY id) FROM job) s (id, n) WHERE n <= 700",
        "SELECT * FROM owner o, LATERAL (SELECT size FROM job WHERE owner = o.id LIMIT 3) j WHERE kind = 'staff'",
    ],
)
async def test_the_estimate_is_that_of_a_plan_for_the_literals(session: Session, query: str) -> None:
    # The query of CREATE TABLE AS is explained without the plan cache.
    shared, own = await estimates(session, query), await estimates(session, f"CREATE TABLE copied AS {query}")
    assert shared[0] == own[0]


async def test_nodes_below_the_root_are_estimated_for_the_values(session: Session) -> None:
    assert await estimates(session, "SELECT count(*) FROM job WHERE state = 'rare'") == [1, 19]


async def test_parameters_count_like_literals(session: Session) -> None:
    await run(session, "PREPARE by_state AS SELECT * FROM job WHERE state = $1")
    ((plan,),) = await run(session, "EXPLAIN (FORMAT JSON) EXECUTE by_state('rare')")
    assert json.loads(plan)[0]["Plan"]["Plan Rows"] == 19
    assert await estimates(session, "EXECUTE by_state('some')") == [283]


async def test_estimating_calls_no_volatile_function_and_raises_no_error(session: Session) -> None:
    await estimates(session, "SELECT * FROM job WHERE id < setval('numbers', 50) + 1 LIMIT nextval('numbers') + 2")
    await estimates(session, "SELECT * FROM job WHERE CASE WHEN 1 = 2 THEN id < 1 / 0 ELSE true END")
    assert await run(session, "SELECT nextval('numbers')") == [(1,)]
