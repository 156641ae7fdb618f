"""A view gives what its query gives: random expressions over random rows, and names that change underneath."""

from __future__ import annotations

import asyncio

from hypothesis import given, settings
from hypothesis import strategies as st

from shardforge.errors import DatabaseError
from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of
from tests.property.typed_expressions import COLUMNS, typed_expressions

ROWS = """
    INSERT INTO t SELECT i % 3 = 0, CASE i % 4 WHEN 0 THEN true WHEN 1 THEN false END, i,
        nullif(i % 5, 2) - 1, i * 70000, i / 4.0, i * 0.3, nullif(repeat('ab', i % 3), ''), 'x' || i,
        date '2024-02-27' + i, timestamptz '2024-02-27 23:30+00' + i * interval '7 hours', i * interval '5 hours',
        ARRAY[i, 2, NULL], string_to_array('a,b', ','), jsonb_build_object('a', i) FROM generate_series(0, 11) i
"""


async def _outcome(session: Session, sql: str) -> object:
    try:
        return await run(session, sql)
    except DatabaseError as error:
        return error.sqlstate


@settings(max_examples=2)
@given(st.lists(typed_expressions(), min_size=30, max_size=30))
def test_a_view_gives_what_its_query_gives(expressions):
    async def test() -> None:
        async with running_node() as node:
            session = session_of(node)
            await run(session, f"CREATE TABLE t ({COLUMNS})")
            await run(session, ROWS)
            for text in expressions:
                query = f"SELECT i, ({text})::text AS r FROM t ORDER BY i"
                await run(session, f"CREATE OR REPLACE VIEW v AS {query}")
                assert await _outcome(session, "SELECT * FROM v") == await _outcome(session, query), query

    asyncio.run(test())


async def test_a_view_is_shown_with_schemas_where_its_names_need_them(session: Session) -> None:
    await run(session, "CREATE TABLE t (a text)")
    await run(session, "CREATE VIEW v AS WITH x AS (SELECT a FROM t) SELECT a FROM x WHERE a ~ '\\d'")
    for path, name in (("public", "t"), ("''", "public.t")):
        await run(session, f"SET search_path = {path}")
        [(shown,)] = await run(session, "SELECT pg_get_viewdef('public.v'::regclass)")
        assert " ".join(shown.split()) == (
            f"WITH x AS ( SELECT t.a FROM {name} ) SELECT x.a FROM x WHERE (x.a ~ '\\d'::text);"
        )
