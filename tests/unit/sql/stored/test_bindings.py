"""A definition keeps its meaning in copies, beside other texts, and on its way from the form of release 0.5.0."""

import re

import pytest

from shardforge.sql.ddl.definition_upgrade import unconverted
from shardforge.sql.ddl.tables import alter_column_type
from shardforge.sql.session.background.conversions import Conversions
from tests.golden.releases import FORMAT_5, FORMAT_6, go_back_to, unpacked
from tests.inprocess import failure, run, run_each, running_node, session_of
from tests.three_nodes import until

MADE = (
    "CREATE SCHEMA home",
    "SET search_path = home",
    "CREATE TYPE mood AS ENUM ('sad', 'glad')",
    "CREATE SEQUENCE counter",
    "CREATE FUNCTION twice(bigint) RETURNS bigint RETURN 2 * $1",
    "CREATE TABLE item (spare int, k int, m mood)",
    "CREATE TABLE log (k int)",
    "INSERT INTO item VALUES (0, 1, 'sad'), (0, 2, 'glad')",
    "CREATE VIEW seen AS SELECT twice(b) FROM item i (a, b) WHERE m = 'sad' AND nextval('counter') > 0",
    "CREATE VIEW later AS SELECT k FROM item",
    "CREATE RULE looks AS ON UPDATE TO item DO ALSO SELECT * FROM later",
    "CREATE POLICY own ON item USING (m = 'sad')",
    "CREATE RULE noted AS ON DELETE TO item WHERE m = 'sad' DO ALSO INSERT INTO log (k) VALUES (twice(old.k))",
    "CREATE PROCEDURE forget(wanted int) BEGIN ATOMIC DELETE FROM item WHERE k = wanted; END",
)
MIGRATIONS = (
    "ALTER TABLE item ADD wanted int DEFAULT 2",
    "ALTER TABLE item DROP spare",
    "ALTER TABLE item RENAME k TO number",
    "ALTER TABLE log RENAME k TO doubled",
    "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
    "ALTER TYPE mood RENAME TO temper",
    "ALTER SEQUENCE counter RENAME TO tally",
    "ALTER FUNCTION twice RENAME TO double",
    "ALTER TABLE item RENAME TO thing",
    "ALTER SCHEMA home RENAME TO away",
    "RESET search_path",
)


async def check_meanings(session):
    assert await run(session, "TABLE away.seen") == [(2,)]
    assert await run(session, "SELECT qual FROM pg_policies") == [("(m = 'blue'::away.temper)",)]
    await run_each(session, "BEGIN", "CALL away.forget(1)")
    assert await run(session, "SELECT number, doubled FROM away.thing, away.log") == [(2, 2)]
    await run(session, "ROLLBACK")


def names_without_bindings(session):
    return sorted(holder.name for holder in unconverted(session.instance.catalog.current(session.database)))


async def test_renames_leave_definitions_untouched_and_a_copy_of_the_database_has_their_meanings(node, session):
    await run(session, "CREATE DATABASE model")
    model = session_of(node, database="model")
    await run_each(model, *MADE)
    view = model.catalog.relation("home", "seen", ())
    await run_each(model, *MIGRATIONS)
    assert model.catalog.relation_by_id(view.id) == view
    await model.close()
    await run_each(session, "CREATE DATABASE copied TEMPLATE model", "DROP DATABASE model")
    await check_meanings(session_of(node, database="copied"))


async def test_no_name_of_a_statement_reaches_into_a_policy_or_a_rule(session):
    await run_each(
        session,
        "CREATE TABLE allowed AS SELECT 1 AS k",
        "CREATE TABLE secret AS SELECT generate_series(1, 3) AS k",
        "CREATE TABLE asked (k int)",
        "CREATE TABLE log (k int)",
        "ALTER TABLE secret ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY listed ON secret USING (k IN (TABLE allowed) OR to_jsonb(secret) ? 'open')",
        "CREATE RULE noted AS ON INSERT TO asked DO INSTEAD INSERT INTO log TABLE allowed",
        "CREATE ROLE reader",
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO reader",
        "SET ROLE reader",
        "WITH allowed AS (SELECT 2 AS k) INSERT INTO asked TABLE allowed",
    )
    assert await run(session, "TABLE log") == [(1,)]
    assert await run(session, "WITH allowed AS (SELECT 2 AS k) TABLE secret") == [(1,)]
    assert await run(session, "SELECT (SELECT count(*) FROM secret) FROM (SELECT 'open' AS secret) s") == [(1,)]


