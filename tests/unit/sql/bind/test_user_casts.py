"""User-defined casts in caches, plans, foreign keys and upgrades. PostgreSQL's answers are in golden/routines/casts."""

from unittest.mock import PropertyMock, patch

import pytest

from shardforge.versions import OLDEST, VersionGate
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, running_node, session_of

ONE, TEN = "00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-00000000000a"
TO_UUID = "CREATE CAST (varchar AS uuid) WITH INOUT AS IMPLICIT"
TABLE = "CREATE TABLE thing (id uuid PRIMARY KEY, n int, label text UNIQUE)"
ROWS = f"INSERT INTO thing VALUES ('{ONE}', 1, '1'), ('{TEN}', 10, '10')"
BY_ID = f"SELECT n FROM thing WHERE id = '{ONE}'::varchar"

session = session_after(TABLE, ROWS, TO_UUID)


async def test_cached_plans_notice_casts_of_their_own_database_only(node, session):
    await run(session, "CREATE DATABASE other")
    other = session_of(node, database="other")
    await run_each(other, TABLE, ROWS)
    for _ in range(3):
        assert (await answer(session, BY_ID), await answer(other, BY_ID)) == ([(1,)], "42883")
    await run_each(session, "BEGIN", "DROP CAST (varchar AS uuid)")
    assert await answer(session, BY_ID) == "42883"
    await run(session, "ROLLBACK")
    assert await answer(session, BY_ID) == [(1,)]


async def test_a_cached_plan_notices_a_cast_that_changes_its_operator(session):
    joined = "SELECT ('[1]'::jsonb || '[2]'::varchar)::text"
    for change, value in [
        ("SELECT", "[1][2]"),
        ("CREATE CAST (varchar AS jsonb) WITH INOUT AS IMPLICIT", "[1, 2]"),
        ("DROP CAST (varchar AS jsonb)", "[1][2]"),
    ]:
        await run(session, change)
        assert [await run(session, joined) for _ in range(3)] == [[(value,)]] * 3


@pytest.mark.parametrize(
    "test",
    [
        "id = $1::varchar",
        "$1::varchar = id",
        "id IN ($1::varchar, upper($1)::varchar)",
        "id = ANY (string_to_array($1, ',')::varchar[])",
    ],
)
async def test_a_string_parameter_is_looked_up_in_a_uuid_key(session, test):
    await run_each(session, "INSERT INTO thing SELECT md5(g::text)::uuid FROM generate_series(1, 500) g", "ANALYZE")
    assert await run(session, f"SELECT n FROM thing WHERE {test}", (ONE,)) == [(1,)]
    plan = str(await run(session, f"EXPLAIN SELECT n FROM thing WHERE {test}", (ONE,)))
    assert ("Index Cond" in plan, "Filter" in plan) == (True, False), plan


async def test_a_view_keeps_a_common_type_that_an_unapplied_cast_decided(session):
    for name in "abc":
        await run(session, f"CREATE TYPE {name} AS ENUM ('x')")
    for source, target in ("ab", "bc", "ac", "ca"):
        await run(session, f"CREATE CAST ({source} AS {target}) WITH INOUT AS IMPLICIT")
    await run_each(
        session,
        "CREATE VIEW v AS SELECT pg_typeof(coalesce('x'::a, 'x'::b, 'x'::c))::text, coalesce('x'::a, 'x'::c)::text",
        "DROP CAST (a AS b)",
    )
    assert await run(session, "TABLE v") == [("c", "x")]


async def test_a_view_ignores_a_later_cast_from_a_child_table_to_its_parent(session):
    await run_each(
        session,
        "CREATE TABLE parent (a int)",
        "CREATE TABLE child () INHERITS (parent)",
        "INSERT INTO child VALUES (1)",
        "CREATE FUNCTION a_of(parent) RETURNS int RETURN $1.a",
        "CREATE VIEW v AS SELECT a_of(child), (child::parent).a FROM child",
        "CREATE FUNCTION other(child) RETURNS parent LANGUAGE sql AS 'SELECT 7'",
        "CREATE CAST (child AS parent) WITH FUNCTION other AS IMPLICIT",
    )
    assert await run(session, "SELECT v.*, a_of(child) FROM v, child") == [(1, 1, 7)]


async def test_an_assignment_to_a_variable_needs_the_right_to_run_the_cast(session):
    await run_each(
        session,
        "CREATE FUNCTION secret(uuid) RETURNS int RETURN 7",
        "CREATE CAST (uuid AS int) WITH FUNCTION secret AS ASSIGNMENT",
        "CREATE FUNCTION f(id uuid) RETURNS int LANGUAGE plpgsql"
        " AS 'DECLARE n int; BEGIN SELECT id INTO n FROM generate_series(1, 1); RETURN n; END'",
        "REVOKE EXECUTE ON FUNCTION secret FROM PUBLIC",
        "CREATE ROLE guest",
    )
    assert await run(session, f"SELECT f('{ONE}')") == [(7,)]
    await run(session, "SET ROLE guest")
    assert await answer(session, f"SELECT f('{ONE}')") == "42501"


