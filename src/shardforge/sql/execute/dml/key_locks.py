"""Locks the unique keys that updated rows release and acquire (rule R11).

An UPDATE locks all its rows before it computes any new value, with the NO KEY UPDATE lock that suffices if no key
changes. PostgreSQL works row by row, and takes the right strength immediately. So if the first row must wait for a key,
this executor holds the later rows and PostgreSQL does not. That would cause an extra deadlock if the key's holder wants
one of those rows.

Before such a wait, the statement therefore releases the row locks that PostgreSQL would not hold yet. After the wait it
reacquires them, and is retried if one of those rows has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Sequence
from itertools import dropwhile
from typing import NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.shard.calls.locks import PLAIN
from shardforge.sql.execute.context import BATCH_ROWS, Run
from shardforge.sql.execute.operators.locking import Restart
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.lock_batches import locked_intents
from shardforge.txn.locking import is_worth_locking_ahead, lock_via_leader, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, Locked
from shardforge.txn.statement_locks import NEW, ask_ahead

type GivenBack = dict[bytes, HeldLock]


class KeyChange(NamedTuple):
    """The keys that the update of one locked row must lock exclusively."""

    row: bytes
    old: list[bytes]
    """The unique entries that the row loses. If a foreign key can reference one, the row key is listed first."""
    new: list[bytes]
    """The keys that the row acquires, which must be vacant."""


class FirstLocks:
    """Remembers up to BATCH_ROWS of a statement's row locks, across its attempts, so that it can release them for a
    wait.
    """

    def __init__(self, *, has_savepoint: bool) -> None:
        """`has_savepoint` means that the statement rolls back its writes when it is retried."""
        self._has_savepoint = has_savepoint
        self._before: dict[bytes, HeldLock | None] = {}
        """The lock that the transaction held on each row before the statement, in locking order."""
        self._changes = 0

    def note(self, keys: Collection[bytes], transaction: Transaction) -> None:
        """Record that the statement is about to lock these rows."""
        before, early = self._before, transaction.row_locks.last_by_key
        self._changes = transaction.writes.changes
        for key in keys:
            if key not in before and len(before) < BATCH_ROWS:
                before[key] = early[1] if early is not None and early[0] == key else transaction.locks.get(key)

    def can_release(self, transaction: Transaction) -> bool:
        """Whether the statement can still be retried, and its row locks have not been escalated to spans."""
        can_restart = self._has_savepoint or transaction.writes.changes == self._changes
        return can_restart and transaction.row_locks.spans is None

    def give_back(self, transaction: Transaction, first: bytes, kept: Container[bytes]) -> GivenBack:
        """Release the rows from `first` onwards, except those that were written or are in `kept`."""
        given: GivenBack = {}
        for key in each(list(dropwhile(first.__ne__, self._before))):
            held = transaction.locks.get(key)
            if held is not None and key not in kept and not transaction.has_changed(key):
                given[key] = held
                set_back(transaction, key, self._before[key])
        return given


def note_first_locks(keys: Collection[bytes], run: Run) -> None:
    """Record the keys in the statement's `FirstLocks`, which exists only if the statement can modify keys."""
    first_locks: FirstLocks | None = run.memo.get(FirstLocks)
    if first_locks is not None:
        first_locks.note(keys, run.transaction)


async def lock_keys(changes: Sequence[KeyChange], run: Run) -> bytes | None:
    """Lock all keys. Can raise Restart.

    Returns None on success. Otherwise it returns the first new key that is occupied, and the statement must fail.
    """
    transaction = run.transaction
    first_locks: FirstLocks | None = None if run.in_after_work else run.memo.get(FirstLocks)
    had_locks_ahead = transaction.row_locks.has_ahead
    try:
        await _request_ahead(changes, transaction)
        if first_locks is not None and first_locks.can_release(transaction):
            return await _lock_row_by_row(changes, first_locks, transaction)
        # Lock the rows before the entries. A row whose write was already flushed to its shard needs a separate request,
        # which would release the entry locks that `_request_ahead` obtained.
        rows = [one.row for one in changes if one.row in one.old]
        entries = [key for one in changes for key in one.old if key != one.row]
        await transaction.lock(rows + entries, LockStrength.UPDATE, WaitPolicy.LEAVING)
        return await transaction.lock_new([key for one in changes for key in one.new])
    finally:
        if not had_locks_ahead:
            transaction.row_locks.drop_ahead()


async def lock_for_removal(rows: Sequence[bytes], run: Run) -> None:
    """Lock rows that leave their table other than by DELETE. Can raise Restart."""
    await lock_keys([KeyChange(row, [row], []) for row in rows], run)


async def _request_ahead(changes: Sequence[KeyChange], transaction: Transaction) -> None:
    if not transaction.coordinator.is_alone:
        await ask_ahead(transaction, {key: NEW for one in each(changes) for key in one.old + one.new})


async def _lock_row_by_row(changes: Sequence[KeyChange], first: FirstLocks, transaction: Transaction) -> bytes | None:
    keep_locked: set[bytes] = set()
    own_intents: dict[bytes, bytes | None] = {}
    if transaction.streamed is not None:
        keys = [key for one in each(changes) for key in one.old + one.new]
        own_intents = await locked_intents(transaction, keys, LockStrength.UPDATE)
    for position, (row, old, new) in enumerate(each(changes)):
        for key, policy in [(key, WaitPolicy.LEAVING) for key in old] + [(key, WaitPolicy.NEW) for key in new]:
            if key != row:
                keep_locked.add(row)
            if key in own_intents:
                locked = Locked(key, granted=True, value=own_intents[key], changed=False)
            else:
                locked = await lock_without_waiting(transaction, key, policy)
            released = None if locked.granted else first.give_back(transaction, row, keep_locked)
            if released is not None:
                wait_policy = WaitPolicy.FOUND if key == row and row in released else policy
                locked = await lock_via_leader(transaction, key, LockStrength.UPDATE, wait_policy)
            if policy is WaitPolicy.NEW and locked.value is not None:
                return key
            keep_locked.add(key)  # the statement may also have looked up a row under a new key
            if released is not None:
                await _take_again(released, transaction)
                await _request_ahead(changes[position:], transaction)
        keep_locked.add(row)
    await transaction.settle_locks()
    return None


async def lock_without_waiting(transaction: Transaction, key: bytes, policy: WaitPolicy) -> Locked:
    """Lock a key exclusively. The result is not granted if another transaction holds the key."""
    locked = try_lock_row(transaction, key, LockStrength.UPDATE, policy)
    return locked or await lock_via_leader(transaction, key, LockStrength.UPDATE, policy, may_wait=False)


async def _take_again(given: GivenBack, transaction: Transaction) -> None:
    """Reacquire the released locks. Raises Restart if any of the rows has changed."""
    wanted = {key: PLAIN[held.strength] for key, held in each(given.items())}
    for key, held in each(given.items()):
        if not transaction.row_locks.has_ahead and is_worth_locking_ahead(transaction, key, wanted[key]):
            await ask_ahead(transaction, wanted)
        del wanted[key]
        locked = try_lock_row(transaction, key, held.strength, WaitPolicy.FOUND)
        locked = locked or await lock_via_leader(transaction, key, held.strength, WaitPolicy.FOUND)
        if not locked.granted or transaction.locks[key].version != held.version:
            raise Restart
