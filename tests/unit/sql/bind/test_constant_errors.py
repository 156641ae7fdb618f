"""Errors of constant expressions: they are the statement's, whatever rows there are. PostgreSQL 15's answers."""

from __future__ import annotations

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run

FAILS = {
    "SELECT * FROM e WHERE 1/0 = 1": "22012",
    "SELECT 1/0 FROM e": "22012",
    "SELECT CASE WHEN n > 0 THEN 1/0 END FROM e": "22012",
    "SELECT COALESCE(n, 1/0) FROM e": "22012",
    "SELECT sum(1/0) FROM e": "22012",
    "SELECT 1 FROM e LIMIT 1/0": "22012",
    "UPDATE e SET n = 1/0": "22012",
    "DELETE FROM e WHERE n = 5 AND 1/0 = n": "22012",
    "EXPLAIN SELECT 1/0": "22012",
    "SELECT n FROM e WHERE n = 2147483647 + 1": "22003",
    "SELECT 1 FROM e WHERE n = ANY (ARRAY[1, 1/0])": "22012",
    "INSERT INTO e SELECT id, 1/0 FROM e": "22012",
    "SELECT x FROM (SELECT 1/0 AS x FROM e) t": "22012",
}
PASSES = {
    "SELECT CASE WHEN 1 = 2 THEN 1/0 ELSE 3 END": [(3,)],
    "SELECT CASE WHEN 'a' = 'a' THEN 1 ELSE 1/0 END": [(1,)],
    "SELECT CASE WHEN one = 1 THEN 1 ELSE 1/0 END FROM (SELECT 1 AS one) s": [(1,)],
    "SELECT COALESCE(NULL, 1, 1/0)": [(1,)],
    "SELECT 1 WHERE false AND 1/0 = 1": [],
    "SELECT 1 WHERE true OR 1/0 = 1": [(1,)],
    "SELECT EXISTS (SELECT 1/0)": [(True,)],
    "SELECT NULL::int * (10 / g) FROM generate_series(0, 1) g": [(None,), (None,)],
    "SELECT count(*) FROM (SELECT 1/0 AS x FROM e) t": [(0,)],
    "WITH unused AS (SELECT 1/0) SELECT 1": [(1,)],
}


async def test_a_constant_that_fails_fails_the_statement_without_rows(session: Session) -> None:
    await run(session, "CREATE TABLE e (id int PRIMARY KEY, n int)")
    for text, sqlstate in FAILS.items():
        assert (await failure(session, text)).sqlstate == sqlstate, text
    for text, rows in PASSES.items():
        assert await run(session, text) == rows, text


async def test_a_statement_that_fails_can_be_prepared(session: Session) -> None:
    await run(session, "PREPARE p AS SELECT 1/0")
    assert (await failure(session, "EXECUTE p")).sqlstate == "22012"


@pytest.mark.parametrize("values", [(5, 0, 2), (0, 5, 0)])
async def test_statements_of_one_shape_are_judged_by_their_own_constants(
    session: Session, values: tuple[int, ...]
) -> None:
    await run(session, "CREATE TABLE e (id int PRIMARY KEY, n int)")
    for value in values:
        text = f"SELECT n FROM e WHERE n = 10 / {value}"
        if value:
            assert await run(session, text) == []
        else:
            assert (await failure(session, text)).sqlstate == "22012"


async def test_what_a_parameter_may_rule_out_is_not_computed_before(session: Session) -> None:
    assert await run(session, "SELECT CASE WHEN $1 THEN 1 ELSE 1/0 END", (True,)) == [(1,)]


async def test_nullif_gives_its_first_argument_as_it_was_compared(session: Session) -> None:
    text = "SELECT pg_typeof(nullif(1, 2.2))::text, nullif('a'::char(3), 'b'::text) || '|', nullif(5, 5)"
    assert await run(session, text) == [("numeric", "a|", None)]


GIVEN = {
    "SELECT * FROM e WHERE 1/$1 = 1": True,
    "SELECT 1/$1 FROM e": True,
    "SELECT * FROM e WHERE n > 5 AND n = 1/$1": True,
    "UPDATE e SET n = 7 % $1": True,
    "SELECT * FROM e WHERE CASE WHEN $1 = 0 THEN 0 ELSE 1/$1 END = 1": False,
    "SELECT * FROM e WHERE $1 <> 0 AND 1/$1 = 1": False,
    "SELECT CASE WHEN n = $1 THEN 1/$1 END FROM e": True,
}


async def test_parameters_are_constants_too(session: Session) -> None:
    await run(session, "CREATE TABLE e (id int PRIMARY KEY, n int)")
    for text, fails in GIVEN.items():
        assert await run(session, text, (1,)) == []
        if fails:
            with pytest.raises(DatabaseError, match="division by zero"):
                await run(session, text, (0,))
        else:
            assert await run(session, text, (0,)) == []


FALSE = [
    "SELECT * FROM a, b WHERE false AND a.id = b.id",
    "SELECT * FROM a JOIN b ON a.id = b.id AND 1 = 2",
    "SELECT * FROM a, b WHERE a.id < b.id AND $1 > 1",
    "SELECT count(*) FROM a JOIN b USING (id) WHERE NULL",
    "SELECT * FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id AND false)",
]


async def test_a_join_that_is_never_true_reads_nothing(session: Session) -> None:
    for table in "ab":
        await run(session, f"CREATE TABLE {table} (id int PRIMARY KEY)")
        await run(session, f"INSERT INTO {table} SELECT generate_series(1, 50)")
    reads = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"
    before = await run(session, reads)
    for text in FALSE:
        assert await run(session, text, (1,) if "$1" in text else ()) in ([], [(0,)])
        assert await run(session, reads) == before, text
    left = "SELECT count(*), count(b.id) FROM a LEFT JOIN b ON false"
    assert await run(session, left) == [(50, 0)]
    assert await run(session, reads) == [(before[0][0] + 50,)]
