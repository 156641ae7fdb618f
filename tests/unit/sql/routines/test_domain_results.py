"""A function's result gets no NULL past a domain's NOT NULL."""

from __future__ import annotations

import pytest

from tests.inprocess import answer, run_script, session_of


@pytest.mark.parametrize("query", ["SELECT v FROM f()", "SELECT (f()).v"])
async def test_a_null_that_return_query_never_checked_is_not_stored(node, query) -> None:
    session = session_of(node)
    await run_script(
        session,
        """CREATE DOMAIN d AS int NOT NULL; CREATE TABLE t (v d);
        CREATE FUNCTION f() RETURNS TABLE (v d, n int) LANGUAGE plpgsql
        AS 'BEGIN RETURN QUERY SELECT NULL::int, 1; END'""",
    )
    assert await answer(session, f"INSERT INTO t {query}") == "23502"


async def test_a_view_does_not_vouch_for_a_null_that_it_never_checked(node) -> None:
    session = session_of(node)
    await run_script(
        session,
        """CREATE DOMAIN d AS int NOT NULL; CREATE TABLE t (v d); CREATE TABLE one AS SELECT 1::d AS v;
        CREATE FUNCTION nothing(anyelement) RETURNS anyelement LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE VIEW unchecked AS SELECT nothing(v) AS v FROM one;
        CREATE VIEW joined AS SELECT one.v FROM (SELECT) e LEFT JOIN one ON false""",
    )
    for body in (
        "DECLARE r record; BEGIN SELECT * INTO r FROM {0}; INSERT INTO t VALUES (r.v); END",
        "DECLARE r record; BEGIN EXECUTE 'SELECT * FROM {0}' INTO r; INSERT INTO t VALUES (r.v); END",
        "DECLARE r record; BEGIN FOR r IN SELECT * FROM {0} LOOP INSERT INTO t VALUES (r.v); END LOOP; END",
        "DECLARE r t; BEGIN SELECT * INTO r FROM {0}; INSERT INTO t VALUES (r.*); END",
        "DECLARE r {0}; BEGIN SELECT * INTO r FROM {0}; INSERT INTO t VALUES (r.*); END",
        "DECLARE r d := 1; BEGIN EXECUTE 'SELECT v FROM {0} ORDER BY v::text COLLATE \"C\"' INTO r; END",
    ):
        outcomes = [await answer(session, f"DO $$ {body.format(view)} $$") for view in ("unchecked", "joined")]
        assert outcomes == ["23502", []], body
    assert await answer(session, "INSERT INTO t SELECT (coalesce(u, u)).v FROM unchecked u") == "23502"


async def test_a_column_definition_list_checks_its_domains(node) -> None:
    session = session_of(node)
    await run_script(
        session,
        """CREATE DOMAIN d AS int NOT NULL CHECK (VALUE > 0); CREATE EXTENSION tablefunc;
        CREATE FUNCTION f(n int) RETURNS SETOF record LANGUAGE sql IMMUTABLE AS 'SELECT n, 2'""",
    )
    expected = {
        """jsonb_to_recordset('[{"v": 1}, {"v": 2}]') AS (v d)""": [(1,), (2,)],
        """jsonb_to_recordset('[{"v": 1}, {"v": -1}]') AS (v d)""": "23514",
        """json_to_record('{"n": 1}') AS (n int, v d)""": "23502",
        """(VALUES ('{"v": 1}'::jsonb), (NULL)) s (doc), jsonb_to_record(doc) AS (v d)""": [(1,), (None,)],
        "jsonb_to_record(NULL) AS (n int, v d)": [(None,)],
        "crosstab('SELECT 1, 2, -1') AS (n int, v d)": "23514",
        "f(1) AS (v d, n int)": [(1,)],
        "f(-1) AS (v d, n int)": "23514",
        "coalesce(ROW(-1, 2)) AS (v d, n int)": "23514",
    }
    assert {source: await answer(session, f"SELECT v FROM {source}") for source in expected} == expected
