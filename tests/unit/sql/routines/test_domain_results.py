"""A function's result gets no NULL past a domain's NOT NULL."""

from __future__ import annotations

import pytest

from tests.inprocess import answer, run_script, session_of


@pytest.mark.parametrize("query", ["SELECT v FROM f()", "SELECT (f()).v"])
async def test_a_null_that_return_query_never_checked_is_not_stored(node, query) -> None:
    session = session_of(node)
    await run_script(
        session,
        """CREATE DOMAIN d AS int NOT NULL; CREATE TABLE t (v d);
        CREATE FUNCTION f() RETURNS TABLE (v d, n int) LANGUAGE plpgsql
        AS 'BEGIN RETURN QUERY SELECT NULL::int, 1; END'""",
    )
    assert await answer(session, f"INSERT INTO t {query}") == "23502"
