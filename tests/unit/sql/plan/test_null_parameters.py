"""A strict condition with a NULL parameter costs no reads, wherever it stands."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run, run_script
from tests.unit.sql.plan.test_guards import answer_and_keys, explained, variants_made

ROWS = 300
session = session_after(
    "CREATE TABLE item (id int PRIMARY KEY, kind int, size int)",
    "CREATE TABLE part (id int PRIMARY KEY, item int, size int)",
    f"INSERT INTO item SELECT n, n % 10, n FROM generate_series(1, {ROWS}) n",
    f"INSERT INTO part SELECT n, n, n FROM generate_series(1, {ROWS}) n",
    "ANALYZE",
    "SET shardforge.columnar = off",
)

GROUPED = "(SELECT kind, sum(size) AS total FROM item GROUP BY kind HAVING sum(size) > $1) g"
FEW = "(SELECT size AS k FROM part WHERE size + 0 = 5) p"
WHOLE_CONDITIONS = (
    "SELECT id FROM (SELECT id, row_number() OVER (PARTITION BY kind ORDER BY size) n FROM item) r WHERE n <= $1",
    f"SELECT count(*) FROM {GROUPED}",
    "SELECT sum(size) FROM item HAVING sum(size) > $1",
    "SELECT count(*) FROM item GROUP BY ROLLUP (kind) HAVING kind = $1",
    "SELECT id FROM (SELECT * FROM item ORDER BY size LIMIT 9) i WHERE NOT (size + id)::text LIKE $1::varchar(5)",
    "SELECT id FROM item i WHERE (SELECT count(*) FROM part WHERE item = i.id AND i.id < 3) < $1 ORDER BY id LIMIT 2",
    "SELECT i.id FROM item i JOIN part p ON p.item = i.id AND p.size + i.size > $1",
    "SELECT i.id FROM item i FULL JOIN part p ON p.item = i.id WHERE coalesce(p.size, i.size) > $1",
    f"SELECT p.id FROM part p JOIN {GROUPED} ON g.kind = p.size",
    f"SELECT k FROM {FEW} JOIN (SELECT kind FROM item WHERE size > $1 ORDER BY size LIMIT 200) i ON kind = k",
    f"SELECT k FROM {FEW} JOIN (SELECT max(id) m FROM item WHERE size > $1 GROUP BY size) i ON m = k",
    f"SELECT k FROM {FEW} JOIN (SELECT rank() OVER (ORDER BY size) m FROM item WHERE size > $1) i ON m = k",
)
PARTS = (
    ("SELECT id FROM item WHERE size = $1 OR id = 7", 1),
    ("SELECT id FROM item WHERE id < 200 AND (kind = 1 OR size > $1) AND (size > $1 OR id = 11)", 1),
    ("SELECT i.id FROM item i LEFT JOIN part p ON item = i.id WHERE p.size < $1 AND p.id < 9 OR i.id = 7", ROWS + 1),
    ("SELECT id FROM item i WHERE (SELECT count(*) FROM part WHERE id = i.id) < $1 OR id = 7", 1),
    ("UPDATE item SET kind = $1 WHERE size = $1 OR id = 7 RETURNING id, kind", 4),
    ("SELECT count(p.id) FROM item i LEFT JOIN part p ON p.size + i.size = $1 WHERE i.id < 21", 20),
    ("SELECT id FROM item i WHERE id < 21 AND NOT EXISTS (SELECT FROM part p WHERE p.size + i.size = $1)", 20),
)
"""Statements in which only a part depends on the parameter, with the keys that the rest needs."""


@pytest.mark.parametrize(("statement", "most"), [*((one, 0) for one in WHOLE_CONDITIONS), *PARTS])
async def test_nothing_is_read_for_a_comparison_with_null(session: Session, statement: str, most: int) -> None:
    await run_script(session, f"PREPARE q(int2) AS {statement}")
    for value in "2", "NULL", "3":
        rows, keys = await answer_and_keys(session, f"EXECUTE q({value})")
        assert value != "NULL" or keys <= most
        assert rows == (await answer_and_keys(session, statement.replace("$1", f"{value}::int2"), "all"))[0], value


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT id FROM item WHERE id < 3 AND ((size = $1) IS NULL OR id = 1)", [(1,), (2,)]),
        ("SELECT id FROM item WHERE id < 3 AND (NOT (size = $1 AND id = 1) OR id = 9)", [(2,)]),
        ("SELECT id FROM item WHERE id < 3 AND ($1 + size <> ALL ('{}') OR id = 9)", [(1,), (2,)]),
        ("SELECT id FROM item WHERE id < 3 AND (size IN ($1, 2) OR id = 9)", [(2,)]),
        ("SELECT size = $1 OR id = 1 FROM item WHERE id < 3 ORDER BY id", [(True,), (None,)]),
        ("SELECT id FROM part JOIN (SELECT count(*) n FROM item WHERE size = $1) i ON size = n + 1", [(1,)]),
        (
            "SELECT id FROM part JOIN (SELECT count(*) n FROM item WHERE id > $1 GROUP BY CUBE (id)) i ON id = n + 1",
            [(1,)],
        ),
    ],
)
async def test_rows_that_need_no_value_remain(session: Session, query: str, expected: list) -> None:
    await run_script(session, f"PREPARE q(int) AS {query}")
    assert await run(session, "EXECUTE q(NULL)") == expected


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO item VALUES (0, $1, $1 + 1)",
        "UPDATE item SET kind = $1 + 1 WHERE size = 3",
        "SELECT id FROM item WHERE size = $1",
        "SELECT id FROM item WHERE id = 1 AND (size = $1 OR kind = 1)",
    ],
)
async def test_a_null_that_cannot_improve_the_plan_gets_no_variant(session: Session, statement: str) -> None:
    before = variants_made(session)
    await run_script(session, f"PREPARE q(int) AS {statement}; EXECUTE q(NULL)")
    assert variants_made(session) == before


async def test_a_long_list_of_keys_opens_no_guards(session: Session) -> None:
    arms = " OR ".join(f"id = ${n} AND size = ${n + 1}" for n in range(1, 40, 2))
    assert "Replanned For" not in await explained(session, f"EXPLAIN (GENERIC_PLAN) SELECT id FROM item WHERE {arms}")
