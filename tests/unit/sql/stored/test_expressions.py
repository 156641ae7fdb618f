"""Expressions of tables keep their meaning with bindings, also on their way from the spelling of release 0.6.0."""

import re
from contextlib import nullcontext
from unittest.mock import PropertyMock, patch

import pytest
from msgspec.structs import replace

from shardforge.sql.catalog.expressions.contexts import all_expressions_of
from shardforge.sql.catalog.expressions.form import has_bindings
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.definition_upgrade import unconverted
from shardforge.sql.session.background import conversions
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.stored import printer
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import answer, run, run_each, session_of
from tests.three_nodes import until

BEFORE_THE_RAISE = patch.object(VersionGate, "version", PropertyMock(return_value=OLDEST), create=True)
MADE = (
    "CREATE EXTENSION citext",
    "CREATE TYPE mood AS ENUM ('sad', 'glad')",
    "CREATE TYPE pair AS (x int, m mood)",
    "CREATE TYPE span AS RANGE (subtype = float8)",
    "CREATE COLLATION german (provider = icu, locale = 'de')",
    "CREATE FUNCTION twice(n int, m mood DEFAULT 'sad') RETURNS int IMMUTABLE"
    " LANGUAGE plpgsql AS 'BEGIN RETURN 2 * n; END'",
    "CREATE DOMAIN small AS int DEFAULT twice(2) CHECK (twice(VALUE) < 100)",
    "CREATE TABLE t (id serial, s small, v varchar(5) DEFAULT 'a' CHECK (v IN ('a', 'b')), m mood DEFAULT 'glad',"
    " ms mood[] DEFAULT '{sad}', p pair DEFAULT ROW(1, 'sad') CHECK ((p).x > 0), c citext DEFAULT 'A' CHECK (c = 'a'),"
    " r span DEFAULT span(1, 2), d date DEFAULT '2020-02-03', g int GENERATED ALWAYS AS (twice(id)) STORED,"
    " CHECK (CASE WHEN m = 'sad' THEN v::text COLLATE german < 'b' ELSE true END))",
    "CREATE UNIQUE INDEX ON t (twice(id)) WHERE m = 'glad'",
    "CREATE FUNCTION fits(t) RETURNS boolean LANGUAGE sql AS 'SELECT substr($1::text, 2, 3) <> 13 || chr(44)'",
    "ALTER TABLE t ADD CHECK (fits(t))",
    "CREATE TABLE child (extra int) INHERITS (t)",
    "CREATE TABLE alike (LIKE t INCLUDING ALL)",
    "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
    "CREATE TRIGGER skip BEFORE INSERT ON t FOR EACH ROW WHEN (new.id = 7 AND new.m = 'glad') EXECUTE FUNCTION skip()",
    "CREATE STATISTICS counted ON (id + 1), v FROM t",
    "CREATE PUBLICATION sent FOR TABLE ONLY t WHERE (id > 1) WITH (publish = 'insert')",
    "CREATE TABLE paired (n int, p pair GENERATED ALWAYS AS (ROW(n, 'sad')) STORED, r regrole DEFAULT 'pg_monitor')",
    "CREATE TABLE split (n int) PARTITION BY LIST (twice(n))",
    "CREATE TABLE four PARTITION OF split FOR VALUES IN (4)",
)
PRINTED = (
    "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef ORDER BY adrelid, adnum",
    "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' AND conrelid > 0 ORDER BY oid",
    "SELECT pg_get_indexdef(indexrelid), pg_get_expr(indexprs, indrelid) FROM pg_index"
    " WHERE indexprs IS NOT NULL ORDER BY 1",
    "SELECT pg_get_triggerdef(oid) FROM pg_trigger",
    "SELECT pg_get_function_arguments('twice'::regproc), pg_get_partkeydef('split'::regclass)",
    "SELECT rowfilter FROM pg_publication_tables",
    "SELECT pg_get_expr(conbin, 0) FROM pg_constraint WHERE conname = 'small_check'",
)


