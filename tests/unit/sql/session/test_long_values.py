"""A long VALUES is bound by the forms of its cells, and does what the same rows do when they are bound one by one."""

from __future__ import annotations

import random
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.bind import tree, walk
from shardforge.sql.parse import parse
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from tests.inprocess import failure, run, running_node, session_of

TABLE = """CREATE TABLE t (id int PRIMARY KEY, n numeric(6, 2), s varchar(4) DEFAULT 'd', at timestamptz, j jsonb,
    b bool, p positive, i interval(0), a int2[])"""
GOOD = {
    "n": ["1", "-2", "1.005", "-.5", "'3.14159'", "NULL", "2::int2", "1e2", "1 + 1", "1.25::numeric(2, 1)", "-1::int"],
    "s": ["'a'", "'it''s'", "''", "DEFAULT", "12", "E'\\n'", "'abcdef'::char(2)", "null", "'é,)'", "upper('x')"],
    "at": ["'2024-02-29'", "'2024-01-01 10:00'::timestamp", "DATE '2020-01-01'", "'2024-01-01'::timestamptz", "NULL"],
    "j": ["'{\"a\": 1.0}'", "'[1]'::json", "'null'::jsonb", "NULL"],
    "b": ["true", "FALSE", "'t'", "NULL", "1::bool"],
    "p": ["1", "'2'", "3::positive", "NULL"],
    "i": ["'1.6 s'", "'1'::interval hour", "NULL"],
    "a": ["'{1,2}'", "ARRAY[1, 2]", "'{3}'::int8[]", "NULL"],
}
BAD = [
    "'x'",
    "'abcde'",
    "100000",
    "-1",
    "true",
    "1 / 0",
    "nothing",
    "sum(1)",
    "9223372036854775808",
    "1::nothing",
    "$0",
]


def _is_listed(prepared: Prepared | None) -> bool:
    assert prepared is not None
    assert prepared.executable is not None
    return walk.has(prepared.executable.plan.root, tree.ListedRows)


async def _outcome(session: Session, text: str, *, by_rows: bool, types: Any = (), params: Any = ()) -> Any:
    """The parameters' types and the rows of a statement that is rolled back; or its error."""
    await run(session, "BEGIN")
    try:
        prepare, given = (session.prepare_parsed, parse(text)[0]) if by_rows else (session.prepare, text)
        prepared = await run_preemptible(prepare, given, types)  # after an error it may wait for the catalog
        assert prepared is not None
        rows, tag = await session.fetch_all(await session.run(prepared, params))
        return prepared.described_types, [(c.type, c.typmod) for c in prepared.columns or ()], repr(list(rows)), tag
    except DatabaseError as error:
        return error.sqlstate, error.message, error.position
    finally:
        await session.rollback()


async def test_random_lists_give_the_rows_and_errors_of_single_cells() -> None:
    rng, listed = random.Random(7), 0
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
        await run(session, TABLE)
        await run(session, "INSERT INTO t (id) VALUES (100), (101)")
        for _ in range(100):
            names = rng.sample(sorted(GOOD), 2)
            forms = [rng.sample(GOOD[name], rng.randint(1, 3)) for name in names]
            first = rng.choice((0, 0, 95))
            rows = [[str(first + n), *map(rng.choice, forms)] for n in range(17)]
            if rng.random() < 0.3:
                rng.choice(rows)[rng.randint(1, 2)] = rng.choice(BAD)
            values = "VALUES " + ", ".join(f"({', '.join(row)})" for row in rows)
            insert = f"INSERT INTO t (id, {', '.join(names)}) {values}"
            text = rng.choice(
                (
                    f"{insert} RETURNING *",
                    f"{insert} ON CONFLICT (id) DO UPDATE SET {names[0]} = excluded.{names[0]} RETURNING *",
                    f"UPDATE t SET s = 'ü' FROM ({values}) v (id, x, y) WHERE t.id = v.id RETURNING v.*",
                )
            )
            expected = await _outcome(session, text, by_rows=True)
            assert await _outcome(session, text, by_rows=False) == expected, text
            if len(expected) == 4:
                assert await _outcome(session, text, by_rows=False) == expected, text  # by the shared plan
                listed += _is_listed(session.prepare(text))
    assert listed > 50


async def test_other_rows_share_the_plan(session: Session) -> None:
    await run(session, "CREATE TABLE t (id serial PRIMARY KEY, n int, at date, seen timestamptz)")

    def insert(count: int, day: str) -> str:
        rows = [f"(DEFAULT, {'NULL' if n % count == 3 else n}, '{day}', now())" for n in range(count, 2 * count)]
        return f"INSERT INTO t VALUES {', '.join(rows)};"

    await run(session, insert(40, "2024-01-01"))
    misses = session.instance.telemetry.plan_cache_misses_total
    await run(session, insert(50, "2024-01-02"))
    assert session.instance.telemetry.plan_cache_misses_total == misses
    error = await failure(session, insert(50, "2024-13-01"))
    assert (error.sqlstate, error.position) == ("22008", 36)
    await run(session, insert(50, "today"))
    found = await run(session, "SELECT count(*), count(n), max(id) FROM t GROUP BY at ORDER BY at = current_date, at")
    assert found == [(40, 39, 40), (50, 49, 90), (50, 49, 140)]


async def test_parameters_get_their_types_by_column(session: Session) -> None:
    await run(session, "CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    await run(session, TABLE)
    rows = ", ".join(f"(${3 * n + 1}, ${3 * n + 2}::text, ${3 * n + 3})" for n in range(20))
    insert = f"INSERT INTO t (id, s, p) VALUES {rows} RETURNING *"
    params = [value for n in range(20) for value in (n, f"s{n}", n + 1)]
    declared = [oid for n in range(20) for oid in ((oids.INT2, oids.INT8, 0)[n % 3], 0, 0)]
    for text, types, given in (
        (insert, (), params),
        (insert, declared, params),
        (insert, declared, [*params[:-2], "too long", 1]),
        (insert, declared, [*params[:-1], 0]),
        (insert, [oids.BOOL], params),
        (insert.replace("$4,", "$2,"), (), params),
        (insert.replace("$4,", "$61,"), (), params),
        (f"INSERT INTO t (id, s) SELECT a, b FROM (VALUES {rows}) v (a, b, c) RETURNING *", [oids.INT4], params),
    ):
        found = await _outcome(session, text, by_rows=False, types=types, params=given)
        assert found == await _outcome(session, text, by_rows=True, types=types, params=given)
    assert _is_listed(session.prepare(insert))
    assert _is_listed(session.prepare(insert, declared))


async def test_rules_get_the_rows(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int)")
    await run(session, "CREATE TABLE log (id int)")
    await run(session, "CREATE RULE r AS ON INSERT TO t DO ALSO INSERT INTO log VALUES (-new.id)")
    await run(session, f"INSERT INTO t (id) VALUES {', '.join(f'({n})' for n in range(20))}")
    assert await run(session, "SELECT count(*), min(id) FROM log") == [(20, -19)]
