"""Indexes and checks follow their columns, and are named, as in PostgreSQL 15."""

from __future__ import annotations

from tests.inprocess import failure, run, run_each

SCHEMA = (
    "CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + 1'",
    "CREATE TABLE t (id int PRIMARY KEY, j jsonb, b int)",
    "INSERT INTO t VALUES (1, NULL, 1)",
)


async def test_a_column_of_another_type_finds_its_function_anew(session):
    await run_each(session, *SCHEMA, "ALTER TABLE t ADD CHECK (f(b) > 0)", "CREATE INDEX ON t (f(b))")
    error = await failure(session, "ALTER TABLE t ALTER b TYPE bigint")
    assert (error.sqlstate, error.message) == ("42883", "function f(bigint) does not exist")
    await run(session, "CREATE FUNCTION f(bigint) RETURNS bigint IMMUTABLE RETURN $1 + 100")
    await run(session, "ALTER TABLE t ALTER b TYPE bigint")
    await run(session, "DROP FUNCTION f(int)")
    await run(session, "INSERT INTO t VALUES (2, NULL, -50)")
    assert await run(session, "SELECT id FROM t WHERE f(b) = 101") == [(1,)]


async def test_a_column_cannot_get_a_type_that_its_index_has_no_class_for(session):
    await run_each(session, *SCHEMA, "CREATE INDEX ON t USING gin (j)")
    assert (await failure(session, "ALTER TABLE t ALTER j TYPE text")).sqlstate == "42704"


async def test_included_columns_are_in_the_name_of_an_index(session):
    for statement in (*SCHEMA, "CREATE INDEX ON t (b) INCLUDE (j)", "CREATE TABLE u (LIKE t INCLUDING INDEXES)"):
        await run(session, statement)
    found = await run(session, "SELECT indexname FROM pg_indexes WHERE indexname ~ '^._b' ORDER BY 1")
    assert found == [("t_b_j_idx",), ("u_b_j_idx",)]