async def check_meanings(session):
    await run_each(
        session,
        "CREATE FUNCTION twice(int, mood, int DEFAULT 0) RETURNS int RETURN 0",
        "ALTER FUNCTION twice(int, mood) RENAME TO double",
        "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
        "ALTER TYPE pair RENAME ATTRIBUTE x TO y",
        "ALTER TYPE pair ADD ATTRIBUTE x int",
        "ALTER TABLE t RENAME v TO w",
        "ALTER TABLE alike RENAME v TO w",
        "ALTER TABLE alike ALTER w TYPE text",
        "SET search_path = ''",
    )
    row = "INSERT INTO public.t DEFAULT VALUES RETURNING t::text"
    assert await run(session, row) == [('(1,4,a,glad,{blue},"(1,blue,)",A,"[1,2)",2020-02-03,2)',)]
    assert await run(session, "INSERT INTO public.t (id) VALUES (7) RETURNING id") == []
    assert await answer(session, "INSERT INTO public.t (id) VALUES (1)") == "23505"
    for table in ("t", "child", "alike"):
        for column, value in (("id", "13"), ("s", "50"), ("w", "'c'"), ("p", "'(0,blue,1)'"), ("c", "'b'")):
            assert await answer(session, f"INSERT INTO public.{table} ({column}) VALUES ({value})") == "23514"
        await run(session, f"INSERT INTO public.{table} (id) VALUES (20)")
    await run(session, "INSERT INTO public.split VALUES (2)")
    paired = "INSERT INTO public.paired VALUES (3) RETURNING paired::text"
    assert await run(session, paired) == [('(3,"(3,blue,)",pg_monitor)',)]
    assert await answer(session, "DROP FUNCTION public.double") == "2BP01"


def former_objects(session):
    return sorted(holder.name for holder in unconverted(session.instance.catalog.current(session.database)))


async def test_new_expressions_have_bindings_which_a_copy_of_the_database_renumbers(node, session):
    await run(session, "CREATE DATABASE model")
    model = session_of(node, database="model")
    await run_each(model, *MADE)
    assert not former_objects(model)
    await model.close()
    await run_each(session, "CREATE DATABASE copied TEMPLATE model", "DROP DATABASE model")
    await check_meanings(session_of(node, database="copied"))


@pytest.fixture(autouse=True)
def _quick_polls(monkeypatch):
    monkeypatch.setattr(conversions, "POLL_SECONDS", 0.01)


async def test_the_job_converts_them_after_the_raise_and_they_are_printed_as_before(session):
    with BEFORE_THE_RAISE:
        await run_each(session, *MADE)
        before = [await run(session, sql) for sql in PRINTED]
        assert not any(has_bindings(text) for table in session.catalog.tables() for text in all_expressions_of(table))
    await until(lambda: not former_objects(session))
    assert [await run(session, sql) for sql in PRINTED] == before
    await check_meanings(session)


async def test_ddl_does_not_depend_on_the_job(session, monkeypatch):
    monkeypatch.setattr(conversions.Conversions, "_waiting", lambda _self, _version: [])
    with BEFORE_THE_RAISE:
        await run_each(session, *MADE)
    await check_meanings(session)


async def test_an_expression_that_no_longer_binds_stays_and_can_be_dropped(session):
    with BEFORE_THE_RAISE:
        await run(session, "CREATE TABLE t (a int DEFAULT 1 CONSTRAINT lost CHECK (a > 0))")
        session.begin_statement("")
        table = session.catalog.table(None, "t", ("public",))
        lost = replace(table.checks[0], expression="(pg_catalog.routine_999999_23(a) > 0)")
        await Ddl(begin_ddl(session)).revise(table, checks=(lost,))
        await session.commit()
    await until(lambda: has_bindings(session.instance.catalog.tables_with_oid(table.id)[0].columns[0].default))
    assert former_objects(session) == ["t"]
    await run(session, "ALTER TABLE t DROP CONSTRAINT lost")
    assert await run(session, "INSERT INTO t DEFAULT VALUES RETURNING a") == [(1,)]
    assert not former_objects(session)


async def test_every_reference_to_the_own_row_survives_renames_and_new_columns(session):
    await run_each(
        session,
        "CREATE TABLE t (a int, b int)",
        "CREATE FUNCTION total(t) RETURNS int LANGUAGE sql AS 'SELECT length($1::text)'",
        "ALTER TABLE t ADD CHECK (t.total > 0 AND (t).a <> 1 AND a(t) <> 2 AND public.t.a <> 3 AND "
        "ROW(t.*)::text <> '(4,4)' AND ROW(t)::text NOT LIKE '%5,5%' AND xmlforest(a)::text <> '<a>6</a>')",
        "ALTER TABLE t RENAME a TO c",
        "ALTER TABLE t ADD a int, ADD total int DEFAULT 0",
        "ALTER TABLE t ADD g int GENERATED ALWAYS AS ((t).b) STORED",
        "ALTER TABLE t DROP g",
        "ALTER TABLE t RENAME TO u",
    )
    for n in range(1, 7):
        assert await answer(session, f"INSERT INTO u VALUES ({n}, {n})") == "23514", n
    await run(session, "INSERT INTO u VALUES (7, 7, 1)")


