"""Two transactions that change one object at the same time: what each has done is there afterwards."""

from __future__ import annotations

import asyncio
from typing import Any, Final

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import run, session_of
from tests.refusals import fails_with

_INDEXES: Final = "SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1"

PAIRS: Final = {
    "indexes": ("CREATE INDEX i ON t (a)", "CREATE INDEX j ON t (b)", _INDEXES, [("i",), ("j",)]),
    "names of indexes": ("CREATE INDEX ON t (a)", "CREATE INDEX ON t (a)", _INDEXES, [("t_a_idx",), ("t_a_idx1",)]),
    "an index and a column": (
        "CREATE INDEX i ON t (a)",
        "ALTER TABLE t ADD c int",
        "SELECT attname, indexname FROM pg_attribute, pg_indexes WHERE attname = 'c' AND tablename = 't'",
        [("c", "i")],
    ),
    "a child and a column": (
        "CREATE TABLE child () INHERITS (t)",
        "ALTER TABLE t ADD c int",
        "SELECT count(*) FROM pg_attribute WHERE attname = 'c'",
        [(2,)],
    ),
    "attributes of a role": (
        "ALTER ROLE r CREATEDB",
        "ALTER ROLE r CREATEROLE",
        "SELECT rolcreatedb, rolcreaterole FROM pg_roles WHERE rolname = 'r'",
        [(True, True)],
    ),
    "settings of a role": (
        "ALTER ROLE r SET work_mem = '5MB'",
        "ALTER ROLE r SET search_path = s",
        "SELECT rolconfig::text FROM pg_roles WHERE rolname = 'r'",
        [("{work_mem=5MB,search_path=s}",)],
    ),
    "members of roles": (
        "GRANT pg_monitor TO r",
        "GRANT q TO r",
        "SELECT count(*) FROM pg_auth_members WHERE member = 'r'::regrole",
        [(3,)],
    ),
    "members taken away": (
        "REVOKE pg_read_all_data FROM r",
        "ALTER ROLE r CREATEDB",
        "SELECT count(*) FROM pg_auth_members WHERE member = 'r'::regrole",
        [(0,)],
    ),
    "dropped by both": ("DROP TABLE u", "DROP TABLE IF EXISTS u", "SELECT 1", [(1,)]),
    "dropped functions": ("DROP FUNCTION f", "DROP FUNCTION IF EXISTS f", "SELECT 1", [(1,)]),
    "dropped schemas": ("DROP SCHEMA s", "DROP SCHEMA IF EXISTS s", "SELECT 1", [(1,)]),
    "dropped roles": ("DROP ROLE q", "DROP ROLE IF EXISTS q", "SELECT 1", [(1,)]),
    "a schema": (
        "GRANT USAGE ON SCHEMA s TO r",
        "COMMENT ON SCHEMA s IS 'x'",
        "SELECT has_schema_privilege('r', 's', 'USAGE'), obj_description('s'::regnamespace)",
        [(True, "x")],
    ),
    "settings of a database": (
        "ALTER DATABASE shardforge SET work_mem = '5MB'",
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r",
        "SELECT (SELECT count(*) FROM pg_db_role_setting), (SELECT count(*) FROM pg_default_acl)",
        [(1, 1)],
    ),
    "a function": (
        "ALTER FUNCTION f STABLE",
        "ALTER FUNCTION f STRICT",
        "SELECT provolatile, proisstrict FROM pg_proc WHERE proname = 'f'",
        [("s", True)],
    ),
}

GONE: Final = {
    "a column of a view": ("ALTER TABLE t DROP COLUMN b", "CREATE VIEW made AS SELECT b FROM t", "42703"),
    "a table of a view": ("DROP TABLE t", "CREATE VIEW made AS SELECT b FROM t", "42P01"),
    "a table of a policy": ("DROP TABLE u", "CREATE POLICY p ON t USING (EXISTS (SELECT 1 FROM u))", "42P01"),
    "a table of a rule": ("DROP TABLE u", "CREATE RULE p AS ON DELETE TO t DO ALSO DELETE FROM u", "42P01"),
    "a function of a view": ("DROP FUNCTION f", "CREATE VIEW made AS SELECT f()", "42883"),
    "a schema": ("DROP SCHEMA s", "CREATE TABLE s.made (a int)", "3F000"),
    "an owner": ("DROP ROLE q", "ALTER TABLE t OWNER TO q", "42704"),
    "a grantee": ("DROP ROLE q", "GRANT SELECT ON t TO q", "42704"),
    "a member": ("DROP ROLE q", "GRANT q TO r", "42704"),
    "the schema of a function": (
        "DROP SCHEMA s",
        "CREATE FUNCTION s.made() RETURNS int LANGUAGE sql AS 'SELECT 1'",
        "3F000",
    ),
}


async def prepared(node: Node) -> tuple[Session, Session]:
    """Two sessions, and what the statements name."""
    one = session_of(node)
    for statement in (
        "CREATE TABLE t (a int, b int)",
        "INSERT INTO t VALUES (1, 2)",
        "CREATE TABLE u (a int)",
        "CREATE ROLE r IN ROLE pg_read_all_data",
        "CREATE ROLE q",
        "CREATE SCHEMA s",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    ):
        await run(one, statement)
    return one, session_of(node)


async def at_once(one: Session, other: Session, first: str, second: str) -> None:
    """`second` begins while the transaction that has done `first` is open."""
    await run(one, "BEGIN")
    await run(one, first)
    changing = asyncio.ensure_future(run(other, second))
    for _ in range(200):  # far more turns than it takes, unless it waits for the other
        await asyncio.sleep(0)
    await run(one, "COMMIT")
    await changing


@pytest.mark.parametrize("name", PAIRS)
async def test_both_changes_are_there(node: Node, name: str) -> None:
    first, second, query, expected = PAIRS[name]
    one, other = await prepared(node)
    await at_once(one, other, first, second)
    found: list[Any] = await run(other, query)
    assert found == expected


@pytest.mark.parametrize("name", GONE)
async def test_what_another_drops_cannot_be_named(node: Node, name: str) -> None:
    first, second, sqlstate = GONE[name]
    one, other = await prepared(node)
    with fails_with(sqlstate):
        await at_once(one, other, first, second)


async def test_a_schema_that_another_fills_is_not_dropped(node: Node) -> None:
    one, other = await prepared(node)
    with fails_with("2BP01"):
        await at_once(one, other, "CREATE TABLE s.made (a int)", "DROP SCHEMA s")