async def test_tenants_whose_views_have_one_text_and_other_bindings_get_their_own_rows(session):
    await run_each(session, "CREATE TABLE common (a int, b int)", "INSERT INTO common VALUES (1, 2)")
    for number, tenant in enumerate(("one", "two", "three"), 1):
        await run_each(
            session,
            f"CREATE SCHEMA {tenant}",
            f"SET search_path = {tenant}, public",
            f"CREATE TABLE t AS SELECT {number} AS n",
            "CREATE VIEW v AS SELECT n, a FROM t, common",
            *(f"ALTER TABLE common RENAME {old} TO {new}" for old, new in ("ac", "ba", "cb")),
        )
    await run(session, "CREATE VIEW public.last AS TABLE t")
    for tenant, row in (("three", (3, 1)), ("one", (1, 1)), ("two", (2, 2))):
        await run(session, f"SET search_path = {tenant}, public")
        assert await run(session, "TABLE v") == [row]
        assert await run(session, "SELECT * FROM t, last") == [(row[0], 3)]


async def test_a_new_attribute_does_not_take_the_place_of_a_dropped_one(session):
    await run_each(
        session,
        "CREATE TYPE pair AS (x int, y int)",
        "CREATE VIEW v AS SELECT ROW(1, 2)::pair::text",
        "ALTER TYPE pair DROP ATTRIBUTE y",
        "ALTER TYPE pair ADD ATTRIBUTE z int",
    )
    assert await run(session, "TABLE v") == [("(1,)",)]


async def test_constants_and_fields_keep_their_meaning_after_a_new_type_and_a_new_overload(session, monkeypatch):
    monkeypatch.setattr(alter_column_type, "_check_unused", lambda *_: None)  # as in releases up to 0.6.0
    await run_each(
        session,
        "CREATE TABLE t AS SELECT 1 AS a, date '2020-01-15' AS d",
        "CREATE FUNCTION a(int) RETURNS int RETURN 10",
        "CREATE FUNCTION f() RETURNS int RETURN (SELECT a(t) + a(1) FROM t WHERE d > '01/02/2020')",
        "ALTER TABLE t ALTER d TYPE timestamp",
        "CREATE FUNCTION a(t) RETURNS int RETURN 100",
        "SET datestyle = dmy",
    )
    assert await run(session, "SELECT f()") == [(11,)]


async def test_what_a_constant_or_a_default_names_is_not_dropped_alone(session):
    await run_each(
        session,
        "CREATE TABLE t (a int GENERATED ALWAYS AS IDENTITY)",
        "CREATE INDEX i ON t (a)",
        "CREATE VIEW v AS SELECT 'i'::regclass, nextval('t_a_seq')",
        "CREATE FUNCTION one() RETURNS int RETURN 1",
        "CREATE FUNCTION f(x int DEFAULT one()) RETURNS int RETURN x",
    )
    for sql in ("DROP INDEX i", "ALTER TABLE t ALTER a DROP IDENTITY", "DROP FUNCTION one"):
        assert (await failure(session, sql)).sqlstate == "2BP01", sql


async def test_a_cascade_takes_the_check_of_a_domain_and_leaves_its_columns(session):
    await run_each(
        session,
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE DOMAIN word AS text CHECK (VALUE <> 'sad'::mood::text)",
        "CREATE TABLE t (w word)",
        "DROP TYPE mood CASCADE",
    )
    assert await run(session, "INSERT INTO t VALUES ('sad') RETURNING w") == [("sad",)]


@pytest.fixture
def upgraded(tmp_path, monkeypatch):
    go_back_to(FORMAT_5, monkeypatch)
    monkeypatch.chdir(tmp_path)
    return unpacked(FORMAT_5, tmp_path)


async def test_definitions_that_release_0_6_has_printed_at_version_0_5_keep_their_meanings(tmp_path, monkeypatch):
    go_back_to(FORMAT_6, monkeypatch)
    async with running_node(unpacked(FORMAT_6, tmp_path, "held")) as node:
        held = session_of(node)
        await until(lambda: not names_without_bindings(held))
        await check_meanings(held)


