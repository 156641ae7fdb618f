"""Comments in copies, and those that cannot be stored. PostgreSQL's answers are in golden/routines/catalog."""

from __future__ import annotations

from unittest.mock import PropertyMock

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import failure, run, run_script, session_of

OBJECTS = """CREATE TYPE c AS (a int); CREATE TYPE r AS RANGE (subtype = int); CREATE TABLE t (a int);
    CREATE VIEW v AS SELECT 1; CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION fired()"""
IMPLIED = ("TYPE t", "TYPE v", "TYPE c[]", "TYPE t[]", "TYPE r_multirange", 'RULE "_RETURN" ON v')


async def test_comments_on_implied_objects_follow_them_into_a_copy(node: Node, session: Session) -> None:
    described = "SELECT pg_describe_object(classoid, objoid, 0) FROM pg_description WHERE description = 'x' ORDER BY 1"
    await run(session, "CREATE DATABASE original")
    original = session_of(node, database="original")
    await run_script(original, OBJECTS + "".join(f"; COMMENT ON {target} IS 'x'" for target in IMPLIED))
    wanted = await run(original, described)
    await original.close()
    await run(session, "CREATE DATABASE copied TEMPLATE original")
    copied = session_of(node, database="copied")
    assert await run(copied, described) == wanted
    assert len(wanted) == len(IMPLIED)
    await copied.close()


async def test_the_constraints_of_system_domains_cannot_be_changed(session: Session) -> None:
    domain, check = "DOMAIN information_schema.cardinal_number", "CONSTRAINT cardinal_number_domain_check"
    for statement in (f"COMMENT ON {check} ON {domain} IS 'noted'", f"ALTER {domain} RENAME {check} TO other"):
        assert (await failure(session, statement)).sqlstate == "42501", statement


async def test_new_kinds_of_comments_wait_for_the_cluster_version(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    await run_script(session, OBJECTS)
    for target in ("COLUMN c.a", "CONSTRAINT g ON t", *IMPLIED):
        assert (await failure(session, f"COMMENT ON {target} IS 'noted'")).sqlstate == "55000", target
        await run(session, f"COMMENT ON {target} IS NULL")
