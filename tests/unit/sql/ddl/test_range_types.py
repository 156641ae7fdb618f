"""What CREATE TYPE ... AS RANGE refuses although PostgreSQL accepts it."""

from __future__ import annotations

from tests.inprocess import failure, run


async def test_a_user_defined_subtype_diff_is_unsupported_rather_than_missing(session) -> None:
    await run(session, "CREATE FUNCTION gap(int, int) RETURNS float8 IMMUTABLE LANGUAGE sql AS 'SELECT $1 - $2'")
    assert (await failure(session, "CREATE TYPE r AS RANGE (subtype = int, subtype_diff = gap)")).sqlstate == "0A000"
