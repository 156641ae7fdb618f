"""Serves requests for transaction numbers (PostgreSQL-style ids), in the controller's process.

The service keeps no authoritative state in memory. Each response comes from a transaction on the meta shard, so even a
former controller responds correctly. The work is done in one process only so that many requests can share a commit.

A *cut* gives one number to all unnumbered row versions up to a timestamp (`counter`). One background job *settles* the
numbers of ended transactions, by moving their outcomes from the counter into the history. Another *thins* the old
history, by merging many entries into one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import INFINITY, META_SHARD, Timestamp, TxnId, incarnation_of
from shardforge.ports import Clock
from shardforge.rpc.calls import Calls
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.internal import transact
from shardforge.txn.numbers import counter as rules
from shardforge.txn.numbers import history
from shardforge.txn.numbers.calls import ASSIGN, ENTRIES, HAS_TIMED, NEXT, RUNNING, SNAPSHOT, STATUS, Status
from shardforge.txn.numbers.counter import COUNTER_KEY, Counter, Entry, Snapshot, counter_of

SETTLE_SECONDS: Final = 0.25
THIN_SECONDS: Final = 600.0
EXACT_HISTORY_US: Final = 24 * 3600 * 1_000_000
EXACT_HISTORY_NUMBERS: Final = 1_000_000
"""The history stays exact for the last day, and for at least this many numbers."""
THIN_BATCH_ENTRIES: Final = 400
_TRANSIENT_SQLSTATES: Final = ("40001", "40003", "57P01")
"""Errors that concern the controller's process rather than the caller. They are reported as 57P03 instead."""


class _Batch:
    """The requests that share one commit of the counter."""

    def __init__(self) -> None:
        self.cuts: list[Timestamp] = []
        self.txns: list[TxnId] = []


