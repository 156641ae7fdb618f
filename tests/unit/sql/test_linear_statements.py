"""Statements that grow take steps as they grow: twice the length, about twice the function calls."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from shardforge.sql.execute.expressions import membership
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids, values
from shardforge.sql.types.registry import type_by_oid
from shardforge.sql.types.values import Array, keys_of
from tests.inprocess import run, run_script, running_node, session_of

GROWTH_MAX = 2.5

TEXTS: dict[str, Callable[[int], str]] = {
    "sum": lambda n: f"SELECT {' + '.join(['1'] * n)}",
    "text": lambda n: "SELECT " + " || ".join(["'a'"] * n),
    "union": lambda n: " UNION ALL ".join(f"SELECT {i}" for i in range(n)),
    "or": lambda n: f"SELECT {' OR '.join(f'{i} = 1' for i in range(n))}",
    "case": lambda n: f"SELECT CASE 1 {' '.join(f'WHEN {i} THEN 1' for i in range(n))} END",
    "values": lambda n: f"VALUES {', '.join(f'({i}, 1)' for i in range(n))}",
    "in": lambda n: f"SELECT 1 IN ({', '.join(map(str, range(n)))})",
}


async def calls(work: Awaitable[object], within: str = "") -> int:
    """How many functions are called for it, in the modules whose names begin so."""
    count = 0
    jobs = asyncio.all_tasks() - {asyncio.current_task()}  # the node's jobs run by the clock, so more on a busy machine

    def called(frame: Any, event: str, _arg: Any) -> None:
        nonlocal count
        if event in ("call", "c_call") and frame.f_globals.get("__name__", "").startswith(within):
            count += asyncio.current_task() not in jobs

    sys.setprofile(called)
    try:
        await work
    finally:
        sys.setprofile(None)
    return count


async def dropped_one_by_one(session: Session) -> None:
    for number in range(20):
        await run(session, f"DROP TABLE many.t{number}")


@pytest.fixture
def room_to_recurse():
    """Binding 300 operators takes nearly all of Python's default limit. A server raises it too."""
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(2 * limit)
    yield
    sys.setrecursionlimit(limit)


@pytest.mark.usefixtures("room_to_recurse")
async def test_long_texts(session: Session) -> None:
    for name, text in TEXTS.items():
        await run(session, text(10))
        short, long = [await calls(run(session, text(n))) for n in (150, 300)]
        assert long < GROWTH_MAX * short, (name, short, long)


@pytest.mark.parametrize(
    ("way", "few", "many", "growth_max"), [("cascade", 60, 120, GROWTH_MAX), ("one by one", 40, 160, 2.4)]
)
async def test_dropping_tables(session: Session, way: str, few: int, many: int, growth_max: float) -> None:
    """Many at once cost as many are dropped; one costs as much among many as among few, but for the node's own work."""
    counts = []
    for tables in (few, many):
        await run(session, "CREATE SCHEMA many")
        await run(session, "BEGIN")
        for number in range(tables):
            await run(session, f"CREATE TABLE many.t{number} (id serial PRIMARY KEY)")
        await run(session, "COMMIT")
        if way == "one by one":
            counts.append(await calls(dropped_one_by_one(session)))
        cascade = await calls(run(session, "DROP SCHEMA many CASCADE"))
        if way == "cascade":
            counts.append(cascade)
    assert counts[1] < growth_max * counts[0], counts


OBJECTS = """
    CREATE TYPE many.e{n} AS ENUM ('a');
    CREATE DOMAIN many.d{n} AS many.e{n};
    CREATE FUNCTION many.f{n}(a many.e{n}) RETURNS boolean LANGUAGE sql IMMUTABLE RETURN true;
    CREATE TABLE many.t{n} (e many.e{n} CHECK (many.f{n}(e)));
    CREATE POLICY p ON many.t{n} USING (many.f{n}(e));
    CREATE COLLATION many.c{n} FROM "C"
"""