async def test_a_foreign_key_compares_in_the_referenced_type(session):
    await run_each(
        session,
        "CREATE TABLE part (id varchar(36) REFERENCES thing ON UPDATE CASCADE)",
        "CREATE INDEX ON part (id)",
        f"INSERT INTO part VALUES (upper('{TEN}')), (NULL)",
        "DROP CAST (varchar AS uuid)",
    )
    assert await answer(session, f"INSERT INTO part VALUES ('{ONE[:-1]}2')") == "23503"
    assert await answer(session, "INSERT INTO part VALUES ('bad')") == "22P02"
    assert await answer(session, "DELETE FROM thing WHERE n = 10") == "23503"
    await run_each(session, "DELETE FROM thing WHERE n = 1", f"UPDATE thing SET id = '{ONE}'")
    assert await run(session, "SELECT id FROM part ORDER BY id") == [(ONE,), (None,)]
    assert await answer(session, "CREATE TABLE late (id varchar REFERENCES thing)") == "42804"


async def test_a_foreign_key_over_a_cast_validates_existing_rows(session):
    add = "ALTER TABLE part ADD FOREIGN KEY (n) REFERENCES thing (label) ON DELETE CASCADE"
    await run_each(
        session,
        "CREATE CAST (int AS text) WITH INOUT AS IMPLICIT",
        "CREATE TABLE part (n int)",
        "INSERT INTO part VALUES (1), (2), (10)",
    )
    assert await answer(session, add) == "23503"
    await run_each(session, "DELETE FROM part WHERE n = 2", add, "DELETE FROM thing WHERE n = 1")
    assert await run(session, "TABLE part") == [(10,)]


@pytest.mark.parametrize(
    ("kind", "old", "new", "spelled"), [("int", "1", "2", "01"), ("uuid", TEN, ONE, TEN.upper())], ids=("int", "uuid")
)
async def test_a_cascade_refuses_a_key_that_the_referencing_type_cannot_spell(session, kind, old, new, spelled):
    await run_each(
        session,
        f"CREATE CAST ({kind} AS text) WITH INOUT AS IMPLICIT",
        f"UPDATE thing SET label = '{old}' WHERE n = 1",
        f"CREATE TABLE part (label {kind} REFERENCES thing (label) ON UPDATE CASCADE)",
        f"INSERT INTO part VALUES ('{old}')",
    )
    assert await answer(session, f"UPDATE thing SET label = '{spelled}' WHERE n = 1") == "23503"
    await run(session, f"UPDATE thing SET label = '{new}' WHERE n = 1")
    assert await run(session, "SELECT label::text FROM part") == [(new,)]


async def test_a_foreign_key_from_numeric_to_text_is_refused_because_equal_numbers_have_different_texts(session):
    await run(session, "CREATE CAST (numeric AS text) WITH INOUT AS IMPLICIT")
    assert await answer(session, "CREATE TABLE part (n numeric REFERENCES thing (label))") == "0A000"


async def test_a_partial_index_is_not_chosen_by_the_values_before_a_cast(session):
    await run_each(
        session,
        "CREATE TYPE mood AS ENUM ('ok', 'sad')",
        "CREATE TYPE grade AS ENUM ('sad', 'ok')",
        "CREATE CAST (mood AS grade) WITH INOUT AS IMPLICIT",
        "CREATE TABLE marks (id int PRIMARY KEY, g grade)",
        "INSERT INTO marks SELECT n, CASE n WHEN 1 THEN 'sad' ELSE 'ok' END::grade FROM generate_series(1, 500) n",
        "CREATE INDEX ON marks (g) WHERE g = 'sad'",
        "ANALYZE",
    )
    for array in ("'{ok}'::mood[]", "ARRAY['ok'::mood]::mood[]"):
        assert await run(session, f"SELECT count(*) FROM marks WHERE g = ANY ({array}::grade[])") == [(499,)]


async def test_a_foreign_key_over_a_cast_function_is_refused(session):
    await run_each(
        session,
        "CREATE FUNCTION id_of(int) RETURNS uuid RETURN md5($1::text)::uuid",
        "CREATE CAST (int AS uuid) WITH FUNCTION id_of AS IMPLICIT",
    )
    assert await answer(session, "CREATE TABLE part (n int REFERENCES thing)") == "0A000"


async def test_definitions_that_older_nodes_cannot_use_wait_for_the_cluster_version():
    with patch.object(VersionGate, "version", PropertyMock(return_value=OLDEST), create=True):
        async with running_node() as node:
            session = session_of(node)
            await run_each(session, TABLE, ROWS, TO_UUID, "CREATE VIEW plain AS SELECT label::varchar = 'a' FROM thing")
            for sql in (
                f"CREATE VIEW v AS {BY_ID}",
                "CREATE POLICY p ON thing USING (id = label::varchar)",
                f"CREATE RULE r AS ON INSERT TO thing DO ALSO {BY_ID}",
                f"CREATE FUNCTION f() RETURNS int RETURN ({BY_ID})",
                "CREATE TABLE part (id varchar REFERENCES thing)",
            ):
                assert await answer(session, sql) == "55000", sql
            # The legacy format of a table's expression spells out its casts.
            await run_each(
                session,
                "CREATE TABLE checked (id uuid, v varchar, CHECK (id = v))",
                f"INSERT INTO checked VALUES ('{TEN}', upper('{TEN}'))",
            )
            assert await answer(session, f"INSERT INTO checked VALUES ('{TEN}', '{ONE}')") == "23514"
