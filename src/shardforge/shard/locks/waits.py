"""Everyone who waits for a lock on one node: for a row, a table or an advisory lock, from any process.

A cycle among these waits is broken at the moment it closes; `txn.deadlock` finds those that span nodes. Advisory locks
outlive transactions, so sessions hold them. In the graph a session is its negated process id, and it waits for its
transaction.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import TxnId
from shardforge.shard.locks.deadlock import Edge, choose_victim, find_cycle
from shardforge.shard.locks.locks import LockStrength, LockTable


class Wait:
    """One transaction's wait for one lock."""

    def __init__(
        self,
        txn: TxnId,
        began_us: int,
        kind: str,
        blockers: Callable[[bool], Iterable[TxnId]],
        fail: Callable[[DatabaseError], None],
        may_overtake: Callable[[], bool] | None = None,
        overtake: Callable[[], None] | None = None,
    ) -> None:
        """`kind` is PostgreSQL's name of the wait event. The argument of `blockers` is `LockTable.blockers`' `every`.

        A wait that is blocked only by other waiters may offer to `overtake` them, which ends a deadlock without a
        victim.
        """
        self.txn = txn
        self.began_us = began_us
        self.kind = kind
        self.blockers = blockers
        self.fail = fail
        self.may_overtake = may_overtake
        self.overtake = overtake
        self.number = 0
        self.table: LockTable | None = None

    def edge(self) -> Edge:
        """The wait as a search for deadlocks sees it now."""
        overtakes = self.may_overtake is not None and self.may_overtake()
        return Edge(self.txn, list(self.blockers(False)), self.number, self.began_us, overtakes)


class LockWaits:
    """The waits of one node."""

    def __init__(self) -> None:
        self._waits: dict[TxnId, list[Wait]] = {}
        self.numbered: dict[int, Wait] = {}
        """All waits by their numbers, oldest first."""
        self.last_number = 0
        self.begun = asyncio.Event()
        """Set whenever a wait begins."""
        self.deadlocks = 0
        self.away: dict[TxnId, int] = {}
        """The transactions of this process that may wait for a table or an advisory lock in other processes."""
        self.transaction_of: Callable[[int], TxnId | None] = lambda process_id: None
        """Gives the open transaction of a session of this process."""

    def __len__(self) -> int:
        """How many transactions wait."""
        return len(self._waits)

    async def wait(
        self, table: LockTable, key: bytes, txn: TxnId, strength: LockStrength, timeout_ms: int, began_us: int = 0
    ) -> None:
        """Return once a row's lock is held; a cancellation withdraws the request. Raises: 40P01, 55P03."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        withdraw = self.enqueue(table, key, txn, strength, txn, began_us, partial(_settle, future))
        timer = loop.call_later(timeout_ms / 1000, _settle, future, lock_timeout()) if timeout_ms else None
        try:
            await future
        finally:
            if timer is not None:
                timer.cancel()
            withdraw()

    def enqueue(
        self,
        table: LockTable,
        key: bytes,
        holder: TxnId,
        strength: LockStrength,
        txn: TxnId,
        began_us: int,
        done: Callable[[DatabaseError | None], None],
    ) -> Callable[[], None]:
        """Queue a request that the table has refused, and return the function that withdraws it.

        `holder` is the transaction or its session. `done` gets None when the lock is granted, or else the error.
        """

        def withdraw() -> None:
            if self.end(wait):
                table.cancel(waiter)

        def finish(error: DatabaseError | None) -> None:
            withdraw()
            done(error)

        waiter = table.enqueue(key, holder, strength, lambda: finish(None))
        kind = "advisory" if holder < 0 else "transactionid"
        wait = Wait(txn, began_us, kind, lambda every: table.blockers(waiter, every=every), finish)
        wait.table = table
        self.begin(wait)
        return withdraw

    def lose(self, table: LockTable, error: DatabaseError) -> None:
        """Fail all waits in a lock table that is being given up."""
        lost = [wait for wait in self.numbered.values() if wait.table is table]
        for wait in lost:  # an ended wait stays in the table's queue, so that nobody behind it is granted the lock
            self.end(wait)
        for wait in lost:
            wait.fail(error)

    def begin(self, wait: Wait) -> None:
        """Enter a wait, and break the deadlocks that it closes on this node. It may be their victim."""
        self.last_number += 1
        wait.number = self.last_number
        self.numbered[wait.number] = wait
        self._waits.setdefault(wait.txn, []).append(wait)
        self.begun.set()
        while cycle := find_cycle([wait.txn], self.edges):
            self.resolve(choose_victim(cycle), [edge.waiter for edge in cycle])

    def end(self, wait: Wait) -> bool:
        """Remove a wait. Return False if it was removed before."""
        if self.numbered.pop(wait.number, None) is None:
            return False
        own = self._waits[wait.txn]
        own.remove(wait)
        if not own:
            del self._waits[wait.txn]
        return True

    def resolve(self, victim: Edge, cycle: list[TxnId]) -> None:
        """End a deadlock at one of its waits, unless that wait is over."""
        wait = self.numbered.get(victim.number)
        if wait is None or wait.txn != victim.waiter:
            return
        if victim.overtakes and wait.overtake is not None:
            wait.overtake()
            return
        self.deadlocks += 1
        wait.fail(_deadlock(cycle, wait.txn))
        self.end(wait)

    def of(self, txn: TxnId) -> Sequence[Wait]:
        """The waits of a transaction on this node."""
        return self._waits.get(txn, ())

    def edges(self, waiter: TxnId) -> list[Edge]:
        """The waits of a transaction or a session, as far as this node knows them."""
        if waiter >= 0:
            return [wait.edge() for wait in self.of(waiter)]
        txn = self.transaction_of(-waiter)
        return [] if txn is None else [Edge(waiter, [txn], 0, 0, False)]

    @contextmanager
    def elsewhere(self, txn: TxnId) -> Iterator[None]:
        """Within this block, a search for deadlocks looks for the transaction's waits in every process."""
        self.away[txn] = self.away.get(txn, 0) + 1
        try:
            yield
        finally:
            self.away[txn] -= 1
            if not self.away[txn]:
                del self.away[txn]


def _settle(future: asyncio.Future[None], error: DatabaseError | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)


def lock_timeout() -> TransactionError:
    """The error of a wait that has lasted for `lock_timeout`."""
    return TransactionError("canceling statement due to lock timeout", "55P03")


def _deadlock(cycle: list[TxnId], victim: TxnId) -> TransactionError:
    first = cycle.index(victim)
    cycle = [txn for txn in cycle[first:] + cycle[:first] if txn >= 0]
    steps = zip(cycle, [*cycle[1:], cycle[0]], strict=True)
    return TransactionError(
        "deadlock detected",
        "40P01",
        detail="\n".join(
            f"Transaction {txn} waits for a lock; blocked by transaction {blocker}." for txn, blocker in steps
        ),
        hint="See server log for query details.",
    )


def cycle_of(error: DatabaseError) -> list[TxnId]:
    """The transactions of the deadlock that an error reports, the victim first; none for any other error.

    The error may have come from another process, and then only its text tells them.
    """
    if error.sqlstate != "40P01" or not isinstance(error, TransactionError):
        return []
    return [TxnId(int(txn)) for txn in re.findall(r"Transaction (\d+) waits", error.detail)]
