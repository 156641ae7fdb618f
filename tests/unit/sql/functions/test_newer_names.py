"""The functions and casts of PostgreSQL 16 to 18 take no name from a program that was written for 15."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, running_node, session_of

OWN_UUID = "CREATE FUNCTION uuidv4() RETURNS uuid LANGUAGE sql RETURN NULL::uuid"


@asynccontextmanager
async def session_after(*statements: str) -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        for statement in statements:
            await run(session, statement)
        yield session


async def test_a_users_function_wins_wherever_it_fits() -> None:
    async with session_after(
        OWN_UUID,
        "CREATE FUNCTION random(float8, float8) RETURNS text LANGUAGE sql RETURN 'own'",
        "CREATE FUNCTION array_sort(VARIADIC anyarray) RETURNS text LANGUAGE sql AS $$SELECT 'own'$$",
        "CREATE AGGREGATE any_value(int8) (sfunc = int8pl, stype = int8)",
    ) as session:
        calls = "SELECT uuidv4(), random(1, 2), array_sort(1), any_value(n) FROM generate_series(1, 3) n"
        assert await run(session, calls) == [(None, "own", "own", 6)]
        names = "SELECT 'uuidv4'::regproc::text, 'uuidv4()'::regprocedure::oid > 16383"
        assert await run(session, names) == [("uuidv4", True)]
        await run(session, "COMMENT ON FUNCTION uuidv4 IS 'own'")
        await run(session, "GRANT EXECUTE ON FUNCTION uuidv4() TO PUBLIC")
        await run(session, "ALTER FUNCTION uuidv4() STABLE")
        await run(session, "DROP FUNCTION uuidv4")
        await run(session, "DROP FUNCTION IF EXISTS uuidv4()")
        assert await run(session, "SELECT uuidv4() IS NULL") == [(False,)]


async def test_a_column_and_a_range_type_win_too() -> None:
    async with session_after(
        "CREATE TABLE t AS SELECT 7 AS max", "CREATE TYPE random AS RANGE (subtype = int4)"
    ) as session:
        assert await run(session, "SELECT max(t), random(1, 5)::text, reverse('ab') FROM t") == [(7, "[1,5)", "ba")]


async def test_stored_definitions_keep_the_function_that_they_were_made_with() -> None:
    async with session_after(
        "CREATE TABLE t (a uuid DEFAULT uuidv4())",
        "CREATE VIEW v AS SELECT uuidv4()",
        "CREATE FUNCTION f(a uuid = uuidv4()) RETURNS bool LANGUAGE sql RETURN a <> uuidv4()",
    ) as session:
        defaults = "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef ORDER BY adnum"
        assert await run(session, defaults) == [("uuidv4()",)]
        await run(session, OWN_UUID)
        await run(session, "ALTER TABLE t ADD b uuid DEFAULT uuidv4()")
        assert await run(session, "INSERT INTO t DEFAULT VALUES RETURNING a IS NULL, b IS NULL") == [(False, True)]
        assert await run(session, "SELECT uuidv4 IS NULL, f() FROM v") == [(False, True)]
        assert await run(session, defaults) == [("pg_catalog.uuidv4()",), ("uuidv4()",)]
        assert await run(session, "SELECT pg_get_viewdef('v')") == [(" SELECT pg_catalog.uuidv4() AS uuidv4;",)]
        await run(session, "SET search_path = ''")  # as a dump does
        assert await run(session, defaults) == [("uuidv4()",), ("public.uuidv4()",)]


async def test_a_users_cast_replaces_a_newer_one() -> None:
    async with session_after(
        "DROP CAST IF EXISTS (bytea AS int)",
        "CREATE FUNCTION int4(bytea) RETURNS int LANGUAGE sql RETURN 7",
        "CREATE CAST (bytea AS int) WITH FUNCTION int4(bytea)",
    ) as session:
        assert await run(session, "SELECT 'a'::bytea::int") == [(7,)]
        assert (await failure(session, "CREATE CAST (int AS int8) WITH INOUT")).sqlstate == "42710"


async def test_the_catalogs_list_the_functions_of_the_version_that_is_told() -> None:
    async with session_after() as session:
        [(database,)] = await run(session, "SELECT current_database()")
        listed = (
            "SELECT count(*), to_regproc('crc32')::text FROM pg_proc"
            " WHERE proname IN ('any_value', 'xmltext', 'crc32', 'regexp_like')"
        )
        for version, answer in {15: (2, None), 16: (3, None), 17: (4, None), 18: (5, "crc32")}.items():
            await run(session, f"ALTER DATABASE {database} SET shardforge.postgresql_version = {version}")
            assert await run(session, listed) == [answer]


async def test_a_cached_plan_gives_way_to_a_new_function_but_policies_and_rules_do_not() -> None:
    async with session_after(
        "CREATE TABLE t (a int CHECK (to_bin(a) <> 'own'))",
        "CREATE POLICY p ON t USING (to_bin(a) = (SELECT to_bin(5)))",
        "CREATE RULE r AS ON INSERT TO t DO ALSO SELECT to_bin(new.a)",
        "PREPARE q AS SELECT to_bin(5)",
    ) as session:
        assert await run(session, "EXECUTE q") == [("101",)]
        await run(session, "CREATE FUNCTION to_bin(int8) RETURNS text LANGUAGE sql RETURN 'own'")
        assert await run(session, "EXECUTE q") == [("own",)]
        for printed, calls in (("qual FROM pg_policies", 2), ("definition FROM pg_rules WHERE rulename = 'r'", 1)):
            [(text,)] = await run(session, f"SELECT {printed}")
            assert text.count("pg_catalog.to_bin(") == calls
