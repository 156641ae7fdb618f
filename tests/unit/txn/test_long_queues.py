"""A wait, its grant or cancel, and the search for deadlocks cost as many lines in a long queue as in a short."""

from __future__ import annotations

import asyncio
import sys
from contextlib import contextmanager, suppress
from itertools import cycle
from types import SimpleNamespace

import pytest

from shardforge.errors import TransactionError
from shardforge.ids import COUNTER_BITS
from shardforge.shard.locks.locks import LockStrength, LockTable
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode, TableLocks
from shardforge.txn.deadlock import DeadlockSearch

KS, S, NKU, _, U = LockStrength
READ, WRITE, INDEX, DDL = (TableLockMode(number) for number in (1, 3, 5, 8))

QUEUES = {
    "updates": ("row", [NKU], None, [NKU], False),
    "updates behind a delete": ("row", [KS, NKU], None, [U, *[NKU] * 1000], False),
    "every strength": ("row", [U], None, [NKU, KS, S, U, S], False),
    "deletes beside many children": ("row", [], KS, [U], False),
    "children that update their parent": ("row", [NKU], KS, [NKU], True),
    "children that delete their parent": ("row", [], KS, [U], True),
    "waiters for spans": ("row", [U], None, [KS], False),
    "advisory locks": ("advisory", [], S, [U, S, S], False),
    "readers behind DDL": ("table", [], READ, [DDL, *[READ] * 1000], False),
    "every mode": ("table", [DDL], None, list(TableLockMode), False),
    "readers that write": ("table", [INDEX], READ, [WRITE], True),
}
"""The kind, the modes of single holders, of a crowd of holders and of the waiters, and whether those are the crowd."""


@contextmanager
def counted_lines():
    counted, before = SimpleNamespace(lines=0), sys.gettrace()

    def count(*_):
        counted.lines += 1
        return count

    sys.settrace(lambda frame, *_: count if frame.f_globals.get("__name__", "").startswith("shardforge") else None)
    try:
        yield counted
    finally:
        sys.settrace(before)


def search_of(waits):
    handlers = {}
    calls = SimpleNamespace(
        answer=lambda method, handler: handlers.update({method.name: handler}),
        to_process=lambda _, method, argument: handlers[method.name](1, argument),
    )
    membership = SimpleNamespace(calls=calls, incarnation=1, roster={1: 1, 2: 2})
    return DeadlockSearch(SimpleNamespace(live={}, lone={}, waits=waits), membership)


async def lines_each(name, count):
    kind, single, crowd, wanted, upgrades = QUEUES[name]
    rows, tables = LockTable(in_turn=kind == "advisory"), TableLocks()
    held = single + ([] if crowd is None else [crowd] * count)
    owners = [LockOwner() for _ in range(len(held) + (0 if upgrades else count))]
    for number, owner in enumerate(owners):
        owner.transaction = (1 << COUNTER_BITS) + number

    async def take(owner, mode):
        if kind == "table":
            await tables.acquire(owner, 1, mode)
        elif not rows.acquire(b"key", owner.transaction, mode):
            await tables.waits.wait(rows, b"key", owner.transaction, mode, 0)

    def release(owner):
        rows.release(b"key", owner.transaction)
        tables.release_all(owner)

    async def use(owner, mode):
        with suppress(TransactionError, asyncio.CancelledError):
            await take(owner, mode)
        release(owner)

    with counted_lines() as counted:
        for owner, mode in zip(owners, held, strict=False):
            await take(owner, mode)
        tasks = list(map(asyncio.create_task, map(use, owners[-count:], cycle(wanted))))
        await asyncio.sleep(0)
        assert len(tables.waits) + tables.waits.deadlocks >= count - 1
        await search_of(tables.waits).search([wait.txn for wait in tables.waits.numbered.values()])
        for task in tasks[:0:-3]:
            task.cancel()
        await asyncio.sleep(0)
        for owner in owners[:-count]:
            release(owner)
        await asyncio.gather(*tasks)
    assert not len(rows)
    assert not tables.is_used(1)
    return counted.lines / count


@pytest.mark.interpreted
@pytest.mark.parametrize("count", [150, pytest.param(1000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", QUEUES)
async def test_many_waiters_cost_no_more_each_than_a_few(name, count):
    few = max(10, 4 * len(set(QUEUES[name][3])))  # each mode in a queue has a cost
    assert await lines_each(name, count) < 1.6 * await lines_each(name, few)