async def test_ddl_converts_the_definitions_that_the_job_has_not_reached(upgraded, monkeypatch):
    monkeypatch.setattr(Conversions, "_waiting", lambda _self, _version: [])
    async with running_node(upgraded) as node:
        session = session_of(node)
        questions = ("TABLE inn.paid ORDER BY id", "SELECT * FROM inn.stays_of(3) ORDER BY 1", "TABLE inn.named")
        expected = [await run(session, sql) for sql in questions]
        assert {"paid", "stays_of", "stay", "sight"} <= set(names_without_bindings(session))
        await run_each(
            session,
            "ALTER FUNCTION inn.stays_of RENAME TO visits_of",
            "ALTER TABLE inn.stay RENAME TO booking",
            "ALTER TABLE inn.bill_old RENAME TO settled",
            "ALTER TABLE inn.sight RENAME open TO hours",
            "UPDATE inn.sight SET hours = '[90,91)' WHERE id = 1",
        )
        assert [await run(session, sql.replace("stays_of", "visits_of")) for sql in questions] == expected
        assert await run(session, "SELECT what FROM inn.audit WHERE id = 1 AND what LIKE 'moved%'") == [("moved paid",)]


async def test_definitions_of_release_0_5_are_converted(upgraded, capsys):
    async with running_node(upgraded) as node:
        drifted = session_of(node, database="drifted")
        await until(lambda: names_without_bindings(drifted) == ["lamp", "unbound"])
        assert sorted(re.findall(r"WARNING (.*) \(.* no longer binds", capsys.readouterr().err)) == [
            'in database "drifted", policy "unbound" on "lamp"',
            'in database "drifted", view "unbound"',
        ]
        await run(drifted, "ALTER FUNCTION kind(int) RENAME TO sort")
        assert await run(drifted, "TABLE overloaded") == [("int",)]
        assert (await failure(drifted, "DROP FUNCTION sort")).sqlstate == "2BP01"
        assert await run(drifted, "UPDATE lamp SET maker = upper(maker) RETURNING 1") == [(1,), (1,)]

        assert await run(drifted, "SELECT qual FROM pg_policies") == [("lamp.shade = 'light'",)]
        assert await run(drifted, "SELECT pg_get_viewdef('unbound')") == [(" SELECT nextval('early');",)]
        assert await run(drifted, "SELECT count(ev_action) > 0 FROM pg_rewrite, pg_depend") == [(True,)]
        await run(drifted, "CREATE OR REPLACE VIEW unbound AS SELECT nextval('late')")
        await run(drifted, "ALTER POLICY unbound ON lamp USING (shade = 'bright')")
        assert not names_without_bindings(drifted)


async def test_a_view_names_its_own_configuration_in_an_array(session) -> None:
    await run(session, "CREATE TEXT SEARCH CONFIGURATION mine (COPY = english)")
    await run(session, "CREATE VIEW v AS SELECT unnest('{public.mine,english}'::regconfig[])::text")
    await run(session, "ALTER TEXT SEARCH CONFIGURATION mine RENAME TO ours")
    assert await run(session, "TABLE v") == [("ours",), ("english",)]


async def test_the_user_of_a_body_or_a_rule_needs_no_usage_of_the_schemas_in_it(session) -> None:
    await run_each(
        session,
        "CREATE SCHEMA closed",
        "CREATE FUNCTION closed.twice(int) RETURNS int RETURN 2 * $1",
        "CREATE FUNCTION twice(x int) RETURNS int RETURN closed.twice(x)",
        "CREATE TABLE item (k int)",
        "CREATE TABLE log (k int)",
        "CREATE RULE noted AS ON INSERT TO item DO ALSO INSERT INTO log VALUES (closed.twice(new.k))",
        "CREATE ROLE guest",
        "GRANT ALL ON item, log TO guest",
        "SET ROLE guest",
        "INSERT INTO item VALUES (twice(1))",
    )
    assert await run(session, "TABLE log") == [(4,)]


async def test_an_aggregate_depends_on_its_function(session) -> None:
    await run(session, "CREATE FUNCTION plus(int, int) RETURNS int RETURN $1 + $2")
    await run(session, "CREATE AGGREGATE total(int) (sfunc = plus, stype = int)")
    listed = "SELECT deptype::text FROM pg_depend WHERE objid = 'total'::regproc AND refobjid = 'plus'::regproc"
    assert await run(session, listed) == [("n",)]
