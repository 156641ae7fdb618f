"""Two transactions at the same time, of which at least one is DDL: the outcome is that of one after the other."""

from __future__ import annotations

import asyncio

import pytest

from tests.inprocess import answer, run, running_node, session_of
from tests.peers import until

SCHEMA = (
    "CREATE TYPE mood AS ENUM ('calm')",
    "CREATE SEQUENCE q",
    "CREATE SCHEMA s",
    "CREATE ROLE u",
    "CREATE ROLE w",
    "CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + 1'",
    "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    "CREATE TABLE t (id int PRIMARY KEY, a int, b int)",
    "INSERT INTO t VALUES (1, 1, 1)",
    "CREATE VIEW v AS SELECT id, a FROM t",
    "CREATE TABLE whole (k int, n int) PARTITION BY RANGE (k)",
    "CREATE TABLE rest PARTITION OF whole DEFAULT",
    "CREATE TABLE loose (k int, n int)",
    "CREATE TABLE base (n int)",
    "CREATE TABLE heir () INHERITS (base)",
)
LOOKS = (
    "SELECT attrelid::regclass::text, attname, atttypid::regtype::text, attnotnull FROM pg_attribute"
    " WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped ORDER BY 1, 2",
    "SELECT conname FROM pg_constraint WHERE oid >= 16384 ORDER BY 1",
    "SELECT oid::regprocedure::text FROM pg_proc WHERE proname IN ('f', 'g', 'stamp') ORDER BY 1",
    "SELECT tableoid::regclass::text, * FROM whole",
    "SELECT * FROM v",
    "INSERT INTO t (id) VALUES (2) RETURNING *",
    "INSERT INTO one VALUES (1)",
    "DELETE FROM t",
)
REFERS = "CREATE TABLE other (id int REFERENCES t)"
ATTACH = "ALTER TABLE whole ATTACH PARTITION loose FOR VALUES FROM (10) TO (20)"
REPLACE = "CREATE OR REPLACE VIEW v AS SELECT id, a, b FROM t"
PAIRS = [
    ("CREATE TABLE one (id int REFERENCES t)", REFERS),
    ("TRUNCATE t", REFERS),
    ("ALTER TABLE t ALTER b TYPE bigint", REFERS),
    ("ALTER TABLE t ADD CHECK (a > 0)", REFERS),
    ("INSERT INTO rest VALUES (15)", ATTACH),
    ("INSERT INTO rest VALUES (15)", "CREATE TABLE part PARTITION OF whole FOR VALUES FROM (10) TO (20)"),
    ("ALTER TABLE loose DROP n", ATTACH),
    ("CREATE INDEX ON whole (n)", "ALTER TABLE whole ADD CHECK (n > 0)"),
    ("ALTER TABLE loose DROP n", "ALTER TABLE loose INHERIT base"),
    ("DROP TYPE mood", "CREATE FUNCTION g(mood) RETURNS int LANGUAGE sql AS 'SELECT 1'"),
    ("DROP FUNCTION f", "CREATE INDEX i ON t (f(b))"),
    ("DROP FUNCTION f", "ALTER TABLE t ADD CHECK (f(b) > 0)"),
    ("DROP FUNCTION f", "CREATE FUNCTION g() RETURNS int RETURN f(1)"),
    ("DROP FUNCTION stamp", "CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp()"),
    ("DROP SEQUENCE q", "ALTER TABLE t ALTER b SET DEFAULT nextval('q')"),
    ("ALTER TABLE t DROP b", "ALTER SEQUENCE q OWNED BY t.b"),
    ("ALTER TABLE t DROP b", REPLACE),
    ("ALTER TABLE t SET SCHEMA s", REPLACE),
    ("DROP ROLE u", "CREATE POLICY own ON t TO u USING (true)"),
    ("DROP ROLE u", "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO u"),
    ("CREATE TABLE last () INHERITS (heir)", "ALTER TABLE base RENAME n TO m"),
    ("CREATE TABLE last () INHERITS (heir)", "ALTER TABLE base ALTER n TYPE bigint"),
    ("ALTER TABLE t DROP b", "CREATE TABLE copied AS SELECT * FROM t"),
    ("CREATE RULE r AS ON INSERT TO loose DO ALSO INSERT INTO whole VALUES (1)", "INSERT INTO loose VALUES (1)"),
    ("GRANT u TO w", "GRANT w TO u"),
    ("DROP TABLE t CASCADE", "CREATE VIEW above AS SELECT a FROM v"),
]


async def outcome(first, second, *, at_once):
    """What the statements answer, and what is there afterwards."""
    async with running_node() as node:
        one, other = session_of(node), session_of(node)
        for statement in (*SCHEMA, "BEGIN", first):
            await run(one, statement)
        if not at_once:
            await run(one, "COMMIT")
        following = asyncio.create_task(answer(other, second))
        await until(lambda: other.lock_owner.waiting_for is not None or following.done())
        if at_once:
            await run(one, "COMMIT")
        return [await following] + [await answer(one, look) for look in LOOKS]


@pytest.mark.parametrize(("first", "second"), [*PAIRS, *(pair[::-1] for pair in PAIRS)])
async def test_the_second_does_what_it_would_do_after_the_first(first, second):
    assert await outcome(first, second, at_once=True) == await outcome(first, second, at_once=False)
