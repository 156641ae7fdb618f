"""A column that a trigger, a rule or a function's body uses can get a wider type, as in earlier releases."""

from __future__ import annotations

from tests.inprocess import failure, run, run_script


async def test_the_users_of_a_column_follow_it_to_a_type_of_the_same_kind(session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (n int, name varchar(2), listed int);
            CREATE TABLE log (note text);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN INSERT INTO log VALUES (tg_name); RETURN new; END';
            CREATE TRIGGER large AFTER INSERT ON t FOR EACH ROW WHEN (new.n > 9) EXECUTE FUNCTION note();
            CREATE TRIGGER listed AFTER UPDATE OF listed ON t FOR EACH ROW EXECUTE FUNCTION note();
            CREATE RULE named AS ON DELETE TO t DO ALSO INSERT INTO log VALUES (old.name);
            CREATE FUNCTION longest() RETURNS text RETURN (SELECT max(name) FROM t)""",
    )
    await run(session, "ALTER TABLE t ALTER n TYPE bigint, ALTER name TYPE text, ALTER listed TYPE text")
    assert (await failure(session, "ALTER TABLE t ALTER n TYPE text")).sqlstate == "0A000"
    await run_script(session, "INSERT INTO t VALUES (5000000000, 'long'); UPDATE t SET listed = 'x'")
    assert await run(session, "SELECT longest()") == [("long",)]
    await run(session, "DELETE FROM t")
    assert await run(session, "SELECT note FROM log ORDER BY 1") == [("large",), ("listed",), ("long",)]
