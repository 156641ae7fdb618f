"""Where the forms of PostgreSQL 18 meet programs for 15. The answers of 18 itself are in golden/routines."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script


async def test_a_database_that_tells_15_leaves_the_names_of_not_nulls_to_checks(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (a int NOT NULL, b int CONSTRAINT c NOT NULL, d int CONSTRAINT c NOT NULL);
        ALTER TABLE t ADD CONSTRAINT t_a_not_null CHECK (a IS NOT NULL);
        ALTER TABLE t DROP CONSTRAINT t_a_not_null; ALTER TABLE t DROP CONSTRAINT IF EXISTS t_a_not_null""",
    )
    assert (await failure(session, "INSERT INTO t VALUES (NULL, 1, 1)")).sqlstate == "23502"


async def test_in_a_trigger_function_returning_new_still_means_the_variable(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (a int); CREATE TABLE log (a int);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO log VALUES (0) RETURNING new.a + 1 INTO new.a; RETURN new; END';
        CREATE TRIGGER early BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()""",
    )
    assert await run(session, "INSERT INTO t VALUES (5) RETURNING a") == [(6,)]


async def test_the_old_row_is_refused_where_rules_hold(session: Session) -> None:
    await run_script(session, "CREATE TABLE t (a int); CREATE RULE r AS ON UPDATE TO t DO ALSO NOTIFY changed")
    assert (await failure(session, "UPDATE t SET a = 1 RETURNING old.a")).sqlstate == "0A000"


async def test_inputs_follow_the_reported_version_and_indexes_stay_in_use(session: Session) -> None:
    newer = (
        "SELECT '1_000'::int",
        "SELECT j::int FROM (VALUES ('null'::jsonb)) v (j)",
        "SELECT to_timestamp('2024 EST', 'YYYY TZ')",
        "SELECT to_number('X', 'RN')",
    )
    await run(session, "CREATE TABLE docs (id int PRIMARY KEY, j jsonb, span interval)")
    await run(session, "CREATE INDEX by_n ON docs (((j -> 'n')::int))")
    await run(session, "INSERT INTO docs VALUES (1, '{}', '-5 months')")
    for version, quarter in ((15, 0), (18, -2), (15, 0)):
        await run(session, f"ALTER DATABASE shardforge SET shardforge.postgresql_version = {version}")
        for sql in newer:
            await (run if version == 18 else failure)(session, sql)
        assert await run(session, f"SELECT id FROM docs WHERE extract(quarter FROM span) = {quarter}") == [(1,)]
        assert "by_n" in str(await run(session, "EXPLAIN SELECT id FROM docs WHERE (j -> 'n')::int = 4"))
