"""Composite types in use, where PostgreSQL's answers are no guide: what is refused, and values older than a change."""

from __future__ import annotations

import struct

import pytest

from shardforge.errors import QueryError
from shardforge.sql.session.session import Session
from shardforge.sql.types.registry import receive_function, send_function
from tests.inprocess import failure, run

USERS = {
    "CREATE VIEW user_of_it AS SELECT (p).* FROM t": "view",
    "CREATE POLICY user_of_it ON t USING ((p).x > 0)": "policy",
    "CREATE RULE user_of_it AS ON DELETE TO t WHERE (old.p).x > 0 DO INSTEAD NOTHING": "rule",
    "CREATE TRIGGER user_of_it AFTER INSERT ON t FOR EACH ROW WHEN ((new.p).x > 0) EXECUTE FUNCTION f()": "trigger",
    "CREATE STATISTICS user_of_it ON ((p).x) FROM t": "statistics object",
    "CREATE DOMAIN user_of_it AS pair CHECK ((value).x > 0)": "domain",
    "ALTER TABLE t ADD CHECK ((p).x > 0)": "",
}


async def test_an_attribute_stays_while_a_definition_names_it(session: Session) -> None:
    await run(session, "CREATE TYPE pair AS (x int, y int)")
    await run(session, "CREATE TABLE t (p pair)")
    await run(session, "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
    for statement, kind in USERS.items():
        await run(session, "BEGIN")
        await run(session, statement)
        error = await failure(session, "ALTER TYPE pair DROP ATTRIBUTE x")
        if kind in ("view", "policy", "rule"):
            assert (error.sqlstate, error.detail.split()[:2]) == ("2BP01", [kind, "user_of_it"])
        else:
            assert error.sqlstate == "0A000"
            assert (f'{kind} "user_of_it"' if kind else 'attribute "x"') in error.message
        await run(session, "ROLLBACK")


async def test_a_value_that_is_older_than_a_change_of_its_type_is_not_stored(session: Session) -> None:
    await run(session, "CREATE TYPE pair AS (x int, y int)")
    await run(session, "CREATE TABLE t (p pair)")
    [(old,)] = await run(session, "SELECT (1, 2)::pair")
    await run(session, "ALTER TYPE pair ADD ATTRIBUTE z int")
    with pytest.raises(QueryError, match="does not have the fields of its type"):
        await run(session, "INSERT INTO t VALUES ($1)", (old,))


async def test_the_binary_form_names_the_domain_of_a_field(session: Session) -> None:
    await run(session, "CREATE DOMAIN small AS int")
    await run(session, "CREATE TYPE one AS (n small)")
    [(value, oid, domain)] = await run(session, "SELECT ROW(7)::one, 'one'::regtype::oid, 'small'::regtype::oid")
    data = send_function(oid, session.settings)(value)
    assert data == struct.pack("!iIii", 1, domain, 4, 7)
    assert receive_function(oid, session.settings)(data) == (7,)
