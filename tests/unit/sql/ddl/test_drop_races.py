"""A DROP beside a transaction that changes the dependency graph removes exactly what it would remove afterwards."""

from __future__ import annotations

import pytest

from shardforge.errors import DatabaseError
from tests.inprocess import run, run_each, run_script
from tests.locks import begin_waiting

SCHEMA = """CREATE TABLE t (a int, b text);
    CREATE TYPE e AS ENUM ('x');
    CREATE TYPE pair AS (m int, n int);
    CREATE SEQUENCE q;
    CREATE COLLATION c (locale = 'C');
    CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
    CREATE FUNCTION step(int, int) RETURNS int LANGUAGE sql AS 'SELECT $1';
    CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE OPERATOR ### (leftarg = int, rightarg = int, function = int4eq);
    CREATE EXTENSION pg_trgm"""
TRIGGER = "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW WHEN ({}) EXECUTE FUNCTION fired()"
USES = [
    ("DROP FUNCTION f", "CREATE STATISTICS s ON (f(a)) FROM t"),
    ("DROP FUNCTION f", TRIGGER.format("f(NEW.a) > 0")),
    ("DROP FUNCTION f", "CREATE RULE r AS ON INSERT TO t DO ALSO SELECT f(1)"),
    ("DROP FUNCTION step", "CREATE AGGREGATE total(int) (sfunc = step, stype = int)"),
    ("DROP COLLATION c", "CREATE TABLE parted (b text) PARTITION BY RANGE (b COLLATE c)"),
    ("DROP COLLATION c", "CREATE TYPE worded AS (b text COLLATE c)"),
    ("DROP TYPE e", "CREATE POLICY p ON t USING ('x'::e IS NULL)"),
    ("DROP TYPE e", "CREATE FUNCTION g() RETURNS bool RETURN 'x'::e IS NULL"),
    ("DROP TYPE e", "CREATE CAST (varchar AS e) WITH INOUT"),
    ("DROP TYPE e", "CREATE TABLE holding (one e[])"),
    ("DROP SEQUENCE q", TRIGGER.format("'q'::regclass IS NULL")),
    ("DROP OPERATOR ### (int, int)", "CREATE VIEW v AS SELECT 1 ### 2"),
    ("DROP OPERATOR ### (int, int)", "ALTER TABLE t ADD CHECK (a ### 2)"),
    ("DROP EXTENSION pg_trgm", "CREATE INDEX ON t USING gin (b gin_trgm_ops)"),
    ("ALTER TYPE pair DROP ATTRIBUTE n", "CREATE FUNCTION g(x pair) RETURNS int RETURN (x).n"),
]


@pytest.mark.parametrize(("drop", "use"), USES)
async def test_a_drop_and_a_new_dependent_exclude_each_other(one, other, drop, use):
    await run_script(one, SCHEMA)
    await run(other, "BEGIN")
    await run_each(one, "BEGIN", use)
    dropping = await begin_waiting(other, drop)
    await run(one, "ROLLBACK")
    await dropping
    using = await begin_waiting(one, use)
    await run(other, "COMMIT")
    with pytest.raises(DatabaseError) as caught:
        await using
    assert caught.value.sqlstate.startswith("42")


async def test_a_drop_that_cannot_be_retried_finds_the_dependents_that_it_waited_for(one, other):
    await run_script(one, "CREATE TABLE t (a int, b int); CREATE VIEW v AS SELECT b FROM t")
    await run_each(one, "BEGIN", "CREATE VIEW above AS SELECT b FROM v")
    dropping = await begin_waiting(other, "ALTER TABLE t DROP a, DROP b CASCADE")
    await run(one, "COMMIT")
    await dropping
    assert await run(one, "SELECT viewname FROM pg_views WHERE schemaname = 'public'") == []
    assert [notice.message for _, notice in other.notices] == ["drop cascades to 2 other objects"]


async def test_drop_owned_keeps_the_default_privileges_of_other_roles(one, other):
    """The address of an entry is its position, which changes when an earlier entry is removed."""
    for role in ("ann", "bob", "eve"):
        await run(one, f"CREATE ROLE {role}")
        await run(one, f"ALTER DEFAULT PRIVILEGES FOR ROLE {role} GRANT ALL ON TABLES TO PUBLIC")
    await run_each(one, "BEGIN", "DROP OWNED BY ann")
    dropping = await begin_waiting(other, "DROP OWNED BY bob")
    await run(one, "COMMIT")
    await dropping
    assert await run(one, "SELECT defaclrole::regrole::text FROM pg_default_acl") == [("eve",)]


@pytest.mark.parametrize(
    ("subject", "command"),
    [("OPERATOR ### (int, int)", "COMMENT ON {} IS 'mine'"), ("FUNCTION f", "DROP {}"), ("TYPE e", "DROP {}")],
)
async def test_the_owner_is_checked_again_after_a_wait(one, other, subject, command):
    await run_script(one, f"{SCHEMA}; CREATE ROLE ann; CREATE ROLE bob; ALTER {subject} OWNER TO ann")
    await run_each(one, "BEGIN", f"ALTER {subject} OWNER TO bob")
    await run(other, "SET ROLE ann")
    changing = await begin_waiting(other, command.format(subject))
    await run(one, "COMMIT")
    with pytest.raises(DatabaseError, match="must be owner"):
        await changing
