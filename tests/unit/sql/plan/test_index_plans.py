"""Which index a query reads: GIN for its operators, those over expressions, partial ones; also with literals lifted."""

from __future__ import annotations

from collections.abc import AsyncIterator

from shardforge.node import Node
from shardforge.sql.bind import BindEnvironment, bind_statement
from shardforge.sql.parse import parse
from shardforge.sql.plan.paths.indexed import needed_literals
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import run, run_text, running_node, session_of

SETUP = (
    "CREATE EXTENSION pg_trgm",
    "CREATE TABLE t (id int PRIMARY KEY, doc jsonb, tags text[], name text, gone date)",
    "CREATE INDEX doc ON t USING gin (doc)",
    "CREATE INDEX tags ON t USING gin (tags)",
    "CREATE INDEX name ON t USING gin (name gin_trgm_ops)",
    "CREATE INDEX lower ON t (lower(name))",
    "CREATE INDEX kind ON t ((doc ->> 'kind'))",
    "CREATE INDEX alive ON t (name) WHERE gone IS NULL",
    "CREATE INDEX dead ON t (gone) WHERE doc ->> 'state' = 'dead'",
)
USED = {
    "doc @> '{\"a\": 1}'": "doc",
    "'{\"a\": 1}' <@ doc": "doc",
    "doc ? 'a'": "doc",
    "doc -> 'x' ? 'a'": "",
    "tags && '{a}'": "tags",
    "tags @> array['a']": "tags",
    "tags <@ '{a}'": "",
    "name LIKE '%word%'": "name",
    "name ILIKE '%word%'": "name",
    "lower(name) = 'x'": "lower",
    "upper(name) = 'x'": "",
    "doc ->> 'kind' = 'x'": "kind",
    "doc ->> 'other' = 'x'": "",
    "name = 'x' AND gone IS NULL": "alive",
    "gone = '2024-01-01' AND doc ->> 'state' = 'dead'": "dead",
    "gone = '2024-01-01' AND doc ->> 'state' = 'alive'": "",
}


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node() as node:
        for statement in SETUP:
            await run(session_of(node), statement)
        yield node


async def test_the_index_for_a_condition_is_read(session: Session) -> None:
    for condition, index in USED.items():
        rows, _ = await run_text(session, f"EXPLAIN SELECT * FROM t WHERE {condition}")
        plan = "\n".join(str(row[0]) for row in rows)
        assert (f"using {index} on t" in plan) if index else ("Seq Scan" in plan), f"{condition}\n{plan}"


async def test_constants_of_indexes_are_not_lifted_out_of_a_text(session: Session) -> None:
    for text, constants in {
        "SELECT id FROM t WHERE doc ->> $1 = $2": {0, 1},  # `dead` has both
        "SELECT id FROM t WHERE doc ->> $1 > $2": {0},
        "SELECT id FROM t WHERE gone = $1 AND doc ->> $2 = $3": {1, 2},
        "SELECT id FROM t WHERE name = $1": set(),
    }.items():
        environment = BindEnvironment(
            catalog=session.catalog, search_path=("public",), settings=session.settings, parameter_types=[]
        )
        assert needed_literals(bind_statement(parse(text)[0].node, environment), environment.catalog) == constants
    await run(session, "INSERT INTO t SELECT i, jsonb_build_object('kind', 'k' || i) FROM generate_series(1, 50) i")
    for number in (7, 8, 7):
        assert await run(session, f"SELECT id FROM t WHERE doc ->> 'kind' = 'k{number}'") == [(number,)]


async def test_the_nearest_points_pass_the_condition_of_a_partial_index(session: Session) -> None:
    await run(session, "CREATE TABLE p (id int PRIMARY KEY, at point, state text)")
    await run(session, "INSERT INTO p SELECT n, point(n, 0), (n % 10 = 0)::text FROM generate_series(1, 3000) n")
    await run(session, "CREATE INDEX ON p USING gist (at)")
    await run(session, "CREATE INDEX ON p (id) WHERE state = 'true'")
    await run(session, "ANALYZE p")
    query = "SELECT id FROM p WHERE state = 'true' ORDER BY at <-> point(0, 0) LIMIT 2"
    assert await run(session, query) == [(10,), (20,)]


async def test_explain_shows_constants_as_sql_would_have_them() -> None:
    shown = {
        "doc @> '{\"a\": 1}'": "'{\"a\": 1}'::jsonb",
        "tags && '{a,b}'": "'{a,b}'::text[]",
        "gone > '2024-02-29'": "'2024-02-29'::date",
        "took > '90 minutes'": "'01:30:00'::interval",
        f"token = '{'0' * 32}'": "'00000000-0000-0000-0000-000000000000'::uuid",
    }
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (doc jsonb, tags text[], gone date, took interval, token uuid)")
        for condition, constant in shown.items():
            assert constant in "\n".join(
                line for (line,) in await run(session, f"EXPLAIN SELECT FROM t WHERE {condition}")
            )
