"""Release 0.5.0 read a literal or parameter with COLLATE as text, also where PostgreSQL finds no type for it."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run

ANSWERS = {
    "to_jsonb({})::text": '"a"',
    "array_agg({})::text": "{a}",
    "lead({}, 0) OVER ()": "a",
    "array_fill({}, ARRAY[1])::text": "{a}",
    "concat({}, 'b')": "ab",
    "{} IS NULL": False,
    "count({})": 1,
    "json_build_object('k', {})::text": '{"k" : "a"}',
    "ROW({})::text": "(a)",
}


@pytest.mark.parametrize(("form", "answer"), ANSWERS.items())
async def test_a_value_with_collate_is_text_where_nothing_tells_its_type(session: Session, form: str, answer) -> None:
    assert await run(session, "SELECT " + form.format("'a' COLLATE ucs_basic")) == [(answer,)]
    assert await run(session, "SELECT " + form.format("$1 COLLATE ucs_basic"), ("a",)) == [(answer,)]


async def test_a_literal_with_collate_is_text_where_it_is_nothing_else(session: Session) -> None:
    await run(session, """CREATE VIEW v AS SELECT ARRAY['a'] || 'b' COLLATE "C" AS a, to_json('c' COLLATE "C") AS b""")
    assert await run(session, "SELECT a::text, b::text FROM v") == [("{a,b}", '"c"')]
    assert "'c'::text" in (await run(session, "SELECT pg_get_viewdef('v')"))[0][0]
    assert (await failure(session, """SELECT 1 + 'x' COLLATE "C" """)).sqlstate == "22P02"
