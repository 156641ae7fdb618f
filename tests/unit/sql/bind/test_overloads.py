"""Domains, casts of the user's and the search path in the choice of a function or operator.

Each answer is PostgreSQL 15's. Where the choice would be another one than PostgreSQL's, the statement gets 0A000.
"""

import pytest

from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each

SAYS = "RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT '{}' $$".format

session = session_after(
    "CREATE DOMAIN pos AS int CHECK (VALUE > 0)",
    "CREATE DOMAIN email AS text",
    "CREATE TYPE mood AS ENUM ('b', 'a')",
    "CREATE SCHEMA other",
    "CREATE TABLE t (n int, p pos, s text, e email, m mood)",
    "INSERT INTO t VALUES (1, 1, 'A', 'A', 'a')",
    f"CREATE FUNCTION of_int(int) {SAYS('int')}",
    f"CREATE FUNCTION of_pos(pos) {SAYS('pos')}",
    f"CREATE FUNCTION shout(mood) {SAYS('LOUD')}",
)


@pytest.mark.parametrize(
    ("sql", "outcome"),
    [
        (f"CREATE OR REPLACE FUNCTION of_int(pos) {SAYS('new')}", "0A000"),
        (f"CREATE OR REPLACE FUNCTION of_pos(int) {SAYS('new')}", "0A000"),
        ("DROP FUNCTION IF EXISTS of_int(pos), of_pos(int)", []),
        ("ALTER FUNCTION of_pos(int) RENAME TO gone", "42883"),
        ("SELECT to_regprocedure('of_pos(pos)')::text, to_regprocedure('of_pos(int)')", [("of_pos(pos)", None)]),
    ],
)
async def test_a_signature_names_only_the_function_with_its_domains(session, sql, outcome):
    assert await answer(session, sql) == outcome
    assert await run(session, "SELECT of_int(1), of_pos(1)") == [("int", "pos")]


async def test_a_signature_with_domains_finds_its_function(session):
    await run_each(
        session,
        f"CREATE OR REPLACE FUNCTION of_pos(pos) {SAYS('new')}",
        "CREATE FUNCTION step(int, pos) RETURNS int RETURN $1 + $2",
        "CREATE AGGREGATE total (basetype = pos, sfunc = step, stype = int)",
        "DROP AGGREGATE total(pos)",
        "DROP FUNCTION step(int, pos), of_pos(pos)",
    )
    assert await answer(session, "SELECT of_pos(1)") == "42883"


@pytest.mark.parametrize(
    ("definition", "right", "value", "refused"),
    [
        (f"lower(email) {SAYS('own')}", "lower(s) || public.lower(e)", "aown", "lower(e)"),
        (f"other.of_int(pos) {SAYS('own')}", "of_int(n) || other.of_int(p)", "intown", "of_int(p)"),
        (f"other.of_pos(int) {SAYS('own')}", "of_pos(p)", "pos", "of_pos(n)"),
        (f"of_pos(float8) {SAYS('own')}", "of_pos(p) || of_pos(2::pos)", "pospos", "of_pos(n)"),
    ],
)
async def test_no_call_takes_another_function_for_lack_of_domains(session, definition, right, value, refused):
    await run_each(session, f"CREATE FUNCTION {definition}", "SET search_path = public, other")
    await run(session, f"CREATE TABLE u (LIKE t, CHECK ({right} <> ''))")
    assert await run(session, f"SELECT {right} FROM t") == [(value,)]
    assert await answer(session, f"SELECT {refused} FROM t") == "0A000"
    assert await answer(session, f"CREATE VIEW v AS SELECT {refused} FROM t") == "0A000"
    assert await answer(session, f"ALTER TABLE t ADD CHECK ({refused} <> '')") == "0A000"


async def test_an_operator_of_a_domain_is_not_passed_over(session):
    await run_each(
        session,
        "CREATE FUNCTION same(email, email) RETURNS bool RETURN lower($1) = lower($2)",
        "CREATE OPERATOR = (leftarg = email, rightarg = email, function = same)",
    )
    for test in ("e = 'a'", "e = 'a'::email", "e IN ('a')", "e = ANY (ARRAY['a'::email])", "e IN (SELECT e FROM t)"):
        assert await answer(session, f"SELECT {test} FROM t") == "0A000", test
    assert await run(session, "SELECT s = 'a', e = s, e OPERATOR(public.=) 'a' FROM t") == [(False, True, True)]


async def test_the_operator_of_a_domain_over_varchar_leaves_other_values_to_that_of_text(session):
    await run_each(
        session,
        "CREATE DOMAIN login AS varchar",
        "CREATE FUNCTION same(login, login) RETURNS bool RETURN lower($1) = lower($2)",
        "CREATE OPERATOR = (leftarg = login, rightarg = login, function = same)",
        "CREATE TABLE u (v varchar CHECK (v IN ('A', 'B')), l login)",
        "INSERT INTO u VALUES ('A', 'A')",
    )
    for number, (test, value) in enumerate(
        [
            ("v = 'a'", False),
            ("v IN ('a', 'b')", False),
            ("v IS NOT DISTINCT FROM 'a'", False),
            ("l = 'a'::varchar", False),
            ("l IN (SELECT 'a'::varchar)", False),
            ("l = 'a'", True),
            ("l IN (SELECT 'a'::login)", True),
        ]
    ):
        await run(session, f"CREATE VIEW v{number} AS SELECT {test} FROM u")
        [(printed,)] = await run(session, f"SELECT pg_get_viewdef('v{number}')")
        for sql in (f"SELECT {test} FROM u", f"TABLE v{number}", printed):
            assert await run(session, sql) == [(value,)], sql
    both = "SELECT v = 'a' AS a, l = 'a' AS b FROM u"
    assert await run(session, both) == [(False, True)]
    assert await answer(session, f"CREATE VIEW mixed AS {both}") == "0A000"