async def test_implied_operators_of_users_and_casts_are_kept_and_printed_as_written(session):
    await run_each(
        session,
        "CREATE FUNCTION same(int, text) RETURNS boolean LANGUAGE sql AS 'SELECT $1 = length($2)'",
        "CREATE OPERATOR = (leftarg = int, rightarg = text, function = same)",
        "CREATE SEQUENCE s",
        "CREATE TABLE t (n int DEFAULT nullif(nextval('s')::int, 'a'::text), CHECK (CASE n WHEN 9 THEN false END))",
    )
    [(default,)] = await run(session, PRINTED[0])
    assert default == "NULLIF((nextval('s'::regclass))::integer, 'a'::text)"
    [(check,)] = await run(session, PRINTED[1])
    assert re.sub(r"\s+", " ", check) == "CHECK ( CASE n WHEN 9 THEN false ELSE NULL::boolean END)"
    await run(session, "SET search_path = ''")
    assert await run(session, "INSERT INTO public.t VALUES (DEFAULT), (DEFAULT) RETURNING n") == [(None,), (2,)]


async def test_a_when_finds_a_users_operator_for_the_columns_in_a_list(session):
    await run_each(
        session,
        "CREATE FUNCTION same(int, text) RETURNS boolean LANGUAGE sql AS 'SELECT $1 = length($2)'",
        "CREATE OPERATOR = (leftarg = int, rightarg = text, function = same)",
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        "CREATE TABLE t (a text, b text)",
        "CREATE TRIGGER skip BEFORE INSERT ON t FOR EACH ROW WHEN (1 IN (new.a, new.b)) EXECUTE FUNCTION skip()",
    )
    assert await run(session, "INSERT INTO t VALUES ('aa', 'b'), ('aa', 'bb') RETURNING b") == [("bb",)]


async def test_a_default_depends_on_the_dictionary_of_an_extension(session):
    await run_each(session, "CREATE EXTENSION unaccent", "CREATE TABLE t (a text[] DEFAULT ts_lexize('unaccent', 'a'))")
    assert await answer(session, "DROP EXTENSION unaccent") == "2BP01"


async def test_xml_elements_keep_the_names_of_rows_and_of_calls_that_look_like_columns(session):
    await run_each(
        session,
        "CREATE TABLE t (a int)",
        "CREATE FUNCTION total(t) RETURNS int LANGUAGE sql AS 'SELECT 7'",
        "ALTER TABLE t ADD CHECK (xmlforest(t)::text = '<t>(1)</t>')",
        "INSERT INTO t VALUES (1)",
        "ALTER TABLE t ADD CHECK (xmlforest(t.total, t.a)::text = '<total>7</total><a>1</a>')",
        "ALTER TABLE t RENAME a TO b",
        "INSERT INTO t VALUES (1)",
    )


async def test_xmloption_does_not_concern_stored_constants(session):
    await run_each(session, "CREATE TABLE t (x xml DEFAULT 'a', xs xml[] DEFAULT '{b}')", "SET xmloption = document")
    assert await run(session, "INSERT INTO t DEFAULT VALUES RETURNING t::text") == [("(a,{b})",)]
    assert await answer(session, "ALTER TABLE t ALTER x SET DEFAULT 'a'") == "2200M"


async def test_a_type_change_keeps_the_constants_of_users_types_under_any_formats(session):
    await run_each(
        session,
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE TYPE reading AS (f float8, m mood, r regclass)",
        "CREATE TYPE period AS RANGE (subtype = timestamptz)",
        "CREATE TABLE t (n int, r reading, p period,"
        " CHECK (n > 0 AND r <> '(0.123456789012345,sad,pg_class)'::reading AND p <> '[2020-01-01 00:00+00,)'))",
    )
    before = await run(session, PRINTED[1])
    await run_each(
        session,
        "SET extra_float_digits = -5",
        "SET datestyle = 'SQL, DMY'",
        "SET timezone = 'Asia/Kolkata'",
        "ALTER TABLE t ALTER n TYPE bigint",
        "RESET ALL",
    )
    assert await run(session, PRINTED[1]) == before


async def test_the_information_schema_prints_a_check_for_its_own_domain(session):
    await run_each(
        session, "CREATE DOMAIN a varchar CHECK (VALUE::text <> '')", "CREATE DOMAIN b text CHECK (VALUE::text <> '')"
    )
    clauses = "SELECT check_clause FROM information_schema.check_constraints WHERE constraint_name ~ '^[ab]_check'"
    assert sorted(await run(session, clauses)) == [("(((VALUE)::text <> ''::text))",), ("((VALUE <> ''::text))",)]


