"""DISTINCT compares no column that a primary key determines, and is left out where no row can repeat."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import failure, run

session = session_after(
    "CREATE TABLE brand (id int PRIMARY KEY, name text, code int UNIQUE)",
    "CREATE TABLE item (id int PRIMARY KEY, brand int, doc jsonb)",
    "CREATE TABLE tag (item int, name text, PRIMARY KEY (item, name))",
    "CREATE TABLE above (id int PRIMARY KEY, n int)",
    "CREATE TABLE below () INHERITS (above)",
    "CREATE TABLE late (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, n int)",
    "INSERT INTO brand VALUES (1, 'x', NULL), (2, 'x', NULL), (3, 'y', 3)",
    "INSERT INTO item SELECT n, n % 5, to_jsonb(n % 2) FROM generate_series(1, 10) n",
    "INSERT INTO tag SELECT n, name FROM generate_series(7, 12) n, unnest('{a,b}'::text[]) name",
    "INSERT INTO above VALUES (1, 1)",
    "INSERT INTO below VALUES (1, 1), (1, 2)",
    "CREATE INDEX ON item (brand)",
)

QUERIES = {
    "* FROM item": (10, False),
    "i.*, b.name FROM item i LEFT JOIN brand b ON b.id = i.brand": (10, False),
    "i.* FROM item i WHERE EXISTS (SELECT FROM tag WHERE item = i.id)": (4, False),
    "i.* FROM item i JOIN tag ON item = i.id": (4, True),
    "i.*, name FROM item i LEFT JOIN tag ON item = i.id": (14, True),
    "i.* FROM item i FULL JOIN tag ON item = i.id": (11, True),
    "b.* FROM item i LEFT JOIN brand b ON b.id = i.brand": (4, True),
    "i.*, generate_series(1, 2) / 3 FROM item i": (10, True),
    "id / 2, doc FROM item": (10, True),
    "name, code FROM brand": (2, True),
    "item FROM tag": (6, True),
    "* FROM above": (2, True),
}
"""The number of rows, and whether the plan has to compare them."""


@pytest.mark.parametrize("query", QUERIES)
async def test_rows_are_compared_only_where_they_may_repeat(session: Session, query: str) -> None:
    count, compares = QUERIES[query]
    whole = f"SELECT DISTINCT {query}"
    assert len(await run(session, whole)) == count
    assert await run(session, f"SELECT count(*) FROM ({whole}) s") == [(count,)]
    assert ("Unique" in str(await run(session, f"EXPLAIN {whole}"))) == compares


async def test_a_count_reads_no_column_that_the_key_determines(session: Session) -> None:
    plan = await run(session, "EXPLAIN SELECT count(*) FROM (SELECT DISTINCT * FROM item WHERE brand = 1) s")
    assert "Index Only Scan" in str(plan)


async def test_a_computed_column_still_raises_its_error(session: Session) -> None:
    query = "SELECT count(*) FROM (SELECT DISTINCT id, 1 / brand FROM item) s"
    assert (await failure(session, query)).sqlstate == "22012"


async def test_a_deferred_key_determines_nothing(session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, "INSERT INTO late VALUES (1, 1), (1, 1), (1, 2)")
    assert await run(session, "SELECT count(*) FROM (SELECT DISTINCT * FROM late) s") == [(2,)]


async def test_a_volatile_condition_may_find_several_partners_by_one_key(session: Session) -> None:
    await run(session, "CREATE SEQUENCE s")
    query = "SELECT DISTINCT i.id FROM item i LEFT JOIN brand b ON b.id = nextval('s') WHERE i.id = 1"
    assert await run(session, query) == [(1,)]
