"""Indexes whose keys do not sort exactly as their values still answer comparisons, with the rows of a scan."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script
from tests.planting import findings_of
from tests.unit.sql.plan.test_index_operators import ROWS, check_counts

SETUP: Final = "CREATE EXTENSION ltree; CREATE EXTENSION cube; CREATE EXTENSION btree_gist"
COMPARISONS: Final = ("<", "<=", "=", ">=", ">")


def a_range(dice: Random) -> str:
    if dice.random() < 0.1:
        return "empty"
    lower = dice.randint(-3, 3)
    bounds = ["" if dice.random() < 0.15 else bound for bound in (lower, lower + dice.choice((0, 1, 2, 70, 10**9)))]
    return f"{dice.choice('[(')}{bounds[0]},{bounds[1]}{dice.choice('])')}"


def a_multirange(dice: Random) -> str:
    return "{" + ",".join(a_range(dice) for _ in range(dice.randint(0, 2))) + "}"


def a_path(dice: Random) -> str:
    return ".".join(dice.choices(("a", "a", "a0", "a_", "B", "b", "a" * 130), k=dice.randint(0, 3)))


def a_cube(dice: Random) -> str:
    numbers, count = ("-1", "0", "-0", "1", "1", "2", "900", "1e-9", "NaN", "Infinity", "-Infinity"), dice.randint(1, 2)
    return ",".join(f"({','.join(dice.choices(numbers, k=count))})" for _ in range(dice.randint(1, 2)))


def a_tid(dice: Random) -> str:
    return f"({dice.choice((0, 1, 255, 256, 2**32 - 1))},{dice.choice((0, 1, 255, 256, 65535))})"


INDEXES: Final = [
    ("int4range", "brin (v)", a_range),
    ("numrange", "gist (v)", a_range),
    ("nummultirange", "gist (v)", a_multirange),
    ("ltree", "gist (v)", a_path),
    ("ltree", "gist (tenant, v)", a_path),
    ("cube", "btree (v)", a_cube),
    ("cube", "btree (tenant, v DESC)", a_cube),
    ("tid", "btree (v)", a_tid),
    ("tid", "btree (tenant, v DESC)", a_tid),
    ("tid", "hash (v)", a_tid),
]


@pytest.mark.parametrize("sharding", ["range", "hash"])
@pytest.mark.parametrize(("kind", "index", "make"), INDEXES, ids=[f"{kind} {index}" for kind, index, _ in INDEXES])
async def test_a_comparison_finds_the_rows_of_a_scan(
    session: Session, kind: str, index: str, make: Callable[[Random], str], sharding: str
) -> None:
    dice = Random(f"{kind} {index} {sharding}")
    values = [make(dice) for _ in range(60)]
    rows = [f"({number}, {number % 2}, '{value}')" for number, value in enumerate(values)]
    await run_script(
        session,
        f"""{SETUP}; CREATE TABLE t (id int PRIMARY KEY, tenant int, v {kind}) WITH (sharding = '{sharding}');
        INSERT INTO t VALUES (-1, 1, NULL), {", ".join(rows[:30])}; CREATE INDEX searched ON t USING {index};
        INSERT INTO t VALUES {", ".join(rows[30:])}; SET enable_seqscan = off""",
    )
    tenant = "tenant = 1" if "tenant" in index else "true"
    for operator in COMPARISONS:
        for form in (f"v {operator} {{}}::{kind}", f"{{}}::{kind} {operator} v"):
            condition = form.format("$1::text")
            query = f"SELECT id FROM t WHERE {tenant} AND {{}} ORDER BY id + 0"
            plan = await run(session, "EXPLAIN " + query.format(form.format(f"'{values[0]}'")))
            assert any("Index Cond" in line and " v" in line.replace("(", " ").replace(".", " ") for (line,) in plan)
            for operand in (*dice.sample(values, 2), min(values, key=len), make(dice), None):
                if operator == "=" and "NaN" in str(operand):
                    continue  # as in PostgreSQL, the equality of cubes with NaN is not an equivalence
                expected = await run(session, query.format(f"({condition})::int = 1"), (operand,))
                assert await run(session, query.format(condition), (operand,)) == expected, (condition, operand)
    assert await findings_of(session.instance) == []


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_a_comparison_reads_few_rows(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""{SETUP}; CREATE TABLE t (id int PRIMARY KEY, during int4range, parts int4multirange, path ltree,
            box cube, place tid) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n, int4range(n, n + n % 20 + 1), int4multirange(int4range(n, n + 2)),
            text2ltree('top.' || 1000 + n), cube(n, n + n % 20), format('(%s,1)', n)::tid
            FROM generate_series(1, {ROWS}) n;
        CREATE INDEX ON t USING brin (during); CREATE INDEX ON t USING gist (parts);
        CREATE INDEX ON t USING gist (path); CREATE INDEX ON t (box); CREATE INDEX ON t (place); ANALYZE t;
        SET enable_seqscan = off""",
    )
    counts = {
        "during < '[5,11)'": 4,
        "during >= '[1498,1499)'": 3,
        "during <= 'empty'": 0,
        "parts <= '{[5,7)}'": 5,
        "parts > '{[1498,1500)}'": 2,
        "path < 'top.1005'": 4,
        "'top.2498' <= path": 3,
        "path <= ''": 0,
        "box < cube(5)": 4,
        "box > cube(1498)": 3,
        "place = '(7,1)'": 1,
        "place IN ('(7,1)', '(8,1)', '(8,2)')": 2,
        "place < '(5,1)'": 4,
        "place >= '(1498,1)'": 3,
    }
    await check_counts(session, "t", counts, spare=1)
