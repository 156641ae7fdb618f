"""The audit log of statements: nothing passes it by, nobody but a superuser ends it, and it shows no secret."""

from __future__ import annotations

import pytest

from shardforge.sql.session.audit.auditor import Auditor
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each

session = session_after(
    "CREATE ROLE auditor",
    "CREATE ROLE ann CREATEROLE",
    "ALTER DATABASE shardforge OWNER TO ann",
    "GRANT ALL ON SCHEMA public TO ann",
    "CREATE TABLE account (id int PRIMARY KEY, pin text)",
    "INSERT INTO account VALUES (1, 'a'), (2, 'b')",
    "ALTER TABLE account OWNER TO ann",
    "GRANT ALL ON account TO auditor",
    "SET pgaudit.role = auditor",
)


async def test_every_use_of_a_marked_table_gets_one_line(session, trail):
    await run_each(
        session,
        "CREATE VIEW shown AS SELECT * FROM account",
        "CREATE TABLE ruled (id int PRIMARY KEY)",
        "INSERT INTO ruled VALUES (1), (2)",
        "ALTER TABLE account ADD parent int REFERENCES ruled ON DELETE CASCADE ON UPDATE SET NULL",
        "CREATE RULE passed AS ON INSERT TO ruled DO INSTEAD DELETE FROM account WHERE id = 9",
        "CREATE FUNCTION first_pin() RETURNS text STABLE RETURN (SELECT pin FROM account WHERE id = 1)",
        "CREATE FUNCTION all_rows() RETURNS SETOF account STABLE LANGUAGE sql AS 'TABLE account'",
        "CREATE MATERIALIZED VIEW kept AS TABLE account WITH NO DATA",
        "CREATE TABLE late (id int)",
        "CREATE FUNCTION peek() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM account; RETURN NEW; END'",
        "CREATE CONSTRAINT TRIGGER t AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION peek()",
    )
    trail.take()
    for sql, command in {
        "SELECT a FROM account a FOR UPDATE": "SELECT",
        "TABLE shown": "SELECT",
        "SELECT first_pin()": "SELECT",
        "SELECT * FROM all_rows()": "SELECT",
        "SELECT table_to_xml('account', true, true, '')": "SELECT",
        "REFRESH MATERIALIZED VIEW kept": "SELECT",
        "CREATE TEMP TABLE copied ON COMMIT DROP AS TABLE account": "SELECT",
        "DO 'DECLARE c CURSOR FOR TABLE account; BEGIN OPEN c; END'": "SELECT",
        "INSERT INTO late VALUES (1)": "SELECT",
        "WITH changed AS (UPDATE shown SET pin = 'c') SELECT 1": "UPDATE",
        "MERGE INTO account USING late ON false WHEN MATCHED THEN UPDATE SET pin = 'd'": "UPDATE",
        "EXPLAIN ANALYZE DELETE FROM account WHERE id = 9": "DELETE",
        "INSERT INTO ruled VALUES (3)": "DELETE",
        "UPDATE ruled SET id = id + 10": "UPDATE",
        "DELETE FROM ruled WHERE id = (SELECT min(id) FROM ruled)": "DELETE",
    }.items():
        await run_each(session, sql, sql)  # the second has a cached plan
        assert trail.take("audit_type", "command", "object_name") == [("OBJECT", command, "public.account")] * 2, sql


async def test_a_change_inside_a_query_is_a_write(session, trail):
    await run_each(session, "RESET pgaudit.role", "SET pgaudit.log = write, ddl", "TABLE account")
    await run(session, "WITH gone AS (DELETE FROM account RETURNING id) TABLE gone")
    await run(session, "MERGE INTO account USING (SELECT) s ON true WHEN MATCHED THEN DELETE")
    assert trail.take("statement_id", "class", "command") == [(1, "WRITE", "DELETE"), (2, "WRITE", "MERGE")]


async def test_a_line_names_the_table_of_the_plan_that_runs(session, trail):
    await run_each(session, "CREATE SCHEMA decoy CREATE TABLE account (id int PRIMARY KEY)", "SET search_path = decoy")
    prepared = session.prepare("SELECT id FROM account WHERE id = 1")
    await run_each(session, "SET search_path = public", "SET pgaudit.log = read", "SET pgaudit.log_relation = on")
    assert await session.fetch_all(await session.run(prepared)) == ([(1,)], "SELECT 1")
    assert trail.take("audit_type", "object_name") == [("OBJECT", "public.account"), ("SESSION", "public.account")]


async def test_refused_statements_are_logged_also_if_a_routine_hides_the_error(session, trail):
    await run_each(session, "CREATE ROLE bob", "SET pgaudit.log = ddl", "SET ROLE bob")
    await run(session, "DO 'BEGIN DELETE FROM account; EXCEPTION WHEN OTHERS THEN END'")
    assert await answer(session, "DROP TABLE account") == "42501"
    assert trail.take("role", "command", "sqlstate") == [("bob", "DELETE", "42501"), ("bob", "DROP TABLE", "42501")]


