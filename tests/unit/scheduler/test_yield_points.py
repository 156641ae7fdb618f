"""Loops over many things give others their turns: each yield is counted, whatever the time."""

from __future__ import annotations

import random
from decimal import Decimal
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.scheduler import yielding
from shardforge.scheduler.chunks import SHORT, sorted_keys
from shardforge.server.pgwire import backend, output
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.operators.sorting import Descending, Order
from shardforge.sql.execute.ordering import SLOW_SORT_BATCH, order_of
from shardforge.sql.functions.textsearch import parser as textsearch_parser
from shardforge.sql.plan.explain.expressions import Namer
from shardforge.sql.types import oids
from shardforge.storage import mvcc
from shardforge.txn.writes import WriteBuffer, WriteMemory
from tests.inprocess import running_node
from tests.wire import TRUSTING, Wire, query
from tests.yields import Counting

COUNT = 5000


async def test_wide_rows_on_their_way_to_a_client_that_reads_fast(pacer: Counting) -> None:
    wide = ", ".join(["g"] * 1000)
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        yields = []
        for outputs in ("count(*)", "*"):
            with patch.object(output, "yield_point", wraps=yielding.yield_point) as yielded:
                await client.ask(query(f"SELECT {outputs} FROM (SELECT {wide} FROM generate_series(1, 60) g) x"))
            yields.append(yielded.call_count)
    assert yields[0] == 0
    assert yields[1] >= 60 * 1000 // backend.CELLS_PER_YIELD


def test_a_portion_of_a_scan(pacer: Counting) -> None:
    rows = iter([(b"%d" % number, b"") for number in range(COUNT)])
    found, more = mvcc.portion(rows, COUNT)
    assert (len(found), more) == (COUNT, True)
    assert pacer.yields >= COUNT // yielding.ROWS


def test_rows_are_sorted_by_keys_of_which_some_are_missing(pacer: Counting) -> None:
    column = tree.ColumnRef(ColumnId(1), oids.NUMERIC)
    sort = Order([tree.SortKey(column, descending=True, nulls_first=True)], {ColumnId(1): 0}).sort
    rows: list[Any] = [(Decimal(number % 7) or None,) for number in range(COUNT)]
    sort(rows, None)
    assert rows == [(None,)] * rows.count((None,)) + sorted([row for row in rows if row != (None,)], reverse=True)
    assert pacer.yields >= 3 * COUNT // yielding.ROWS


def test_what_compares_slowly_is_sorted_in_smaller_portions(pacer: Counting) -> None:
    order = list(order_of([Descending(number) for number in range(COUNT)]))
    assert order == list(range(COUNT))[::-1]
    assert pacer.yields >= COUNT // SLOW_SORT_BATCH + COUNT // yielding.ROWS


@pytest.mark.parametrize("count", [0, 1, SHORT, SHORT + 1, 5 * SHORT + 7])
@pytest.mark.parametrize("order", ["ascending", "descending", "random"])
def test_many_keys_are_sorted_in_parts(pacer: Counting, count: int, order: str) -> None:
    expected = [b"%06d" % number for number in range(count)]
    keys = random.Random(count).sample(expected, count) if order == "random" else expected
    assert sorted_keys(keys[::-1] if order == "descending" else keys) == expected
    assert pacer.yields >= 2 * (count // SHORT) - 1


def test_a_long_condition_as_text(pacer: Counting) -> None:
    one = tree.Const(1, oids.INT4)
    text = Namer({}, None, shows_constants=True).of(tree.BoolOp("or", (one,) * COUNT))
    assert text.count(" OR ") == COUNT - 1
    assert pacer.yields >= COUNT


def test_writes_that_have_become_intents_are_forgotten(pacer: Counting) -> None:
    writes = WriteBuffer(WriteMemory(1 << 30))
    keys = [b"%d" % number for number in range(COUNT)]
    for key in keys:
        writes.set(key, b"")
    writes.became_intents([(key, b"") for key in keys], keys)
    assert not writes.values
    assert pacer.yields >= COUNT // yielding.ROWS


def test_the_pattern_of_text_search_is_made_on_a_thread(pacer: Counting, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(textsearch_parser, "_patterns", {})
    for _ in range(2):
        assert [token.text for token in textsearch_parser.tokens("a b")] == ["a", " ", "b"]
    assert pacer.threads == 1


def test_rows_of_many_columns(pacer: Counting) -> None:
    encoders = [lambda value: b"%d" % value] * 1000
    backend.data_rows([tuple(range(1000))] * 50, encoders, [])
    assert pacer.yields >= 50 * 1000 // (backend.CELLS_PER_YIELD + 1000)
