"""Rows count by their real size, and all statements of a process share one budget."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from dataclasses import replace
from decimal import Decimal

import pytest

from shardforge.errors import DatabaseError
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.execute.spilling import accounts
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.sql.execute.spilling.sizes import size_of, size_of_rows
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, LongObject
from shardforge.sql.types.values import Array, Range, Record
from shardforge.storage.spill import SpillSpace
from tests.inprocess import MEMORY, failure, run, running_node, session_of

MIB = 1 << 20


def text(number: int, letter: str = "x") -> str:
    return f"{number}{letter * 2000}"


VALUES = {
    "text": text,
    "text beyond ASCII": lambda n: text(n, "語"),
    "mostly NULL": lambda n: text(n) * 50 if n % 50 == 7 else None,
    "bytea": lambda n: text(n).encode(),
    "numeric": lambda n: Decimal(text(n, "1")),
    "stored jsonb": lambda n: Jsonb(None, f'"{text(n)}"'.encode()),
    "jsonb": lambda n: Jsonb({"a": [{"b": text(n)}, Decimal(n)]}),
    "long jsonb": lambda n: Jsonb(LongObject(LongList(map(str, range(300))), LongList(text(k) for k in range(300)))),
    "array": lambda n: Array([text(n), None]),
    "long array": lambda n: Array(f"{n} {k}" for k in range(600)),
    "record": lambda n: Record([Array([text(n)])], (1009,)),
    "range": lambda n: Range(2, text(n), text(n + 1)),
}


@pytest.mark.parametrize("kind", VALUES)
def test_the_size_of_rows_is_what_they_take(kind: str) -> None:
    tracemalloc.start()
    try:
        rows = [(n, VALUES[kind](n)) for n in range(3 if kind.startswith("long") else 100)]
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0.75 < size_of_rows(rows) / taken < 1.33


def test_a_document_may_be_deeper_than_calls_can_go() -> None:
    tree: list = [text(0)]
    for _ in range(5000):
        tree = [tree]
    assert size_of(Jsonb(tree)) > 5000 * 56 + 2000


def account_on(budget: Budget) -> Account:
    return Account(Allowance(1 << 40, budget, SpillSpace()))


def fill(account: Account) -> int:
    """The megabytes that it keeps before it has to spill."""
    kept = 0
    while not account.is_full:
        account.keep_bytes(MIB)
        kept += 1
    return kept


def test_each_operator_leaves_room_for_the_next_one() -> None:
    budget = Budget(96 * MIB)
    budget.users["caches"] = lambda: 32 * MIB
    held = [account_on(budget) for _ in range(3)]
    assert [fill(account) for account in held] == [33, 16, 8]
    held[0].close()
    del held[1]
    assert budget.usage() == {"caches": 32 * MIB, "statements": 8 * MIB}


def test_statements_get_some_memory_whatever_the_others_hold() -> None:
    budget = Budget(96 * MIB)
    budget.users["transactions"] = lambda: 200 * MIB
    assert fill(account_on(budget)) == 7


def test_a_single_row_may_be_larger_than_the_work_memory() -> None:
    account, row = Account(Allowance(MIB, Budget(), SpillSpace())), (Array([text(0)] * 1000),)
    account.hold([row])
    with pytest.raises(DatabaseError, match="out of memory"):
        account.hold([row])


@pytest.mark.interpreted
async def test_rows_that_cannot_be_spilled_wait_for_memory_and_then_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    budget = Budget(10 * MIB)
    first, second = account_on(budget), account_on(budget)
    first.hold_bytes(6 * MIB)
    waiting = asyncio.create_task(run_preemptible(second.hold_bytes, 6 * MIB))
    while budget.room >= 0:  # noqa: ASYNC110 - another task's
        await asyncio.sleep(0)
    assert not waiting.done()
    first.close()
    await waiting
    monkeypatch.setattr(accounts, "WAIT_SECONDS", 0.01)
    with pytest.raises(DatabaseError, match="out of memory") as raised:
        await run_preemptible(first.hold_bytes, 6 * MIB)
    assert (raised.value.sqlstate, "cluster.memory" in raised.value.detail) == ("53200", True)


async def test_a_node_short_of_memory_sorts_on_disk_and_gets_all_memory_back() -> None:
    async with running_node(replace(MEMORY, cluster=replace(MEMORY.cluster, memory=256 * MIB))) as node:
        session, budget = session_of(node), node.instance.budget
        budget.users["a large transaction"] = lambda: budget.limit
        wide = "SELECT g, to_jsonb(repeat('x', 10000) || g) AS j FROM generate_series(1, 4000) g"
        sort = f"SELECT count(j), max(g) FROM (SELECT * FROM ({wide} OFFSET 0) w ORDER BY -g OFFSET 0) s"
        assert await run(session, sort) == [(4000, 4000)]
        assert node.instance.spill.files > 0
        gathered = "SELECT cardinality(ARRAY(SELECT repeat('x', 10000) || g FROM generate_series(1, 4000) g))"
        assert (await failure(session, gathered)).sqlstate == "53200"
        metrics = node.metrics()
        assert metrics["memory_limit_bytes"] == 256 * MIB
        assert metrics["memory_bytes"].samples[("statements",)] == 0
        assert metrics["memory_bytes"].samples[("caches",)] == 40 * MIB


async def test_rows_that_a_subquery_could_not_keep_do_not_add_up_over_its_executions(session) -> None:
    await run(session, "CREATE TABLE t AS SELECT g AS n FROM generate_series(1, 300) g")
    session.context().work_memory = 40_000
    query = "SELECT sum((SELECT n FROM t WHERE n + g = 300)) FROM generate_series(1, 20) g"
    assert await run(session, query) == [(5790,)]


@pytest.mark.interpreted
async def test_a_sort_that_spills_draws_each_random_key_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shardforge.sql.execute.operators.sorting.TOP_ROWS_MAX", 10)
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE EXTENSION tsm_system_rows")
        await run(session, "CREATE TABLE t AS SELECT generate_series(1, 2500) n")
        session.context().work_memory = 10_000
        assert len(set(await run(session, "SELECT n FROM t TABLESAMPLE system_rows(2400)"))) == 2400


@pytest.mark.parametrize(
    "query",
    [
        "WITH r AS MATERIALIZED (SELECT repeat('v', n * 1000000) v FROM generate_series(1, 4) n) TABLE r",
        "WITH RECURSIVE r (v) AS (SELECT 'v' UNION ALL SELECT v || v FROM r WHERE length(v) < 4000000) TABLE r",
    ],
)
async def test_the_rows_of_with_are_freed_without_the_collector(session, query: str) -> None:
    statement = f"SELECT 1 FROM ({query}) q WHERE length(v) >= 4000000 LIMIT 1"
    await run(session, statement)  # the first run imports modules
    gc.disable()
    tracemalloc.start()
    try:
        assert await run(session, statement) == [(1,)]
        assert tracemalloc.get_traced_memory()[0] < MIB
    finally:
        tracemalloc.stop()
        gc.enable()