async def test_stored_definitions_keep_their_choice_and_are_printed(session):
    await run_each(
        session,
        "CREATE VIEW v AS SELECT e = 'a' AS a, 'A'::email = 'a' AS b, m < 'b' AS c, lower(e), m IN ('a') AS d FROM t",
        "ALTER TABLE t ADD CHECK (m > 'b' AND lower(e) = 'a')",
        "CREATE FUNCTION same(email, email) RETURNS bool RETURN true",
        "CREATE OPERATOR = (leftarg = email, rightarg = email, function = same)",
        f"CREATE FUNCTION lower(email) {SAYS('own')}",
        "CREATE CAST (mood AS text) WITH FUNCTION shout AS IMPLICIT",
        "INSERT INTO t TABLE t",
        "SELECT pg_get_viewdef('v'), pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't'::regclass",
    )
    assert await run(session, "SELECT DISTINCT * FROM v") == [(False, False, False, "a", True)]


async def test_an_operator_checks_the_domains_of_its_operands(session):
    await run_each(
        session,
        "CREATE FUNCTION plus(pos, pos) RETURNS int RETURN $1 + $2",
        "CREATE OPERATOR ### (leftarg = pos, rightarg = pos, function = plus)",
    )
    assert await run(session, "SELECT p ### 2 FROM t") == [(3,)]
    assert await answer(session, "SELECT p ### 0 FROM t") == "23514"
    await run(session, "DROP OPERATOR ### (pos, pos)")


async def test_dropping_the_operator_of_a_domain_spares_that_of_its_base_type(session):
    await run_each(
        session,
        "CREATE OPERATOR ### (rightarg = int, function = of_int)",
        "DROP OPERATOR IF EXISTS ### (NONE, pos)",
    )
    assert await run(session, "SELECT ### 1") == [("int",)]


async def test_the_search_path_orders_operators(session):
    for schema in ("public", "other"):
        await run_each(
            session,
            f"CREATE FUNCTION {schema}.both_of(int, int) {SAYS(schema)}",
            f"CREATE OPERATOR {schema}.### (leftarg = int, rightarg = int, function = {schema}.both_of)",
            f"CREATE OPERATOR {schema}.+ (leftarg = int, rightarg = int, function = {schema}.both_of)",
        )
    for path, first, total in [
        ("public, other", "public", 2),
        ("other, public", "other", 2),
        ("other, pg_catalog", "other", "other"),
    ]:
        await run(session, f"SET search_path = {path}")
        assert await run(session, "SELECT 1 ### 1, 1::int2 ### 1, 1 + 1") == [(first, first, total)]


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("(ARRAY[m]::mood[])::text[]::text", "{LOUD}"),
        ("'{a,NULL}'::mood[]::text[]::text", "{LOUD,LOUD}"),
        ("m || '!'", "LOUD!"),
        ("s || m", "ALOUD"),
        ("quote_literal(m) || quote_nullable(m)", "'LOUD''LOUD'"),
        ("concat(m) || m::varchar", "aa"),
    ],
)
async def test_a_cast_to_text_is_used_where_postgresql_uses_it(session, expression, value):
    await run(session, f"CREATE VIEW earlier AS SELECT {expression} FROM t")
    before = await run(session, "TABLE earlier")
    await run(session, "CREATE CAST (mood AS text) WITH FUNCTION shout")
    await run(session, f"CREATE VIEW v AS SELECT {expression} FROM t")
    [(printed,)] = await run(session, "SELECT pg_get_viewdef('v')")
    for sql in (f"SELECT {expression} FROM t", "TABLE v", printed):
        assert await run(session, sql) == [(value,)], sql
    assert await run(session, "TABLE earlier") == before  # an index may have these values


async def test_no_call_takes_another_function_for_lack_of_an_implicit_cast(session):
    await run_each(
        session,
        "CREATE CAST (mood AS text) WITH INOUT AS IMPLICIT",
        f"CREATE FUNCTION f(anyelement, int8) {SAYS('any')}",
        f"CREATE FUNCTION f(text, int) {SAYS('text')}",
    )
    assert await run(session, "SELECT m < 'b', f(m, 1) FROM t") == [(True, "text")]
    assert await run(session, "SELECT m = 'a', f(m::text, 1) FROM t") == [(True, "text")]
    assert await answer(session, "SELECT s || m FROM t") == "42725"


async def test_an_implicit_cast_to_jsonb_does_not_leave_its_values_to_be_joined_as_texts(session):
    await run(session, "CREATE CAST (varchar AS jsonb) WITH INOUT AS IMPLICIT")
    assert await run(session, "SELECT ('[1]'::jsonb || '[2]'::varchar)::text") == [("[1, 2]",)]
    assert await run(session, "SELECT n || 'a'::varchar, s::varchar || s::varchar FROM t") == [("1a", "AA")]


async def test_a_cast_that_to_json_would_have_to_use_is_refused(session):
    for name in ("mood", "t"):
        await run(session, f"CREATE FUNCTION as_json({name}) RETURNS json RETURN '1'::json")
    assert await answer(session, "CREATE CAST (mood AS json) WITH FUNCTION as_json(mood)") == "0A000"
    await run(session, "CREATE CAST (t AS json) WITH FUNCTION as_json(t)")  # PostgreSQL's to_json ignores it too