async def test_statements_about_all_functions_and_types_of_a_schema(session: Session) -> None:
    statements = ["GRANT ALL ON ALL FUNCTIONS IN SCHEMA many TO r", "DROP OWNED BY r", "DROP SCHEMA many CASCADE"]
    await run(session, "CREATE ROLE r")
    counts = []
    for objects in (40, 120):
        await run_script(session, "CREATE SCHEMA many;" + ";".join(OBJECTS.format(n=n) for n in range(objects)))
        counts.append([await calls(run(session, text), "shardforge.sql") / objects for text in statements])
    assert all(many < 1.25 * few for few, many in zip(*counts, strict=True)), counts


async def test_changes_of_a_table_with_many_partitions() -> None:
    counts = []
    for parts in (40, 120):
        async with running_node() as node:
            session = session_of(node)
            await run(session, "CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id)")
            for n in range(parts):
                await run(session, f"CREATE TABLE p{n} PARTITION OF p FOR VALUES IN ({n})")
            await run(session, "CREATE TABLE child (id int REFERENCES p ON DELETE CASCADE)")
            statements = ["INSERT INTO p VALUES (1)", "UPDATE p SET id = 2", "DELETE FROM p"]
            counts.append([await calls(run(session, text), "shardforge.sql") / parts for text in statements])
    assert all(many < 1.25 * few for few, many in zip(*counts, strict=True)), counts


async def test_a_long_list_of_parameters_is_converted_once(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    """A driver sends small numbers as smallint, where the column is an integer."""
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, k int)")
    await run(session, "INSERT INTO t SELECT g, g FROM generate_series(1, 300) g")
    made: list[int] = []
    for module in (membership, values):
        monkeypatch.setattr(module, "keys_of", lambda items, key: made.append(len(items)) or keys_of(items, key))
    names = ", ".join(f"${number}" for number in range(1, 201))
    prepared = session.prepare(f"SELECT count(*) FROM t WHERE k IN ({names})", (oids.INT2,) * 200)
    assert prepared is not None
    rows, _ = await session.fetch_all(await session.run(prepared, range(200)))
    assert [tuple(row) for row in rows] == [(199,)]
    assert made == [200]
    await session.finish_implicit()


async def test_an_array_parameter_is_cast_once_for_all_rows() -> None:
    async with running_node() as node:
        session = session_of(node)
        text = "SELECT count(*) FROM generate_series(1, 300) g WHERE g = ANY($1::int[])"
        prepared = session.prepare(text, (type_by_oid(oids.INT2).array,))
        found = []

        async def count(array: Array | None) -> None:
            rows, _ = await session.fetch_all(await session.run(prepared, [array]))
            found.append(rows[0][0])

        short, long = [await calls(count(Array(range(1, n + 1))), "shardforge.sql") for n in (100, 200)]
        await count(None)
        await session.finish_implicit()
    assert found == [100, 200, 0]
    assert long - short < 100 * 20, (short, long)


async def test_changing_columns_reads_no_unrelated_tables(session: Session) -> None:
    migration = (
        "BEGIN; COMMENT ON TABLE t0 IS 'first'; ALTER TABLE t0 ADD a int DEFAULT 1; ALTER TABLE t0 RENAME a TO b;"
        "ALTER TABLE t0 ALTER b TYPE bigint; ALTER TABLE t0 DROP b; ROLLBACK"
    )
    counts = []
    for numbers in (range(10), range(10, 100)):
        await run_script(session, ";".join(f"CREATE TABLE t{n} (id serial PRIMARY KEY)" for n in numbers))
        await run_script(session, migration)
        counts.append(await calls(run_script(session, migration), "shardforge.sql.ddl"))
    assert counts[1] < counts[0] + 90, counts


async def test_a_new_column_does_not_search_the_others_for_references(session: Session) -> None:
    counts = []
    for width in (10, 110):
        columns = ", ".join(f"c{n} int DEFAULT {n}" for n in range(width))
        await run_script(session, f"CREATE TABLE t{width} ({columns}); ALTER TABLE t{width} ADD a int")
        counts.append(await calls(run(session, f"ALTER TABLE t{width} ADD b int"), "shardforge.sql.stored.references"))
    assert counts[1] < counts[0] + 100, counts