async def test_printed_texts_are_shared_until_names_or_formats_change(node, session):
    await run_each(
        session,
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE TABLE t (id serial, m mood DEFAULT 'sad', d date DEFAULT '2020-02-03')",
    )
    other = session_of(node)

    async def printed(reader):
        return " ".join(text for (text,) in await run(reader, PRINTED[0]))

    first = "nextval('t_id_seq'::regclass) 'sad'::mood '2020-02-03'::date"
    assert await printed(session) == first
    with patch.object(printer, "_printed_expression", side_effect=AssertionError("printed again")):
        assert await printed(other) == first
    for change, old, new in (
        ("SET LOCAL datestyle = German", "2020-02-03", "03.02.2020"),
        ("SET LOCAL search_path = ''", "t_id_seq'::regclass) 'sad'::", "public.t_id_seq'::regclass) 'sad'::public."),
        ("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", "sad", "blue"),
        ("ALTER SEQUENCE t_id_seq RENAME TO s", "t_id_seq", "s"),
        ("CREATE TEMPORARY TABLE t_id_seq ()", "t_id_seq", "public.t_id_seq"),
    ):
        await run_each(session, "BEGIN", change)
        assert [await printed(session), await printed(other)] == [first.replace(old, new), first]
        await run(session, "ROLLBACK")
        assert await printed(session) == first
    await run(session, "ALTER TYPE mood RENAME TO temper")
    assert await printed(other) == first.replace("mood", "temper")


@pytest.mark.parametrize("version", [BEFORE_THE_RAISE, nullcontext()], ids=["former", "bindings"])
async def test_the_fields_of_an_interval_column_give_its_default_a_unit(session, version):
    with version:
        await run_each(
            session,
            "CREATE DOMAIN days AS interval day DEFAULT '2'",
            "CREATE TABLE t (a interval hour DEFAULT '1', b days, c days DEFAULT '3',"
            " d interval year GENERATED ALWAYS AS ('4') STORED)",
        )
        inserted = await run(session, "INSERT INTO t DEFAULT VALUES RETURNING t::text")
    assert inserted == [('(01:00:00,"2 days","3 days","4 years")',)]


async def test_a_when_on_a_partition_follows_the_renamed_fields_of_a_whole_row(session):
    await run_each(
        session,
        "CREATE TABLE t (a int, b int, k int) PARTITION BY LIST (k)",
        "CREATE TABLE middle PARTITION OF t DEFAULT PARTITION BY LIST (k)",
        "CREATE TABLE leaf (b int, k int, a int)",
        "ALTER TABLE middle ATTACH PARTITION leaf DEFAULT",
        "INSERT INTO t VALUES (1, 2, 3), (2, 1, 4)",
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        "CREATE TRIGGER s BEFORE UPDATE ON t FOR EACH ROW WHEN ((coalesce(new, old)).a = 1) EXECUTE FUNCTION skip()",
    )
    for rename in ("a TO c", "b TO a"):
        await run(session, f"ALTER TABLE t RENAME {rename}")
        assert await answer(session, "UPDATE t SET k = k RETURNING k") == [(4,)], rename
    printed = await run(session, "SELECT pg_get_triggerdef(oid) FROM pg_trigger")
    assert [").c = 1" in text for (text,) in printed] == [True] * 3


@pytest.mark.parametrize(
    ("statements", "renamed"),
    [
        ("PARTITION BY LIST (k); CREATE TABLE u PARTITION OF t DEFAULT; {}; ALTER TABLE t DETACH PARTITION u", "u"),
        ("; CREATE TABLE u () INHERITS (t); {}", "t"),
        ("; {}; CREATE TABLE u (LIKE t INCLUDING ALL)", "u"),
    ],
)
async def test_a_shared_check_follows_the_renamed_fields_of_a_whole_row(session, statements, renamed):
    check = "ALTER TABLE t ADD CHECK ((coalesce(t, t)).a > 0); ALTER TABLE t RENAME a TO c"
    await run_each(session, *f"CREATE TABLE t (a int, b int, k int) {statements.format(check)}".split(";"))
    for rename in ("c TO d", "b TO a"):
        await run(session, f"ALTER TABLE {renamed} RENAME {rename}")
        assert [await answer(session, f"INSERT INTO u VALUES ({n}, {-n})") for n in (1, -1)] == [[], "23514"], rename
    printed = await run(session, "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'u'::regclass")
    assert printed == [("CHECK (((COALESCE(u.*, u.*)).d > 0))",)]


@pytest.mark.parametrize("when", ["new::text = '(1,2)'", "old = '(1,2)'::t", 'to_json(new)::text = \'{"a":1,"b":2}\''])
async def test_a_when_on_a_partition_sees_whole_rows_in_its_tables_order(session, when):
    await run_each(
        session,
        "CREATE TABLE t (a int, b int) PARTITION BY LIST (a)",
        "CREATE TABLE leaf (b int, a int)",
        "ALTER TABLE t ATTACH PARTITION leaf DEFAULT",
        "INSERT INTO t VALUES (1, 2), (2, 1)",
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        f"CREATE TRIGGER s BEFORE UPDATE ON t FOR EACH ROW WHEN ({when}) EXECUTE FUNCTION skip()",
    )
    assert await run(session, "UPDATE t SET b = b RETURNING a") == [(2,)]