class NumberService:
    """The number service of one incarnation of a process."""

    def __init__(self, coordinator: Coordinator, calls: Calls, clock: Clock) -> None:
        self._coordinator = coordinator
        self._clock = clock
        self._waiting: tuple[_Batch, asyncio.Task[Counter]] | None = None
        self._write_lock = asyncio.Lock()
        self._has_work = asyncio.Event()
        calls.answer(ASSIGN, partial(self._answer, self._assign))
        calls.answer(ENTRIES, partial(self._answer, self._entries))
        calls.answer(NEXT, partial(self._answer, self._next))
        calls.answer(SNAPSHOT, partial(self._answer, self._snapshot))
        calls.answer(STATUS, partial(self._answer, self._status))

    async def _answer[A, R](self, handler: Callable[[A], Awaitable[R]], request: A) -> R:
        try:
            self._coordinator.membership.check()
            return await handler(request)
        except DatabaseError as error:
            if error.sqlstate not in _TRANSIENT_SQLSTATES:
                raise
            raise _interrupted() from error

    async def _counter(self) -> Counter | None:
        return counter_of(await self._coordinator.read_latest(COUNTER_KEY))

    async def _ensure_counter(self) -> Counter:
        return await self._counter() or await self._advance(Timestamp(0))

    # ---- new numbers -----------------------------------------------------------------------------

    async def _advance(self, cut: Timestamp, *txns: TxnId) -> Counter:
        """Return the counter once it has a cut at or after `cut`, and numbers for `txns`."""
        if self._waiting is None:
            batch = _Batch()
            self._waiting = batch, self._coordinator.tasks.spawn(self._commit(batch))
        batch, task = self._waiting
        batch.cuts.append(cut)
        batch.txns += txns
        await asyncio.wait({task})
        if task.cancelled():
            raise _interrupted()
        return task.result()

    async def _commit(self, batch: _Batch) -> Counter:
        async def write(transaction: Transaction) -> Counter:
            before = await history.locked_counter(transaction)
            cuts = sorted(cut for cut in batch.cuts if cut > before.cut)
            counter, new_cuts = rules.advanced(before, cuts[:1] + cuts[-1:], batch.txns)
            history.store(transaction, counter, new_cuts)
            return counter

        async with self._write_lock:
            self._waiting = None
            try:
                return await transact(self._coordinator, write)
            finally:
                self._has_work.set()

    async def _ensure_cut(self, timestamp: Timestamp) -> Counter:
        counter = await self._counter()
        return counter if counter is not None and counter.cut >= timestamp else await self._advance(timestamp)

    async def _assign(self, txn: TxnId) -> int:
        """Assign a number. A new cut ensures that it is above the numbers of all rows committed so far."""
        counter = await self._advance(await self._coordinator.oracle.next(), txn)
        return next(number for number, owner in counter.unsettled.items() if owner == txn)

    async def _entries(self, timestamps: list[Timestamp]) -> list[Entry]:
        oracle = self._coordinator.oracle
        if timestamps[-1] > oracle.last:  # a lock can return bulk-loaded rows before their reserved timestamp
            await oracle.reach(timestamps[-1])
        while (found := await transact(self._coordinator, partial(history.entries_for, timestamps))) is None:
            await self._advance(await oracle.next())
        return found

    async def _next(self, timestamp: Timestamp) -> int:
        return (await self._ensure_cut(timestamp)).next

    # ---- outcomes --------------------------------------------------------------------------------

    async def _snapshot(self, timestamp: Timestamp) -> Snapshot:
        async def read_at_snapshot(reader: Transaction) -> tuple[Counter | None, Collection[int]]:
            reader.snapshots.pin(timestamp)
            reader.snapshot = timestamp
            counter = counter_of(await reader.get(COUNTER_KEY))
            return counter, () if counter is None else await history.commits_among(reader, counter.unsettled)

        current = await self._ensure_cut(timestamp)
        then, committed = await transact(self._coordinator, read_at_snapshot)
        if then is None or not then.is_whole or then.floor != current.floor:
            return rules.NOTHING_ENDED
        statuses = await self._statuses({n: txn for n, txn in then.unsettled.items() if n not in committed})
        aborted = [number for number, status in statuses.items() if status is Status.ABORTED]
        later = await transact(self._coordinator, partial(history.up_to_cut, timestamp=then.cut + 1))
        return rules.snapshot_of(then, timestamp, min(entry for entry in later if entry.is_cut), {*committed, *aborted})

    async def _status(self, number: int) -> Status:
        counter = await self._ensure_counter()
        if number >= counter.next:
            return Status.FUTURE
        return (await self._statuses({number: counter.unsettled.get(number)}))[number]

    async def _statuses(self, txns: Mapping[int, TxnId | None]) -> dict[int, Status]:
        """Return the statuses of assigned numbers. `txns` maps each to its transaction, or to None if it is settled."""

        async def read(reader: Transaction) -> dict[int, Status]:
            counter = counter_of(await reader.get(COUNTER_KEY))
            assert counter is not None, "it has given the numbers"
            commits, found = await history.commits_among(reader, txns), {}
            for number, txn in txns.items():
                if number in commits:
                    found[number] = Status.COMMITTED
                elif number in counter.unsettled:
                    found[number] = Status.ABORTED if txn in ended else Status.RUNNING
                elif await reader.get(rules.aborted_key(number)) is not None:
                    found[number] = Status.ABORTED
                else:
                    found[number] = Status.FORGOTTEN if number < counter.oldest else Status.COMMITTED
            return found

        ended = await self._ended_among([txn for txn in txns.values() if txn is not None])
        return await transact(self._coordinator, read) if txns else {}

    async def _ended_among(self, txns: Collection[TxnId]) -> set[TxnId]:
        """Return those of `txns` that have ended. Such a transaction has aborted unless the next snapshot sees its
        commit.

        The transactions of an unresponsive process do not count as ended, because they may still commit. Those of a
        process that was declared dead do, because it can commit only what already had its timestamp (rule R8).
        """
        if not txns:
            return set()
        coordinator, membership = self._coordinator, self._coordinator.membership
        await membership.refresh()
        owners = sorted({incarnation_of(txn) for txn in txns})
        running: dict[int, set[TxnId]] = {owner: set() for owner in owners if owner not in membership.roster}
        if running:
            await coordinator.oracle.reach(INFINITY)

        async def ask(owner: int) -> None:
            listed = await membership.calls.to_process(owner, RUNNING, None)
            running[owner] = set(listed)

        if tasks := [coordinator.tasks.spawn(ask(owner)) for owner in owners if owner not in running]:
            await asyncio.wait(tasks)
        return {txn for txn in txns if incarnation_of(txn) in running and txn not in running[incarnation_of(txn)]}

    # ---- jobs ------------------------------------------------------------------------------------

    def jobs(self) -> list[Job]:
        """Return the controller's jobs.

        Requires: the catalog exists, since a new cluster's counter is created with it.
        """
        thin = partial(self.thin, EXACT_HISTORY_US, EXACT_HISTORY_NUMBERS, THIN_BATCH_ENTRIES)
        return [
            Job("transaction ids", Lifetime.CONTROLLER, self._settle, self._wait_for_work, at_once=True),
            Job("old transaction ids", Lifetime.CONTROLLER, thin, THIN_SECONDS),
        ]

    async def _wait_for_work(self) -> None:
        await self._has_work.wait()
        await self._clock.sleep(SETTLE_SECONDS)

    async def _settle(self) -> None:
        async def read(reader: Transaction) -> tuple[dict[int, Timestamp], set[int]]:
            seen = counter_of(await reader.get(COUNTER_KEY))
            unsettled = {} if seen is None else seen.unsettled
            commits = await history.commits_among(reader, unsettled)
            return commits, {number for number, txn in unsettled.items() if txn in ended and number not in commits}

        self._has_work.clear()
        coordinator = self._coordinator
        if META_SHARD in coordinator.frozen:
            return
        counter = await self._counter()
        if counter is None or not counter.is_whole:
            self._has_work.set()
            await self._finish_timed_numbers()
        if counter is not None and counter.unsettled:
            self._has_work.set()
            ended = await self._ended_among(counter.unsettled.values())
            commits, aborted = await transact(coordinator, read)
            if commits or aborted:
                await transact(coordinator, partial(history.settle, commits, aborted))

    async def _finish_timed_numbers(self) -> None:
        """Set `is_whole` once no transaction with a timestamp-derived number is running.

        No such transaction can start after the counter exists.
        """

        async def write(transaction: Transaction) -> None:
            history.store(transaction, replace(await history.locked_counter(transaction), is_whole=True))

        await self._ensure_counter()
        others = await self._coordinator.membership.calls.everywhere(HAS_TIMED, None)
        if not any(others.values()):
            await self._coordinator.oracle.reach(INFINITY)
            await transact(self._coordinator, write)

    async def thin(self, kept_us: int, kept_numbers: int, together: int) -> None:
        """Thin the entries older than both `kept_us` and `kept_numbers`, merging `together` entries into one."""
        counter = await self._counter()
        if counter is not None and counter.next - counter.oldest > kept_numbers:
            step = partial(history.thin, together, self._coordinator.oracle.ago(kept_us), counter.next - kept_numbers)
            while await transact(self._coordinator, step):
                continue


def _interrupted() -> ConsensusError:
    return ConsensusError("the controller was interrupted", hint="Try again in a moment.")
