"""Conditions reach the tables below grouping sets and security barriers, as far as that is safe."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.unit.sql.plan.test_guards import answer_and_keys

ROWS = 300
session = session_after(
    "CREATE TABLE item (id int PRIMARY KEY, size int, kind int)",
    f"INSERT INTO item SELECT n, n - 1, n % 3 FROM generate_series(1, {ROWS}) n",
    "CREATE VIEW shown WITH (security_barrier) AS SELECT id, size, 600 / size AS share FROM item WHERE size <> 0",
    "CREATE VIEW nested WITH (security_barrier) AS SELECT id, share + 1 AS share FROM shown",
    "ANALYZE",
    "SET shardforge.columnar = off",
)


@pytest.mark.parametrize(
    ("sets", "condition", "count", "is_narrow"),
    [
        ("id, ROLLUP (kind)", "id = 7", 2, True),
        ("GROUPING SETS ((id, kind), (size, id))", "id < 3 AND kind IS NULL", 2, True),
        ("id, CUBE (kind)", "id = 7 AND count(*) = 1 AND grouping(kind) = 1", 1, True),
        ("ROLLUP (id, kind)", "id IS NULL", 1, False),
        ("GROUPING SETS ((id), (kind))", "id = 7 OR id IS NULL", 4, False),
        ("id, ROLLUP (kind)", "id = 7 OR kind IS NULL", ROWS + 1, False),
    ],
)
async def test_a_condition_on_keys_of_every_grouping_set_filters_the_input(
    session: Session, sets: str, condition: str, count: int, is_narrow: bool
) -> None:
    query = f"SELECT ROW(id, kind, count(*))::text FROM item GROUP BY {sets} HAVING {condition}"
    rows, keys = await answer_and_keys(session, query)
    assert (len(rows), keys < 10) == (count, is_narrow)
    assert rows == (await answer_and_keys(session, query, "all"))[0]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM shown WHERE id IN (1, 2) AND share > 1 OR id = 7",
        "SELECT id FROM shown WHERE 1 / size = 1 AND id < 3 OR id = 7",
        "SELECT id FROM shown WHERE share > 1 AND (id = 1 OR id = 2 AND 1 / size = 1) OR id = 7",
        "SELECT id FROM nested WHERE id < 3 AND share > 1 OR id = 7",
        "SELECT s.id FROM shown s JOIN item i USING (id) WHERE s.id < 3 AND share > 1 AND kind = 2 OR s.id = 7",
    ],
)
async def test_the_comparisons_of_an_or_pass_a_barrier_without_the_rest(session: Session, query: str) -> None:
    rows, keys = await answer_and_keys(session, query)  # the hidden row 1 would divide by zero
    assert (rows, keys < 20) == ([(2,), (7,)], True)


async def test_an_arm_without_a_comparison_keeps_its_rows(session: Session) -> None:
    rows, _ = await answer_and_keys(session, "SELECT id FROM shown WHERE share = 600 OR id = 7")
    assert rows == [(2,), (7,)]
