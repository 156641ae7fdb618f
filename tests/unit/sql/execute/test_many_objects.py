"""What an ORM sends for some hundred objects costs a constant for each, and answers as the plain way does."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from shardforge.sql.bind import tree
from shardforge.sql.execute import accumulators
from shardforge.sql.execute.adaptive import race
from shardforge.sql.execute.expressions import compile_expression, keyed
from shardforge.sql.execute.operators import scans
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.txn.reader import Reader
from tests.inprocess import failure, run, run_script, running_node, session_of
from tests.unit.sql.execute.test_batched_reads import rows_read
from tests.unit.sql.execute.test_membership import INT4_EQUAL, Number

COLUMNS = (tree.ColumnRef(tree.ColumnId(1), oids.INT4), tree.ColumnRef(tree.ColumnId(2), oids.INT4))
LAYOUT = {column.column: place for place, column in enumerate(COLUMNS)}


def equal_to(values: tuple[Any, ...]) -> Any:
    parts = tuple(tree.Call(INT4_EQUAL, pair, oids.BOOL) for pair in zip(COLUMNS, values, strict=False))
    return parts[0] if len(parts) == 1 else tree.BoolOp("and", parts)


def case_and_or(keys: list[tuple[Any, ...]]) -> list[Any]:
    conditions = tuple(map(equal_to, keys))
    arms = tuple((condition, tree.Const(place, oids.INT4)) for place, condition in enumerate(conditions))
    return [
        compile_expression(one, LAYOUT) for one in (tree.Case(arms, None, oids.INT4), tree.BoolOp("or", conditions))
    ]


def test_the_arms_of_a_long_case_or_or_are_not_tried_in_turn() -> None:
    context = SimpleNamespace(params=[Number(n) for n in range(300)], computed={})
    case, either = case_and_or([(tree.Param(n, oids.INT4), tree.Const(1, oids.INT4)) for n in range(300)])
    Number.compared = 0
    for n in range(400):
        assert (case((n, 1), context), either((n, 1), context)) == ((n, True) if n < 300 else (None, False))
    assert Number.compared < 3_000


@pytest.mark.parametrize("width", [1, 2])
def test_arms_that_are_looked_up_answer_as_those_that_are_tried(width: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, places = Random(width), [tuple(range(at, at + width)) for at in range(0, 8 * width, width)]
    keys = [tuple(tree.Param(place, oids.INT4) for place in some) for some in places]
    looked_up = case_and_or(keys)
    monkeypatch.setattr(keyed, "CONDITIONS_MIN", 100)
    tried = case_and_or(keys)
    for nulls in (0, 0, 0.05, 0.1, 0.3, 1):
        params = [None if chance.random() < nulls else chance.randrange(4) for _ in range(8 * width)]
        context = SimpleNamespace(params=params, computed={})
        for row in product([None, *range(5)], repeat=2):
            assert [one(row, context) for one in looked_up] == [one(row, context) for one in tried], (row, params)


@asynccontextmanager
async def filled(rows: int) -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""SET shardforge.columnar = off;
            CREATE TABLE item (id int PRIMARY KEY, owner int, size int);
            INSERT INTO item SELECT n, n / 4, nullif(n % 3, 0) FROM generate_series(0, {rows - 1}) n""",
        )
        yield session


async def test_a_long_case_evaluates_what_the_plain_one_would() -> None:
    async with filled(4) as session:
        await run(session, "CREATE SEQUENCE s")
        arms = " ".join(f"WHEN nextval('s') = {n} THEN {n}" for n in (0, 0, 3, 0, 0, 0, 0, 0, 0))
        assert await run(session, f"SELECT CASE {arms} END") == [(3,)]
        arms = " ".join(f"WHEN id = {n} AND 6 / id = 3 THEN {n}" for n in range(1, 10))
        assert await run(session, f"SELECT CASE {arms} END FROM item ORDER BY id") == [(None,), (None,), (2,), (None,)]
        arms = " ".join(f"WHEN {n} THEN 6 / (id - 3)" for n in range(10))
        assert await run(session, f"SELECT CASE id {arms} END FROM item WHERE id = 1") == [(-3,)]
        assert (await failure(session, f"SELECT CASE id {arms} END FROM item")).sqlstate == "22012"


@pytest.mark.interpreted
async def test_distinct_values_of_small_groups_are_not_sorted(monkeypatch: pytest.MonkeyPatch) -> None:
    sorts, collection = [], accumulators._collection
    monkeypatch.setattr(accumulators, "_collection", lambda account: sorts.append(None) or collection(account))
    calls = (
        "count(DISTINCT size), count(DISTINCT id) FILTER (WHERE size = 1), array_agg(DISTINCT -size)::text,"
        " sum(DISTINCT id / 2) FILTER (WHERE size > 0), count(*) FILTER (WHERE size = 2)"
    )

    def expected(ids: range) -> tuple[Any, ...]:
        ones, twos = ([n for n in ids if n % 3 == size] for size in (1, 2))
        return 2, len(ones), "{-2,-1,NULL}", sum({n // 2 for n in ones + twos}), len(twos)

    async with filled(600) as session:
        by_owner = await run(session, f"SELECT {calls} FROM item GROUP BY owner ORDER BY owner")
        assert by_owner == [expected(range(first, first + 4)) for first in range(0, 600, 4)]
        assert not sorts
        for grouping in ("", "GROUP BY id >= 0"):
            assert await run(session, f"SELECT {calls} FROM item {grouping}") == [expected(range(600))]
        assert len(sorts) == 2, "300 values of the sum are too many for a set"


@pytest.mark.interpreted
async def test_children_in_the_order_of_their_ids_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = []
    monkeypatch.setattr(race, "FIRST_ENTRIES", 10)
    async with filled(600) as session:
        await run_script(session, "CREATE INDEX ON item (owner); ANALYZE item")
        owners = range(0, 50, 5)
        text = f"SELECT id, size FROM item WHERE owner IN ({', '.join(map(str, owners))}) ORDER BY id"
        assert "If that finds many rows" in str(await run(session, f"EXPLAIN {text}"))
        assert [row[0] for row in await run(session, text)] == [4 * owner + n for owner in owners for n in range(4)]
        for kind in Reader.__subclasses__():
            open_scan = kind.open_scan
            monkeypatch.setattr(
                kind, "open_scan", lambda *args, scan=open_scan, **more: spans.extend(args[1]) or scan(*args, **more)
            )
        assert await rows_read(session, text) == 4 * len(owners)
        assert len(spans) == len(owners)


@pytest.mark.interpreted
async def test_a_subquery_with_a_rival_index_reads_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    opened, pairs = [], scans.pairs
    async with filled(400) as session:
        await run_script(session, "CREATE INDEX ON item (owner); CREATE INDEX ON item (size); ANALYZE item")
        text = "SELECT EXISTS (SELECT FROM item WHERE owner = n AND size = 1 LIMIT 1) FROM generate_series(1, 120) n"
        assert "Rival index" in str(await run(session, f"EXPLAIN {text}"))
        monkeypatch.setattr(scans, "pairs", lambda *args, **more: opened.append(None) or pairs(*args, **more))
        assert await run(session, text) == [(n < 100,) for n in range(1, 121)]
        assert 0 < len(opened) < 5
