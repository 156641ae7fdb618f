"""Row literals in definitions, after changes that PostgreSQL refuses."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from tests.inprocess import answer, run, run_script, session_of


async def test_a_field_that_a_body_selects_keeps_its_type(node: Node) -> None:
    session = session_of(node)
    await run_script(
        session, "CREATE TABLE t (n numeric); CREATE FUNCTION f() RETURNS text RETURN ('(1.5)'::t).n::text"
    )
    assert await answer(session, "ALTER TABLE t ALTER n TYPE int") == "0A000"
    assert await answer(session, "SELECT f()") == [("1.5",)]


async def test_a_field_that_no_longer_fits_is_an_error(node: Node) -> None:
    session = session_of(node)
    await run_script(session, "CREATE TABLE t (n numeric)")
    await run_script(session, "CREATE FUNCTION f() RETURNS text RETURN '(5000000000)'::t::text")
    await run_script(session, "ALTER TABLE t ALTER n TYPE int")
    assert await answer(session, "SELECT f()") == "22003"
    [(dumped,)] = await run(session, "SELECT pg_get_functiondef('f'::regproc)")
    assert "(5000000000)" in dumped
    await run(session, "DROP FUNCTION f")


@pytest.mark.parametrize("value", ["'ann'::regrole", "('{ann}'::regrole[])[1]", "('(ann)'::t).who"])
async def test_a_stored_query_takes_no_role_that_a_namesake_could_replace(node: Node, value: str) -> None:
    session = session_of(node)
    await run_script(session, "CREATE ROLE ann; CREATE TABLE t (who regrole)")
    assert await answer(session, f"CREATE POLICY p ON t USING (who = {value})") == "0A000"
    assert await answer(session, f"CREATE VIEW v AS SELECT {value}") == "0A000"
    assert await answer(session, f"SELECT {value} = to_regrole('ann')") == [(True,)]
