"""Locks the unique keys that updated rows give up and get (rule R11).

An UPDATE locks all its rows before it computes any, with the strength for rows that keep their keys. PostgreSQL goes
row by row, and knows the right strength at once. So before a statement waits for a key, it gives back the locks that
PostgreSQL would not have yet. Afterwards it takes them again, and begins again if one of those rows has changed.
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
from shardforge.txn.locking import is_worth_locking_ahead, lock_in_turn, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, Locked
from shardforge.txn.statement_locks import NEW, ask_ahead

type GivenBack = dict[bytes, HeldLock]


class KeyChange(NamedTuple):
    """The keys that the change of one locked row has to hold alone."""

    row: bytes
    old: list[bytes]
    """The unique entries that it loses. The row's own key is the first, if others could refer to what it loses."""
    new: list[bytes]
    """The keys that must be vacant."""


class FirstLocks:
    """The first rows that a statement has locked to change them, in all its runs."""

    def __init__(self, *, has_savepoint: bool) -> None:
        """`has_savepoint`: the statement takes its writes back when it begins again."""
        self._has_savepoint = has_savepoint
        self._before: dict[bytes, HeldLock | None] = {}
        """How the transaction held each row before the statement, in the order of the locks."""
        self._changes = 0

    def note(self, keys: Collection[bytes], transaction: Transaction) -> None:
        """The statement is about to lock these rows."""
        before, early = self._before, transaction.row_locks.last_by_key
        self._changes = transaction.writes.changes
        for key in keys:
            if key not in before and len(before) < BATCH_ROWS:
                before[key] = early[1] if early is not None and early[0] == key else transaction.locks.get(key)

    def may_give_back(self, transaction: Transaction) -> bool:
        """Whether the statement can still begin again, and its locks can be told apart."""
        can_restart = self._has_savepoint or transaction.writes.changes == self._changes
        return can_restart and transaction.row_locks.spans is None

    def give_back(self, transaction: Transaction, first: bytes, kept: Container[bytes]) -> GivenBack:
        """Give back the rows from `first` on, except those that are written or `kept`."""
        given: GivenBack = {}
        for key in each(list(dropwhile(first.__ne__, self._before))):
            held = transaction.locks.get(key)
            if held is not None and key not in kept and not transaction.has_changed(key):
                given[key] = held
                set_back(transaction, key, self._before[key])
        return given


def note_first_locks(keys: Collection[bytes], run: Run) -> None:
    """Tell the statement's `FirstLocks`, which it has only if it may change keys."""
    first: FirstLocks | None = run.memo.get(FirstLocks)
    if first is not None:
        first.note(keys, run.transaction)


async def lock_keys(changes: Sequence[KeyChange], run: Run) -> bytes | None:
    """Lock all keys, and return None. Or return the first new key that is taken, and the statement has to fail.

    Raises: Restart.
    """
    transaction = run.transaction
    first: FirstLocks | None = None if run.in_after_work else run.memo.get(FirstLocks)
    asked_by_statement = transaction.row_locks.has_ahead
    try:
        await _ask_ahead(changes, transaction)
        if first is not None and first.may_give_back(transaction):
            return await _lock_row_by_row(changes, first, transaction)
        # Each streamed row takes a call, which would give back the entries that are locked ahead. So rows come first.
        rows = [one.row for one in changes if one.row in one.old]
        entries = [key for one in changes for key in one.old if key != one.row]
        await transaction.lock(rows + entries, LockStrength.UPDATE, WaitPolicy.LEAVING)
        return await transaction.lock_new([key for one in changes for key in one.new])
    finally:
        if not asked_by_statement:
            transaction.row_locks.drop_ahead()


async def lock_for_removal(rows: Sequence[bytes], run: Run) -> None:
    """Lock rows that leave their table by something other than DELETE. Raises: Restart."""
    await lock_keys([KeyChange(row, [row], []) for row in rows], run)


async def _ask_ahead(changes: Sequence[KeyChange], transaction: Transaction) -> None:
    if not transaction.coordinator.is_alone:
        await ask_ahead(transaction, {key: NEW for one in each(changes) for key in one.old + one.new})


async def _lock_row_by_row(changes: Sequence[KeyChange], first: FirstLocks, transaction: Transaction) -> bytes | None:
    done: set[bytes] = set()
    own: dict[bytes, bytes | None] = {}
    if transaction.streamed is not None:
        keys = [key for one in each(changes) for key in one.old + one.new]
        own = await locked_intents(transaction, keys, LockStrength.UPDATE)
    for place, (row, old, new) in enumerate(each(changes)):
        for key, policy in [(key, WaitPolicy.LEAVING) for key in old] + [(key, WaitPolicy.NEW) for key in new]:
            if key != row:
                done.add(row)
            if key in own:
                locked = Locked(key, granted=True, value=own[key], changed=False)
            else:
                locked = await _lock_at_once(transaction, key, policy)
            given = None if locked.granted else first.give_back(transaction, row, done)
            if given is not None:
                waiting = WaitPolicy.FOUND if key == row and row in given else policy
                locked = await lock_in_turn(transaction, key, LockStrength.UPDATE, waiting)
            if policy is WaitPolicy.NEW and locked.value is not None:
                return key
            done.add(key)  # the statement may also have searched for a row under a new key
            if given is not None:
                await _take_again(given, transaction)
                await _ask_ahead(changes[place:], transaction)
        done.add(row)
    await transaction.settle_locks()
    return None


async def _lock_at_once(transaction: Transaction, key: bytes, policy: WaitPolicy) -> Locked:
    locked = try_lock_row(transaction, key, LockStrength.UPDATE, policy)
    return locked or await lock_in_turn(transaction, key, LockStrength.UPDATE, policy, may_wait=False)


async def _take_again(given: GivenBack, transaction: Transaction) -> None:
    """Raise Restart unless the rows are as they were."""
    wanted = {key: PLAIN[held.strength] for key, held in each(given.items())}
    for key, held in each(given.items()):
        if not transaction.row_locks.has_ahead and is_worth_locking_ahead(transaction, key, wanted[key]):
            await ask_ahead(transaction, wanted)
        del wanted[key]
        locked = try_lock_row(transaction, key, held.strength, WaitPolicy.FOUND)
        locked = locked or await lock_in_turn(transaction, key, held.strength, WaitPolicy.FOUND)
        if not locked.granted or transaction.locks[key].version != held.version:
            raise Restart
