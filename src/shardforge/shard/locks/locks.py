"""Implements a shard leader's row locks, in PostgreSQL's four strengths. Locks are reentrant and upgradable.

`acquire` succeeds or fails immediately. `enqueue` queues a request and calls its `on_grant` when it is granted, so the
caller supplies any future. The table does not handle timeouts (callers use `cancel`), deadlocks (see `deadlock`) or
durability (the next leader rebuilds its table with a lock reclaim, rule R6).

Invariants: no two holders of a row conflict, unless a new leader has restored one of them with `impose`. No waiter
could be granted without overtaking a conflicting waiter ahead of it.

As in PostgreSQL, a request that conflicts with no holder is granted ahead of the queue. Otherwise a foreign key check
would wait for a DELETE that is itself waiting, and more transactions would deadlock. `PASSES_MAX` prevents a stream of
such requests from starving that DELETE.

Source: PostgreSQL 15, table 13.3 (row-level locks); src/backend/access/heap/README.tuplock.

PURE.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from shardforge.ids import TxnId
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each
from shardforge.shard.locks.queue import LockQueue, Request


class LockStrength(enum.IntEnum):
    """The row lock strengths, weakest first. Each conflicts with everything that the weaker ones conflict with."""

    KEY_SHARE = 0
    SHARE = 1
    NO_KEY_UPDATE = 2
    FOR_UPDATE = 3
    """Conflicts like UPDATE, but the holder has not deleted the row, so an INSERT of the same key need not wait."""
    UPDATE = 4


# Indexed by [held][wanted]: PostgreSQL's conflict table.
CONFLICTS: tuple[tuple[bool, ...], ...] = (
    (False, False, False, True, True),
    (False, False, True, True, True),
    (False, True, True, True, True),
    (True, True, True, True, True),
    (True, True, True, True, True),
)

_CONFLICT_BITS: Final = [sum(1 << held for held in range(len(row)) if row[held]) for row in CONFLICTS]
_STRENGTHS: Final = {1 << strength.value: strength for strength in LockStrength}
"""Maps a mode bit to its strength. A holder has one bit per row, that of its strongest lock."""
PASSES_MAX: Final = 32
"""How many requests may bypass a waiter after the holders that originally blocked it are gone."""

Hold = tuple[TxnId, LockStrength]


class Waiter:
    """A queued request for a row lock."""

    __slots__ = ("key", "request")

    def __init__(self, key: bytes, request: Request[TxnId]) -> None:
        self.key = key
        self.request = request


class LockTable:
    """All row locks of one shard's leader."""

    def __init__(self, *, in_turn: bool = False) -> None:
        """With `in_turn`, no request overtakes a conflicting waiter. PostgreSQL's advisory locks work this way."""
        self._in_turn = in_turn
        self._rows: KeyTable[Hold | LockQueue[TxnId]] = KeyTable()
        """A row with one holder and no waiters is stored as a plain `Hold`, without a queue."""
        self._last: Hold = (TxnId(0), LockStrength.KEY_SHARE)
        """The most recently created `Hold`. It is reused, so that all rows locked by a transaction share one tuple."""
        self.waiting = 0

    def __len__(self) -> int:
        """How many rows are locked."""
        return len(self._rows)

    def acquire(self, key: bytes, txn: TxnId, strength: LockStrength) -> bool:
        """Acquire the lock without waiting, or change nothing and return False."""
        rows = self._rows
        row = rows.get(key)
        if row is None:
            last = self._last
            if last[0] != txn or last[1] is not strength:
                last = self._last = (txn, strength)
            rows[key] = last
            return True
        if type(row) is tuple:
            holder, held = row
            if holder == txn:
                if strength > held:
                    rows[key] = (txn, strength)
                return True
            if CONFLICTS[held][strength]:
                return False
        return self._try_grant(self._queue_of(key), txn, strength)

    def _queue_of(self, key: bytes) -> LockQueue[TxnId]:
        row = self._rows[key]
        if isinstance(row, LockQueue):
            return row
        queue: LockQueue[TxnId] = LockQueue(_CONFLICT_BITS)
        _strengthen(queue, row[0], row[1])
        self._rows[key] = queue
        return queue

    def _try_grant(self, queue: LockQueue[TxnId], txn: TxnId, strength: int) -> bool:
        if queue.holders.get(txn, 0) >> strength:
            return True
        if queue.is_held_against(txn, strength):
            return False
        bypassed = queue.first_in_way(txn, strength) if queue.wanted else None
        if bypassed is not None:
            if self._in_turn or bypassed.passes >= PASSES_MAX:
                return False
            if not queue.waits_for_earlier_holder(bypassed):
                bypassed.passes += 1
        queue.hold(txn, 1 << strength)
        return True

    def overdue_waiter(self, key: bytes, txn: TxnId, strength: int) -> TxnId | None:
        """Return the waiter that this request must not bypass, because `PASSES_MAX` others already have, or None."""
        row = self._rows.get(key)
        if not isinstance(row, LockQueue) or row.holders.get(txn, 0) >> strength:
            return None
        bypassed = row.first_in_way(txn, strength)
        return bypassed.owner if bypassed is not None and bypassed.passes >= PASSES_MAX else None

    def impose(self, key: bytes, txn: TxnId, strength: LockStrength) -> None:
        """Grant a lock regardless of conflicts, for example because an earlier leader granted it."""
        if not self.acquire(key, txn, strength):
            _strengthen(self._queue_of(key), txn, strength)

    def are_free(self, keys: Sequence[bytes]) -> bool:
        """Whether none of the keys is locked."""
        return not self._rows.has_any(keys)

    def acquire_all(self, keys: Sequence[bytes], txn: TxnId, strength: LockStrength) -> None:
        """Lock keys for which `are_free` is true."""
        self._last = (txn, strength)
        self._rows.set_all(keys, self._last)

    def enqueue(self, key: bytes, txn: TxnId, strength: LockStrength, on_grant: Callable[[], None]) -> Waiter:
        """Queue a request that `acquire` has just refused."""
        queue = self._queue_of(key)
        request = Request(queue, txn, strength.value, on_grant)
        queue.add(request, queue.first_waiting_for(txn))
        self.waiting += 1
        return Waiter(key, request)

    def cancel(self, waiter: Waiter) -> None:
        """Withdraw a request, and grant the requests that it was blocking. An already granted request stays granted."""
        request = waiter.request
        if request.is_queued:
            request.queue.remove(request)
            self.waiting -= 1
            self._grant(waiter.key, request.queue)

    def overtake(self, waiter: Waiter) -> None:
        """Move a queued request to the head of its queue, to break a deadlock."""
        request, queue = waiter.request, waiter.request.queue
        queue.remove(request)
        queue.add(request, queue.first())
        self._grant(waiter.key, queue)

    def release(self, key: bytes, txn: TxnId) -> None:
        """Release the transaction's lock on the row, and grant the waiters that are now unblocked."""
        row = self._rows.get(key)
        if type(row) is tuple:
            if row[0] == txn:
                del self._rows[key]
        elif isinstance(row, LockQueue) and txn in row.holders:
            row.hold(txn, 0)
            self._grant(key, row)

    def downgrade(self, key: bytes, txn: TxnId, strength: LockStrength) -> None:
        """Downgrade the transaction's lock to a weaker strength, as after a rollback to a savepoint."""
        row = self._rows.get(key)
        if type(row) is tuple:
            if row[0] == txn:
                self._rows[key] = (txn, strength)
        elif isinstance(row, LockQueue) and txn in row.holders:
            row.hold(txn, 1 << strength.value)
            self._grant(key, row)

    def holds(self, key: bytes, txn: TxnId) -> LockStrength | None:
        """The strength that the transaction holds on the row."""
        row = self._rows.get(key)
        if row is None:
            return None
        if isinstance(row, LockQueue):
            return _STRENGTHS.get(row.holders.get(txn, 0))
        return row[1] if row[0] == txn else None

    def holders(self, key: bytes) -> Iterable[Hold]:
        """Return all holders of the row."""
        row = self._rows.get(key)
        if row is None:
            return ()
        return _holds(row) if isinstance(row, LockQueue) else (row,)

    def holders_against(self, key: bytes, txn: TxnId, strength: LockStrength) -> Iterable[TxnId]:
        """Return the other holders that conflict with a request, possibly twice.

        Do not change locks while iterating.
        """
        row = self._rows.get(key)
        if row is None:
            return ()
        if isinstance(row, LockQueue):
            return row.holders_against(txn, strength)
        return [row[0]] if row[0] != txn and CONFLICTS[row[1]][strength] else []

    def first_waiter(self, key: bytes) -> TxnId | None:
        """The transaction at the head of the row's queue."""
        row = self._rows.get(key)
        first = row.first() if isinstance(row, LockQueue) else None
        return None if first is None else first.owner

    def entries(self) -> Iterator[tuple[bytes, TxnId, LockStrength, bool]]:
        """Yield (key, transaction, strength, granted) for every lock and waiter. Other tasks may run between items."""
        for key in chain.from_iterable(map(each, map(list, self._rows.parts()))):
            row = self._rows.get(key)
            if isinstance(row, LockQueue):
                found = [(key, txn, strength, True) for txn, strength in _holds(row)]
                yield from found + [(key, one.owner, _STRENGTHS[1 << one.mode], False) for one in row.requests()]
            elif row is not None:
                yield key, row[0], row[1], True

    def _grant(self, key: bytes, queue: LockQueue[TxnId]) -> None:
        granted = queue.free() if queue.wanted else []
        for request in granted:
            queue.remove(request)
            _strengthen(queue, request.owner, request.mode)
        self.waiting -= len(granted)
        if not queue.wanted:
            if not queue.holders:
                del self._rows[key]
            elif len(queue.holders) == 1:
                self._rows[key] = _holds(queue)[0]
        for request in granted:
            request.on_turn()
        queue.report_change()

    def check(self) -> None:
        """Assert the table's invariant; for tests and simulation."""
        waiting = 0
        for key, row in self._rows.items():
            if not isinstance(row, LockQueue):
                continue
            assert row.holders, f"a row without a holder is kept: {key!r}"
            for txn, held in _holds(row):
                assert not row.is_held_against(txn, held), key
            for request in row.requests():
                waiting += 1
                assert not row.is_free(request), f"a waiter could go: {key!r}"
        assert waiting == self.waiting


def _strengthen(queue: LockQueue[TxnId], txn: TxnId, strength: int) -> None:
    queue.hold(txn, max(queue.holders.get(txn, 0), 1 << strength))


def _holds(queue: LockQueue[TxnId]) -> list[Hold]:
    return [(txn, _STRENGTHS[bit]) for txn, bit in queue.holders.items()]
