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


FIELDS: Final = {
    "numeric": ("1", "1.0", "-1", "20", "NaN", ""),
    "text": ("a", "B", "b", '""', "ab", ""),
    'text COLLATE "en-x-icu"': ("a", "B", "b", '""', "ab", ""),
    "text COLLATE caseless": ("a", "A", "B", "b", ""),
    "tsvector": ("b", "aaaa", "a:1", "c", ""),
}


@pytest.mark.parametrize("sharding", ["range", "hash"])
@pytest.mark.parametrize("field", FIELDS)
async def test_a_comparison_of_composites_finds_the_rows_of_a_scan(session: Session, field: str, sharding: str) -> None:
    dice = Random(f"{field} {sharding}")
    values = [f"({first},{second})" for first in ("-1", "0", "7", "") for second in FIELDS[field]]
    index = dice.choice(("btree (v)", "btree (v DESC)", "btree (v record_image_ops, id)", "hash (v)"))
    await run_script(
        session,
        f"""CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TYPE pair AS (a int, b {field}); CREATE TABLE t (id serial, v pair) WITH (sharding = '{sharding}');
        INSERT INTO t (v) VALUES (NULL), {", ".join(f"('{value}')" for value in values)};
        CREATE INDEX ON t USING {index}; SET enable_seqscan = off""",
    )
    forms = [f"v {image}{operator} $1" for operator in COMPARISONS for image in ("", "*")]
    forms += ["$1 < v AND v <= $2", "v IN ($1, $2)", "v *= ANY (ARRAY[$1, $2, NULL])", "v <= ANY (ARRAY[$1, $2])"]
    forms += ["v *= $1 OR v = $2", "v < $1 OR v = $2", "v > $1 AND v > $2"]
    for form in forms:
        condition = form.replace("$1", "$1::text::pair").replace("$2", "$2::text::pair")
        for _ in range(4):
            operands = tuple(dice.choices([*values, None], k=form.count("$")))
            expected = await run(session, f"SELECT id FROM t WHERE ({condition})::int = 1 ORDER BY id + 0", operands)
            found = await run(session, f"SELECT id FROM t WHERE {condition} ORDER BY id + 0", operands)
            assert found == expected, (index, form, operands)


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_a_comparison_of_composites_reads_few_rows(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""CREATE TYPE pair AS (a int, b numeric); CREATE TYPE label AS (name text COLLATE "en-x-icu");
        CREATE TABLE t (v pair PRIMARY KEY, hashed pair, named label) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT (n, 1)::pair, (n, NULL)::pair, ROW(n)::label FROM generate_series(1, {ROWS}) n;
        CREATE INDEX ON t USING hash (hashed); CREATE INDEX ON t (named); ANALYZE t""",
    )
    counts = {
        "v = '(5,1.0)'::pair": 1,
        "v *= '(5,1.0)'::pair": 0,
        "v *= '(5,1)'::pair": 1,
        "v < (5, 1)::pair": 4,
        "(1498, 0)::pair <= v": 3,
        "hashed = '(5,)'::pair": 1,
        "hashed IN ('(5,)'::pair, '(6,)'::pair)": 2,
        "named = '(7)'::label": 1,
    }
    await check_counts(session, "t", counts, spare=1)
    await check_counts(session, "t a JOIN t b USING (hashed)", {"a.v = '(5,1)'::pair": 1}, spare=1)
    await run(session, "ALTER TYPE pair ADD ATTRIBUTE c int")
    await check_counts(session, "t", {"v = '(5,1,)'::pair": 1, "hashed = '(5,,)'::pair": 1}, spare=0)


async def test_rows_of_a_table_are_found_after_it_gains_a_column(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE shape (a int); CREATE TABLE t (v shape); CREATE INDEX ON t (v);
        INSERT INTO t SELECT ROW(n)::shape FROM generate_series(1, 400) n; ANALYZE t""",
    )
    await run(session, "ALTER TABLE shape ADD b int")
    await check_counts(session, "t", {"v = '(5,)'::shape": 1}, spare=0)
