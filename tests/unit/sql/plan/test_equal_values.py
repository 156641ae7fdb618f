"""Values may be equal and still differ. A condition that sees the difference takes no row out of a group."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, session_of

PAIRS = {
    "citext": ("Ann", "ANN"),
    "numeric": ("1.0", "1.00"),
    "float8": ("0", "-0"),
    "interval": ("1 day", "24:00:00"),
    "jsonb": ("[1.0]", "[1.00]"),
    "numeric[]": ("{1.0}", "{1.00}"),
    "numrange": ("[1.0,2)", "[1.00,2)"),
}
FIRST, SECOND = "SELECT v FROM t WHERE id = 1", "SELECT v FROM t WHERE id = 2"
TOGETHER = [
    f"{FIRST} EXCEPT {SECOND}",
    f"{FIRST} EXCEPT ALL {SECOND}",
    f"{FIRST} INTERSECT {SECOND}",
    f"{FIRST} INTERSECT ALL {SECOND}",
    f"{FIRST} UNION {SECOND}",
    "SELECT DISTINCT v FROM t",
    "SELECT v, count(*) FROM t GROUP BY v",
    "SELECT v, count(*) OVER (PARTITION BY v) FROM t",
]


@pytest.mark.parametrize("kind", PAIRS)
async def test_a_condition_only_chooses_among_the_rows_of_its_subquery(node: Node, kind: str) -> None:
    session, (one, other) = session_of(node), PAIRS[kind]
    await run_script(
        session,
        f"""CREATE EXTENSION citext; CREATE TABLE t (id int PRIMARY KEY, v {kind});
        INSERT INTO t VALUES (1, '{one}'), (2, '{other}')""",
    )
    for query in TOGETHER:
        select = f"SELECT v::text, q::text FROM ({query}) q"
        rows = await run(session, select)
        for text in one, other:
            chosen = await run(session, f"{select} WHERE v IS NULL OR v::text = '{text}'")
            assert chosen == [row for row in rows if row[0] == text], query


async def test_other_conditions_still_reach_the_index(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (n numeric, price numeric(5,2), word text); CREATE INDEX by_n ON t (n);
        CREATE INDEX by_price ON t (round(price)); CREATE INDEX by_word ON t (lower(word))""",
    )
    for index, condition in ("n", "n IN (1, 2)"), ("price", "round(price) = 1"), ("word", "lower(word) = 'a'"):
        for query in "SELECT DISTINCT * FROM t", "SELECT * FROM t GROUP BY 1, 2, 3", "TABLE t EXCEPT TABLE t":
            plan = await run(session, f"EXPLAIN SELECT * FROM ({query}) q WHERE {condition}")
            assert f"by_{index}" in str(plan), (query, condition)


async def test_no_set_operation_compares_the_bytes_of_texts_that_a_collation_takes_as_equal(session: Session) -> None:
    await run_script(
        session,
        """CREATE COLLATION blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE t (id int PRIMARY KEY, v text COLLATE blind); INSERT INTO t VALUES (1, 'Ann'), (2, 'ANN')""",
    )
    assert [len(await run(session, query)) for query in TOGETHER] == [0, 0, 1, 1, 1, 1, 1, 2]
    for query in TOGETHER:
        rows = await run(session, query)
        for text in "Ann", "ANN":
            chosen = await run(session, f"""SELECT * FROM ({query}) q WHERE v COLLATE "C" = '{text}'""")
            assert chosen == [row for row in rows if row[0] == text], query