async def test_only_a_superuser_turns_it_off(session, trail):
    await run_each(
        session,
        "CREATE EXTENSION pgaudit",
        "CREATE ROLE marks ROLE auditor",
        "GRANT SELECT (pin) ON account TO marks",
        "CREATE FUNCTION f() RETURNS int SET pgaudit.log = 'all' RETURN 1",
        "ALTER FUNCTION f OWNER TO ann",
        "ALTER ROLE ann SET pgaudit.log = 'all'",
        "ALTER DATABASE shardforge SET pgaudit.log = 'all'",
        "SET ROLE ann",
    )
    holders = ["ROLE ann", "ROLE ann IN DATABASE shardforge", "DATABASE shardforge", "FUNCTION f"]
    changes = ["SET pgaudit.role = ''", 'SET "PGAudit.Log" TO DEFAULT', "RESET pgaudit.log_statement"]
    for sql in [
        *changes,
        *(f"ALTER {holder} {change}" for holder in [*holders, "SYSTEM"] for change in changes),
        "SET LOCAL pgaudit.role = ''",
        "SELECT set_config('pgaudit.role', '', true)",
        "SELECT set_config('pgaudit.role', NULL, false)",
        "CREATE FUNCTION g() RETURNS int SET pgaudit.role = '' RETURN 1",
        "DROP EXTENSION pgaudit",
        "REVOKE SELECT ON account FROM auditor",
        "REVOKE SELECT (pin) ON account FROM marks",
        "REVOKE marks FROM auditor",
        "ALTER ROLE auditor RENAME TO gone",
    ]:
        assert await answer(session, sql) == "42501", sql
    await run_each(session, "RESET ALL", *(f"ALTER {holder} RESET ALL" for holder in holders))
    stored = "SELECT setconfig::text FROM pg_db_role_setting UNION ALL "
    stored += "SELECT proconfig::text FROM pg_proc WHERE proname = 'f'"
    assert await run(session, stored) == [("{pgaudit.log=all}",)] * 3
    await run_each(session, "ALTER TABLE account DROP pin", "RESET ROLE", "DROP EXTENSION pgaudit", "SET ROLE ann")
    assert await answer(session, "CREATE EXTENSION pgaudit") == "42501"
    await run_each(session, "TABLE account", "RESET ROLE", "RESET ALL", "TABLE account")
    assert trail.take("role") == [("ann",)]


async def test_a_former_superuser_cannot_turn_it_off(session, other):
    await run_each(session, "ALTER ROLE ann SUPERUSER", "SET ROLE ann")
    await run(other, "ALTER ROLE ann NOSUPERUSER")
    assert await answer(session, "SET pgaudit.role = ''") == "42501"


@pytest.mark.parametrize("with_values", ["off", "on"])
async def test_no_line_shows_a_secret(session, trail, with_values):
    await run_each(session, "CREATE EXTENSION pgcrypto", "PREPARE p (text) AS SELECT hmac('a', $1, 'md5')")
    await run_each(session, f"SET pgaudit.log_parameter = {with_values}", "SET pgaudit.log = 'all'")
    for sql in [
        "/* hunter2 */ ALTER ROLE ann PASSWORD $x$hunter2$x$ CREATEDB",
        "ALTER ROLE nobody PASSWORD E'\\'hunter2'",
        "DO $$BEGIN EXECUTE format('ALTER ROLE ann PASS' || 'WORD %L', 'hunter2'); END$$",
        "CREATE FUNCTION f() RETURNS void LANGUAGE sql AS $$ALTER ROLE ann PASSWORD 'hunter2'$$",
        "SELECT f()",
        "ALTER SUBSCRIPTION s CONNECTION 'postgresql://ann:hunter2@127.0.0.1/shop'",
        "CREATE USER MAPPING FOR ann SERVER s OPTIONS (password 'hunter2')",
        "SET app.api_key TO hunter2",
        "SET app.api_keys TO a$hunter2, hunter2",
        'SET app.api_key TO U&"hunter2"',
        'ALTER ROLE ann SET app.token = "hunter2"',
        "EXECUTE p ('hunter2')",
    ]:
        before = len(trail.texts)
        await answer(session, sql)
        assert len(trail.texts) > before, sql
    await run(session, "SELECT hmac('a', $1::text, 'md5')", ("hunter2",))
    await run(session, "SELECT $1::text", ("user=ann password=hunter2",))
    assert [text for text in trail.texts if "hunter2" in text] == []
    assert trail.take("statement")[0] == ("ALTER ROLE ann PASSWORD ? CREATEDB",)


async def test_padding_hides_no_part_of_a_statement(session, trail):
    await run(session, f"/* {'x' * 30_000} */ SELECT {' ' * 30_000} pin FROM account")
    assert trail.take("statement")[0][0].split() == ["SELECT", "pin", "FROM", "account"]


async def test_settings_choose_the_fields(session, trail):
    query, values = "SELECT $1::int, $2::text, $3::text FROM account WHERE id < 5", (7, None, "long")
    await run_each(session, "SET pgaudit.log_parameter = on", "SET pgaudit.log_parameter_max_size = 3")
    await run_each(session, "SET pgaudit.log = read", "SET pgaudit.log_statement_once = on")
    await run(session, query, values)
    assert trail.take("statement", "parameters") == [(query, ["7", None, "<long param suppressed>"]), (None, None)]
    await run_each(session, "RESET pgaudit.log", "SET pgaudit.log_statement = off", "SET pgaudit.log_rows = on")
    await run_each(session, "TABLE account FOR SHARE", "SELECT FROM account WHERE id = 1", "DELETE FROM account")
    assert trail.take("statement", "rows") == [(None, rows) for rows in (None, 2, None, 1, None, 2)]
    assert await answer(session, "SET pgaudit.log = 'reed'") == "22023"
    assert await run(session, "SELECT DISTINCT context FROM pg_settings WHERE name ~ '^pgaudit'") == [("superuser",)]


async def test_nothing_of_it_runs_while_it_is_off(session):
    await run_each(session, "SET pgaudit.log = 'read, -all'", "RESET pgaudit.role")
    session.auditor = Auditor.__new__(Auditor)  # each of its calls would fail
    await run_each(session, "CREATE PROCEDURE p() LANGUAGE sql AS 'DELETE FROM account'", "CALL p()", "TABLE account")
