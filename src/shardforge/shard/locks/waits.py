"""Everyone who waits for a lock on one node: for a row, a table or an advisory lock, from any process.

A short search breaks a cycle among these waits at the moment it closes. `txn.deadlock` finds those that span nodes, or
that lie beyond its reach. Advisory locks outlive transactions, so sessions hold them. In the graph a session is its
negated process id, and it waits for its transaction.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any, Final

from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import TxnId
from shardforge.shard.locks.deadlock import Edge, choose_victim, find_cycles
from shardforge.shard.locks.locks import LockStrength, LockTable
from shardforge.shard.locks.queue import Request

REACH_WAITS: Final = 16
REACH_HOLDERS: Final = 8
"""The short search follows at most `REACH_WAITS` waits, and this many holders from each."""


class Wait:
    """One transaction's wait for one lock."""

    def __init__(
        self,
        txn: TxnId,
        began_us: int,
        kind: str,
        request: Request[Any],
        fail: Callable[[DatabaseError], None],
        overtake: Callable[[], None],
        name_of: Callable[[Any], TxnId] = TxnId,
    ) -> None:
        """`kind` is PostgreSQL's name of the wait event. `overtake` moves the request to the head of its queue.

        `name_of` gives the transaction or session of a lock's owner, or 0 if it has none.
        """
        self.txn = txn
        self.began_us = began_us
        self.kind = kind
        self.request = request
        self.fail = fail
        self.overtake = overtake
        self.number = 0
        self.table: LockTable | None = None
        self._name_of = name_of

    def blockers(self) -> list[TxnId]:
        """All conflicting holders, and all conflicting waiters before it."""
        return list(filter(None, map(self._name_of, self.request.queue.blockers(self.request))))

    def may_overtake(self) -> bool:
        """Whether it is queued, and no holder is in its way."""
        request = self.request
        return request.is_queued and not request.queue.is_held_against(request.owner, request.mode)

    def edge(self, holders_max: int | None = None) -> Edge:
        """The wait as a search for deadlocks sees it now."""
        request, overtakes = self.request, self.may_overtake()
        blockers: list[TxnId] = []
        if overtakes:
            waiters = map(self._name_of, request.queue.waiters_against(request, every=False))
            blockers += [waiter for waiter in waiters if waiter != self.txn]  # all without a transaction are 0
        elif request.is_queued:
            holders = islice(request.queue.holders_against(request.owner, request.mode), holders_max)
            blockers += filter(None, map(self._name_of, holders))
        return Edge(self.txn, blockers, self.number, self.began_us, overtakes)

    def group(self) -> int:
        """A number that it shares with the node's waits for the same holders, or 0."""
        request, queue = self.request, self.request.queue
        if not request.is_queued or self.may_overtake() or queue.holds_against(request.owner, request.mode):
            return 0
        return queue.number << 4 | request.mode


class LockWaits:
    """The waits of one node."""

    def __init__(self) -> None:
        self._waits: dict[TxnId, list[Wait]] = {}
        self.numbered: dict[int, Wait] = {}
        """All waits by their numbers, oldest first."""
        self.unsearched: dict[int, Wait] = {}
        """The waits that may have closed a cycle since `txn.deadlock` has last taken them from here."""
        self._suspects: dict[int, Wait] = {}
        """The waits from which the short search has yet to start. The end of one deadlock may close another."""
        self._is_searching = False
        self._last_number = 0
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
        wait = Wait(txn, began_us, kind, waiter.request, finish, partial(table.overtake, waiter))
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
        self._last_number += 1
        wait.number = self._last_number
        self.numbered[wait.number] = wait
        self._waits.setdefault(wait.txn, []).append(wait)
        self.begun.set()
        wait.request.queue.number = wait.request.queue.number or wait.number
        wait.request.on_change = partial(self._suspect, wait)
        self._suspect(wait)

    def _suspect(self, wait: Wait) -> None:
        self.unsearched[wait.number] = self._suspects[wait.number] = wait
        if self._is_searching:
            return
        self._is_searching = True
        try:
            while self._suspects:
                suspect = self._suspects.popitem()[1]
                while self._leads_on(suspect) and (cycle := self._cycle_near(suspect.txn)):
                    self.resolve(choose_victim(cycle), [edge.waiter for edge in cycle])
        finally:
            self._is_searching = False

    def _leads_on(self, wait: Wait) -> bool:
        """False in the usual case, which needs no search: the only holder is in the way, and waits for nothing here."""
        request = wait.request
        if wait.table is None or len(request.queue.holders) != 1 or wait.may_overtake():
            return True
        [holder] = request.queue.holders
        return bool(holder < 0 or holder in self._waits)

    def _cycle_near(self, start: TxnId) -> list[Edge]:
        left = REACH_WAITS

        def edges_of(waiter: TxnId) -> list[Edge]:
            nonlocal left
            waits = self.of(waiter)[:left]
            left -= len(waits)
            return [wait.edge(REACH_HOLDERS) for wait in waits] + self.session_edges(waiter)

        return next(find_cycles([start], edges_of), [])

    def end(self, wait: Wait) -> bool:
        """Remove a wait. Return False if it was removed before."""
        if self.numbered.pop(wait.number, None) is None:
            return False
        self.unsearched.pop(wait.number, None)
        wait.request.on_change = None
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
        if victim.overtakes:
            if wait.may_overtake():
                wait.overtake()
            return
        self.deadlocks += 1
        wait.fail(_deadlock(cycle, wait.txn))
        self.end(wait)

    def of(self, txn: TxnId) -> Sequence[Wait]:
        """The waits of a transaction on this node."""
        return self._waits.get(txn, ())

    def session_edges(self, waiter: TxnId) -> list[Edge]:
        """The edge to its transaction, if the waiter is a session of this process and has one."""
        txn = self.transaction_of(-waiter) if waiter < 0 else None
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
