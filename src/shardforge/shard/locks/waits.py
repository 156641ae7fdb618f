"""Tracks all lock waits on one node, for rows, tables and advisory locks, on behalf of any process.

A bounded local search breaks a cycle among these waits as soon as it forms. `txn.deadlock` finds the cycles that span
nodes or exceed that bound. Advisory locks outlive transactions, so they are held by sessions. In the waits-for graph, a
session is identified by its negated process id, and has an edge to its transaction.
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

SEARCH_WAITS_MAX: Final = 16
SEARCH_HOLDERS_MAX: Final = 8
"""The local search follows at most `SEARCH_WAITS_MAX` waits, and this many holders for each."""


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
        """`kind` is PostgreSQL's name for the wait event. `overtake` moves the request to the head of its queue.

        `name_of` maps a lock's owner to its transaction or session, or to 0 if it has none.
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
        """Return all conflicting holders, and all conflicting waiters ahead of this one."""
        return list(filter(None, map(self._name_of, self.request.queue.blockers(self.request))))

    def may_overtake(self) -> bool:
        """Whether the request is queued and no holder blocks it."""
        request = self.request
        return request.is_queued and not request.queue.is_held_against(request.owner, request.mode)

    def edge(self, holders_max: int | None = None) -> Edge:
        """Return the wait's current edges in the waits-for graph."""
        request, overtakes = self.request, self.may_overtake()
        blockers: list[TxnId] = []
        if overtakes:
            waiters = map(self._name_of, request.queue.conflicting_waiters(request, every=False))
            # All owners without a transaction map to 0, so skip this waiter's own id to avoid an edge to itself.
            blockers += [waiter for waiter in waiters if waiter != self.txn]
        elif request.is_queued:
            holders = islice(request.queue.holders_against(request.owner, request.mode), holders_max)
            blockers += filter(None, map(self._name_of, holders))
        return Edge(self.txn, blockers, self.number, self.began_us, overtakes)

    def group(self) -> int:
        """Return an id shared by this node's waits that are blocked by the same holders, or 0."""
        request, queue = self.request, self.request.queue
        if not request.is_queued or self.may_overtake() or queue.holds_conflicting(request.owner, request.mode):
            return 0
        return queue.number << 4 | request.mode


class LockWaits:
    """The waits of one node."""

    def __init__(self) -> None:
        self._waits: dict[TxnId, list[Wait]] = {}
        self.numbered: dict[int, Wait] = {}
        """All waits by number, oldest first."""
        self.unsearched: dict[int, Wait] = {}
        """The waits that may have formed a cycle since `txn.deadlock` last drained this collection."""
        self._suspects: dict[int, Wait] = {}
        """The waits from which the local search still has to start. Breaking one deadlock may form another."""
        self._is_searching = False
        self._last_number = 0
        self.begun = asyncio.Event()
        """Set whenever a wait begins."""
        self.deadlocks = 0
        self.away: dict[TxnId, int] = {}
        """This process's transactions that may be waiting for a table or an advisory lock in other processes."""
        self.transaction_of: Callable[[int], TxnId | None] = lambda process_id: None
        """Returns the open transaction of a session in this process."""

    def __len__(self) -> int:
        """Return the number of waiting transactions."""
        return len(self._waits)

    async def wait(
        self, table: LockTable, key: bytes, txn: TxnId, strength: LockStrength, timeout_ms: int, began_us: int = 0
    ) -> None:
        """Wait until a row lock is granted. Cancellation withdraws the request. Raises: 40P01, 55P03."""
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
        """Queue a request that the table could not grant, and return a function that withdraws it.

        `holder` is the transaction or its session. `done` is called with None when the lock is granted, or with the
        error.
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
        """Fail all waits in a lock table that is being discarded."""
        lost = [wait for wait in self.numbered.values() if wait.table is table]
        for wait in lost:  # end all waits first. They stay queued, so that no later waiter is granted the lock
            self.end(wait)
        for wait in lost:
            wait.fail(error)

    def begin(self, wait: Wait) -> None:
        """Register a wait, and break any local deadlocks that it forms. The new wait may be the victim."""
        self._last_number += 1
        wait.number = self._last_number
        self.numbered[wait.number] = wait
        self._waits.setdefault(wait.txn, []).append(wait)
        self.begun.set()
        wait.request.queue.number = wait.request.queue.number or wait.number
        wait.request.on_change = partial(self._search_from, wait)
        self._search_from(wait)

    def _search_from(self, wait: Wait) -> None:
        self.unsearched[wait.number] = self._suspects[wait.number] = wait
        if self._is_searching:
            return
        self._is_searching = True
        try:
            while self._suspects:
                suspect = self._suspects.popitem()[1]
                while self._needs_search(suspect) and (cycle := self._cycle_near(suspect.txn)):
                    self.resolve(choose_victim(cycle), [edge.waiter for edge in cycle])
        finally:
            self._is_searching = False

    def _needs_search(self, wait: Wait) -> bool:
        """Whether a deadlock search from this wait is needed.

        No search is needed in the common case of one blocking holder that is not itself waiting on this node.
        """
        request = wait.request
        if wait.table is None or len(request.queue.holders) != 1 or wait.may_overtake():
            return True
        [holder] = request.queue.holders
        return bool(holder < 0 or holder in self._waits)

    def _cycle_near(self, start: TxnId) -> list[Edge]:
        waits_left = SEARCH_WAITS_MAX

        def edges_of(waiter: TxnId) -> list[Edge]:
            nonlocal waits_left
            waits = self.of(waiter)[:waits_left]
            waits_left -= len(waits)
            return [wait.edge(SEARCH_HOLDERS_MAX) for wait in waits] + self.session_edges(waiter)

        return next(find_cycles([start], edges_of), [])

    def end(self, wait: Wait) -> bool:
        """Remove a wait. Return False if it was already removed."""
        if self.numbered.pop(wait.number, None) is None:
            return False
        self.unsearched.pop(wait.number, None)
        wait.request.on_change = None
        txn_waits = self._waits[wait.txn]
        txn_waits.remove(wait)
        if not txn_waits:
            del self._waits[wait.txn]
        return True

    def resolve(self, victim: Edge, cycle: list[TxnId]) -> None:
        """Break a deadlock at the victim's wait, unless that wait has already ended."""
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
        """Return the edge from a local session to its open transaction, if the waiter is such a session."""
        txn = self.transaction_of(-waiter) if waiter < 0 else None
        return [] if txn is None else [Edge(waiter, [txn], 0, 0, False)]

    @contextmanager
    def elsewhere(self, txn: TxnId) -> Iterator[None]:
        """Within this context, deadlock detection looks for the transaction's waits in every process."""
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
    """Return the error for a wait that exceeded `lock_timeout`."""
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
    """Return the transactions in the deadlock that an error reports, victim first, or [] for any other error.

    They are parsed from the error's text, because the error may have come from another process.
    """
    if error.sqlstate != "40P01" or not isinstance(error, TransactionError):
        return []
    return [TxnId(int(txn)) for txn in re.findall(r"Transaction (\d+) waits", error.detail)]
