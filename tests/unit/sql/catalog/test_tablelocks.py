"""Table locks: PostgreSQL's conflicts, first come first served, deadlocks over tables and rows."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest

from shardforge.errors import DatabaseError
from shardforge.ids import TxnId
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode, TableLocks
from tests.inprocess import run
from tests.locks import begin_waiting, until_blocked
from tests.refusals import fails_with

M = TableLockMode
T = 1


def transactions(count):
    """Owners with transactions, the oldest first."""
    owners = [LockOwner() for _ in range(count)]
    for number, owner in enumerate(owners, start=1):
        owner.transaction = TxnId(number)
    return owners


CONFLICTS = """
ACCESS_SHARE            .......X
ROW_SHARE               ......XX
ROW_EXCLUSIVE           ....XXXX
SHARE_UPDATE_EXCLUSIVE  ...XXXXX
SHARE                   ..XX.XXX
SHARE_ROW_EXCLUSIVE     ..XXXXXX
EXCLUSIVE               .XXXXXXX
ACCESS_EXCLUSIVE        XXXXXXXX
"""


@pytest.mark.parametrize("line", CONFLICTS.strip().splitlines())
def test_conflicts_are_those_of_the_manual(line: str):
    name, row = line.split()
    for held, mark in zip(M, row, strict=True):
        locks = TableLocks()
        assert locks.try_acquire(LockOwner(), T, held)
        assert locks.try_acquire(LockOwner(), T, M[name]) is (mark == ".")


async def test_a_waiter_is_served_in_turn_and_nobody_overtakes_it():
    locks, a, b, c = TableLocks(), LockOwner("a"), LockOwner("b"), LockOwner("c")
    order: list[str] = []

    async def take(owner: LockOwner, mode: M) -> None:
        await locks.acquire(owner, T, mode)
        order.append(str(owner.name))

    await take(a, M.ACCESS_SHARE)
    exclusive = asyncio.create_task(take(b, M.ACCESS_EXCLUSIVE))
    await asyncio.sleep(0)
    late = asyncio.create_task(take(c, M.ACCESS_SHARE))
    await asyncio.sleep(0)
    assert order == ["a"]
    locks.release_all(a)
    await exclusive
    assert not late.done()
    locks.release_all(b)
    await late
    assert order == ["a", "b", "c"]
    locks.release_all(c)
    assert list(locks.held()) == []


async def test_a_holder_asking_for_more_does_not_wait_behind_others():
    locks, a, b = TableLocks(), LockOwner(), LockOwner()
    await locks.acquire(a, T, M.ACCESS_SHARE)
    waiting = asyncio.create_task(locks.acquire(b, T, M.ACCESS_EXCLUSIVE))
    await asyncio.sleep(0)
    await asyncio.wait_for(locks.acquire(a, T, M.ROW_EXCLUSIVE), 1)
    locks.release_all(a)
    await waiting


async def test_nowait_and_timeout_leave_nothing_behind():
    locks, a, b = TableLocks(), LockOwner(), LockOwner()
    await locks.acquire(a, T, M.EXCLUSIVE)
    for options in ({"nowait": True}, {"timeout_ms": 1}):
        with fails_with("55P03"):
            await locks.acquire(b, T, M.EXCLUSIVE, **options)
    locks.release_all(a)
    assert list(locks.held()) == []


async def test_upgrades_of_two_owners_are_a_deadlock():
    locks, (a, b) = TableLocks(), transactions(2)
    await locks.acquire(a, T, M.ACCESS_SHARE)
    await locks.acquire(b, T, M.ACCESS_SHARE)
    waiting = asyncio.create_task(locks.acquire(a, T, M.ACCESS_EXCLUSIVE))
    await asyncio.sleep(0)
    with fails_with("40P01"):
        await locks.acquire(b, T, M.ACCESS_EXCLUSIVE)
    locks.release_all(b)
    await waiting


async def test_the_oldest_in_a_cycle_of_waiters_alone_goes_ahead_of_them():
    locks, (b, a, c, d) = TableLocks(), transactions(4)
    await locks.acquire(a, 1, M.ACCESS_SHARE)
    await locks.acquire(b, 2, M.ACCESS_SHARE)
    waiting = [
        asyncio.create_task(locks.acquire(owner, table, mode))
        for owner, table, mode in ((c, 1, M.ACCESS_EXCLUSIVE), (d, 2, M.ACCESS_EXCLUSIVE), (a, 2, M.ACCESS_SHARE))
    ]
    await asyncio.sleep(0)
    await locks.acquire(b, 1, M.ACCESS_SHARE)  # it waits for c, which waits for a, which waits for d, which waits for b
    for owner, task in ((b, waiting[1]), (d, waiting[2]), (a, waiting[0])):
        assert not task.done()
        locks.release_all(owner)
        await task


async def test_a_granted_waiter_blocks_nobody_before_it_resumes():
    locks, (a, b, c) = TableLocks(), transactions(3)
    await locks.acquire(a, T, M.ACCESS_EXCLUSIVE)
    second = asyncio.create_task(locks.acquire(b, T, M.ACCESS_EXCLUSIVE))
    await asyncio.sleep(0)
    locks.release_all(a)  # b is granted, and has not run yet
    third = asyncio.create_task(locks.acquire(c, T, M.ACCESS_SHARE))
    await second
    await asyncio.sleep(0)
    assert not third.done()
    locks.release_all(b)
    await third


@pytest.mark.parametrize("row_first", [True, False])
async def test_a_cycle_over_a_row_and_a_table_is_found(one, two, row_first: bool):
    await run(one, "CREATE TABLE r (a int PRIMARY KEY, b int)")
    await run(one, "INSERT INTO r VALUES (1, 0)")
    await run(one, "CREATE TABLE t (a int)")
    for session in (one, two):
        await run(session, "BEGIN")
    await run(one, "UPDATE r SET b = 1 WHERE a = 1")
    await run(two, "ALTER TABLE t ADD COLUMN b int")
    first, second = (two, "UPDATE r SET b = 2 WHERE a = 1"), (one, "SELECT * FROM t")
    if not row_first:
        first, second = second, first
    waiting = asyncio.create_task(run(*first))
    await until_blocked(first[0], waiting)
    results = await asyncio.wait_for(asyncio.gather(_settled(run(*second), second[0]), _settled(waiting, first[0])), 5)
    assert sorted(results) == ["", "40P01"]


async def _settled(work: Awaitable[object], session: object) -> str:
    """'' or the SQLSTATE; a failed transaction is rolled back so that the other can go on."""
    try:
        await work
    except DatabaseError as error:
        await run(session, "ROLLBACK")  # type: ignore[arg-type]
        return error.sqlstate
    return ""


async def test_a_statement_sees_the_table_as_the_ddl_it_waited_for_left_it(one, two):
    await run(one, "CREATE TABLE t (a int)")
    await run(one, "BEGIN")
    await run(one, "ALTER TABLE t ADD COLUMN b int DEFAULT 7")
    waiting = await begin_waiting(two, "INSERT INTO t (a) VALUES (1)")
    await run(one, "COMMIT")
    await waiting
    assert await run(two, "SELECT a, b FROM t") == [(1, 7)]


async def test_tables_that_others_may_not_read_are_counted():
    locks, a, b = TableLocks(), LockOwner("a"), LockOwner("b")
    await locks.acquire(a, T, M.ACCESS_SHARE)
    await locks.acquire(a, 2, M.ACCESS_EXCLUSIVE)
    waiting = asyncio.create_task(locks.acquire(b, T, M.ACCESS_EXCLUSIVE))
    await asyncio.sleep(0)
    assert locks.exclusive == 1
    locks.release_since(a, {T: 1 << M.ACCESS_SHARE})
    assert locks.exclusive == 0
    locks.release_all(a)
    await waiting
    assert locks.exclusive == 1
    locks.release_all(b)
    assert locks.exclusive == 0
