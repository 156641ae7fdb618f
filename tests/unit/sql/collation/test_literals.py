"""COLLATE gives no type to a literal or parameter, except in definitions that releases up to 0.6.0 have stored."""

from __future__ import annotations

import pytest

from shardforge.sql.bind.expressions import calls, operators
from shardforge.sql.bind.expressions.casts import resolve_unknown
from shardforge.sql.bind.tree import Collated
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_each


@pytest.mark.parametrize("form", ["to_jsonb({})", "array_fill({}, ARRAY[1])"])
async def test_a_polymorphic_argument_with_collate_needs_a_cast(session: Session, form: str) -> None:
    assert (await failure(session, "SELECT " + form.format("'a' COLLATE ucs_basic"))).sqlstate == "42804"
    await run(session, "SELECT " + form.format("'a'::text COLLATE ucs_basic"))


async def test_a_parameter_with_collate_needs_a_type(session: Session) -> None:
    assert (await failure(session, "PREPARE p AS SELECT $1 COLLATE ucs_basic IS NULL")).sqlstate == "42P18"
    assert await run(session, "SELECT $1 COLLATE ucs_basic", ("a",)) == [("a",)]


async def test_stored_definitions_read_a_literal_with_collate_as_text(session: Session) -> None:
    def as_in_old_releases(scope, values, call):
        return call([resolve_unknown(scope, one, None) if isinstance(one, Collated) else one for one in values])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(calls, "or_with_texts", as_in_old_releases)
        patch.setattr(operators, "or_with_texts", as_in_old_releases)
        await run_each(
            session,
            """CREATE VIEW v AS SELECT ARRAY['a'] || 'b' COLLATE "C" AS a, to_json('c' COLLATE "C") AS b""",
            """CREATE FUNCTION f() RETURNS json RETURN to_json('d' COLLATE "C")""",
            """CREATE TABLE t (k int CHECK (to_json('e' COLLATE "C") IS NOT NULL))""",
        )
    await run_each(session, "ALTER VIEW v RENAME TO w", "ALTER TABLE t ALTER k TYPE bigint", "INSERT INTO t VALUES (1)")
    assert await run(session, "SELECT a::text, b::text, f()::text FROM w") == [("{a,b}", '"c"', '"d"')]
    assert "'c'::text" in (await run(session, "SELECT pg_get_viewdef('w')"))[0][0]
