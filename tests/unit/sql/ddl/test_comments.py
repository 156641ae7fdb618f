"""Comments that cannot be stored. PostgreSQL's answers for the others are in golden/routines/catalog."""

from __future__ import annotations

from unittest.mock import PropertyMock

import pytest

from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import failure, run, run_script

OBJECTS = """CREATE TYPE c AS (a int); CREATE TYPE r AS RANGE (subtype = int); CREATE TABLE t (a int);
    CREATE VIEW v AS SELECT 1; CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION fired()"""


async def test_a_comment_on_an_implied_object_does_not_replace_that_of_its_holder(session: Session) -> None:
    await run_script(session, OBJECTS)
    for target in ("TYPE c[]", "TYPE _c", "TYPE t[]", "TYPE r_multirange", 'RULE "_RETURN" ON v'):
        assert (await failure(session, f"COMMENT ON {target} IS 'noted'")).sqlstate == "0A000", target
    assert await run(session, "SELECT count(*) FROM pg_description WHERE description = 'noted'") == [(0,)]


async def test_the_constraints_of_system_domains_cannot_be_changed(session: Session) -> None:
    domain, check = "DOMAIN information_schema.cardinal_number", "CONSTRAINT cardinal_number_domain_check"
    for statement in (f"COMMENT ON {check} ON {domain} IS 'noted'", f"ALTER {domain} RENAME {check} TO other"):
        assert (await failure(session, statement)).sqlstate == "42501", statement


async def test_new_kinds_of_comments_wait_for_the_cluster_version(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    await run_script(session, OBJECTS)
    for target in ("COLUMN c.a", "TYPE t", "TYPE v", "CONSTRAINT g ON t"):
        assert (await failure(session, f"COMMENT ON {target} IS 'noted'")).sqlstate == "55000", target
        await run(session, f"COMMENT ON {target} IS NULL")
