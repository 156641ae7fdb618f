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


async def test_only_the_null_of_an_outer_join_passes_through_a_view(node) -> None:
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
        "DECLARE r {0}; BEGIN r := (SELECT u FROM {0} u); INSERT INTO t VALUES (r.v); END",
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


DOMAIN = """CREATE DOMAIN d AS int NOT NULL CHECK (VALUE > 0); CREATE TABLE one AS SELECT 1::d AS v;
    CREATE VIEW joined AS SELECT v FROM (SELECT) e LEFT JOIN one ON false"""


def function(signature, body):
    language = "sql IMMUTABLE" if body.startswith("SELECT") else "plpgsql"
    return f"CREATE OR REPLACE FUNCTION {signature} LANGUAGE {language} AS $$ {body} $$"


async def test_a_polymorphic_function_checks_the_domain_of_its_arguments(session) -> None:
    """The answers are PostgreSQL 15's."""
    await run_script(session, DOMAIN)
    for number, (result, body, table, expected) in enumerate(
        (
            ("anyelement", "BEGIN RETURN NULL; END", "one", "23502"),
            ("anyelement", "BEGIN RETURN $1; END", "joined", [(None,)]),
            ("anyelement", "SELECT -$1", "one", "23514"),
            ("anyelement", "SELECT $1", "joined", [(None,)]),
            ("anyelement", "SELECT 1 WHERE false", "one", [(None,)]),
            ("anyarray", "BEGIN RETURN ARRAY[-1]; END", "one", "23514"),
            ("anyarray", "SELECT ARRAY[$1]", "joined", [("{NULL}",)]),
            ("SETOF anyelement", "BEGIN RETURN NEXT NULL; END", "one", "23502"),
            ("TABLE (a anyelement, b int)", "BEGIN a := -1; END", "one", "23514"),
            ("int", "DECLARE x $1%TYPE := -1; BEGIN RETURN x; END", "one", "23514"),
            ("text", "SELECT pg_typeof($1)::text", "one", [("d",)]),
        )
    ):
        await run_script(session, function(f"f{number}(anyelement) RETURNS {result}", body))
        assert await answer(session, f"SELECT f{number}(v)::text FROM {table}") == expected, body
    await run_script(
        session,
        f"""{function("step(anyelement, anyelement) RETURNS anyelement", "SELECT -$2")};
        CREATE AGGREGATE negated(anyelement) (sfunc = step, stype = anyelement);
        CREATE OPERATOR @@@ (rightarg = anyelement, function = f2)""",
    )
    assert [await answer(session, f"SELECT {call} FROM one") for call in ("negated(v)", "@@@ v")] == ["23514"] * 2
    assert await answer(session, "SELECT f2(v::int) FROM one") == [(-1,)]


async def test_a_returned_record_keeps_to_the_domains_of_its_fields(session) -> None:
    """PostgreSQL 15 fails in the same cases, but in PL/pgSQL with 42804."""
    await run_script(session, DOMAIN)
    for number, (result, body) in enumerate(
        (
            ("record", "SELECT {}, 1 FROM joined j"),
            ("record", "DECLARE r record; BEGIN SELECT {}, 1 INTO r FROM joined j; RETURN r; END"),
            ("SETOF record", "DECLARE r record; BEGIN SELECT {}, 1 INTO r FROM joined j; RETURN NEXT r; END"),
            ("record", "DECLARE j record; BEGIN SELECT * INTO j FROM joined; RETURN ROW({}, 1); END"),
            ("SETOF record", "DECLARE j joined; r record; BEGIN r := ({}, 1); RETURN NEXT r; END"),
            ("SETOF record", "BEGIN RETURN QUERY SELECT {}, 1 FROM joined j; END"),
            ("TABLE (v d, n int)", "BEGIN RETURN QUERY SELECT {}, 1 FROM joined j; END"),
        )
    ):
        listed = "" if result.startswith("TABLE") else "AS (v d, n int)"
        for value, expected in {"j.v": [(None, 1)], "NULL::int": "23502", "-1": "23514"}.items():
            await run_script(session, function(f"f{number}() RETURNS {result}", body.format(value)))
            assert await answer(session, f"SELECT * FROM f{number}() {listed}") == expected, (body, value)
    body = "DECLARE r one; BEGIN SELECT * INTO r FROM joined; RETURN r; END"
    await run_script(session, function("typed() RETURNS record", body))
    assert await answer(session, "SELECT * FROM typed() AS (v d)") == [(None,)]
    assert await answer(session, "SELECT * FROM coalesce(ROW(NULL::int, 2)) AS (v d, n int)") == "23502"
