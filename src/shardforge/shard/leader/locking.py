"""Handles the calls that acquire and release row locks. A grant includes the row's newest committed version.

`shard/calls/locks.py` defines the calls. Only `LockRow` waits, so callers fall back to it for contended rows. Each call
carries a *step*, a per-transaction sequence number by which the leader rejects delayed calls.

A *wish* specifies the lock strength for a key depending on whether the key has a row. A *claim* is a lock that exposes
an uncommitted value to other writers, so that they can check deferrable keys and exclusion constraints against it.
Claims that may conflict are grouped under a common *guard* key.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final

from shardforge.ids import INFINITY, TxnId
from shardforge.shard.calls.locks import (
    PLAIN,
    ClaimsLocked,
    FirstLocked,
    Granted,
    GrantedEach,
    LockClaims,
    LockEach,
    LockFirst,
    LockNext,
    LockRow,
    LockRun,
    LockSpans,
    LockWaitPolicy,
    NextLocked,
    Offered,
    RunLocked,
    Unlock,
    Wish,
    Withdraw,
)
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.leader.leader import Holder, Leader, lost_locks
from shardforge.shard.leader.reads import ANSWER_BYTES, version_of
from shardforge.shard.leader.span_locks import SpansChangedError, conflicting_spans, hold_spans, widen_spans
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.replica.reader import LargeRowError
from shardforge.storage import neighbours
from shardforge.storage.newest_cache import ABSENT, Entry

VERDICT_SECONDS: Final = 2.0
"""How long NOWAIT and SKIP LOCKED wait for a transaction that is committing."""
RECHECK_SECONDS: Final = 0.1
_FETCHED_KEYS_MIN: Final = 4
"""With fewer keys than this, individual reads are faster than sorting the keys and reading them in a batch."""

type NextKey = Callable[[bytes], tuple[int, bytes] | None]
"""Allocates a value of a serial primary key without waiting, and returns it with its row's key."""


class _Offers:
    """Locks the rows of one call without waiting, so the lock order cannot cause a deadlock."""

    def __init__(self, leader: Leader, holder: Holder) -> None:
        self._leader = leader
        self._holder = holder
        self._size = 0
        self.has_met = False
        """Whether a key that ON CONFLICT wants to insert already has a row, or may get one from another transaction."""
        self.named: list[tuple[bytes, LockStrength, Offered]] = []

    def take_all(self, keys: Sequence[bytes], wish: Wish) -> list[Offered]:
        """Lock the keys that are free, and the rows that they point to if the wish asks for that."""
        if len(keys) >= _FETCHED_KEYS_MIN:
            self._leader.fetch(keys)
        vacant, present, named = wish.vacant, wish.present, wish.named
        rows: list[Offered] = []
        for key in keys:
            row = self._take(key, vacant, present)
            rows.append(row)
            if present is not vacant and (row is None or not row[0] or row[1][1] is not None):
                self.has_met = True
            if named is not None and row is not None and row[0] and (value := row[1][1]) is not None:
                self._take_named(value, named)
        return rows

    def _take(self, key: bytes, vacant: LockStrength, present: LockStrength | None) -> Offered:
        leader, txn = self._leader, self._holder.txn
        newest = leader.try_newest(key) if self._size < ANSWER_BYTES else None
        if newest is None:
            return None
        strength = vacant if newest[1] is None else present
        if strength is None:
            if not _is_staying(leader, txn, key):
                return None
        elif not leader.take(self._holder, key, strength, newest[0]):
            return None if _committing_holders(leader, txn, key, strength) else (False, ABSENT)
        self._size += len(newest[1] or b"")
        return strength is not None, newest

    def _take_named(self, key: bytes, strength: LockStrength) -> None:
        leader, holder = self._leader, self._holder
        if key in leader.descriptor.span:
            if holder.named is None or holder.named[0] != holder.step:
                holder.named = holder.step, {}
            holder.named[1].setdefault(key, leader.locks.holds(key, holder.txn))
            self.named.append((key, strength, self._take(key, strength, strength)))


def _at_step(leader: Leader, txn: TxnId, step: int) -> Holder:
    """Return the transaction's holder, and record `step` as its latest. Raises 40001 if a later step has arrived."""
    holder = leader.holder(txn)
    if step < holder.step:
        raise lost_locks()
    holder.step = step
    leader.end_wait(txn)
    return holder


def lock_each(leader: Leader, call: LockEach) -> GrantedEach:
    """Lock the rows that are free, each according to its wish."""
    offers = _Offers(leader, _at_step(leader, call.txn, call.step))
    parts: list[list[Offered]] = []
    for wish, keys in call.parts:
        if offers.has_met and not wish.is_proposal:
            break
        parts.append(offers.take_all(keys, wish))
    return GrantedEach(leader.lock_epoch, parts, offers.named)


def lock_first(leader: Leader, call: LockFirst) -> FirstLocked:
    """Lock the first free rows. A retry gets the same rows, even if others have become free since."""
    holder = _at_step(leader, call.txn, call.step)
    if holder.chosen is None or holder.chosen[0] != call.step:
        holder.chosen = call.step, FirstLocked(leader.lock_epoch, _first_free(leader, holder, call))
    return holder.chosen[1]


def _first_free(leader: Leader, holder: Holder, call: LockFirst) -> list[Entry | None]:
    """Lock rows in order until there are enough, or until one requires waiting, which only `LockRow` can do."""
    txn, strength, left, size = call.txn, call.strength, call.count, 0
    rows: list[Entry | None] = []
    for key in call.keys:
        newest = leader.try_newest(key)
        if newest is not None and newest[0] > call.snapshot:
            rows.append(None)
        elif newest is not None and leader.take(holder, key, strength, newest[0]):
            rows.append(newest)
            left, size = left - 1, size + len(newest[1] or b"")
            if not left or size >= ANSWER_BYTES:
                break
        elif _committing_holders(leader, txn, key, strength):
            break
        elif newest is not None or list(leader.locks.holders_against(key, txn, strength)):
            rows.append(None)
        else:  # the row is not locked, but its version cannot be read without waiting
            break
    return rows


def lock_run(leader: Leader, call: LockRun) -> RunLocked:
    """Lock all the rows, or none if any has changed or is held by another transaction."""
    holder, keys = _at_step(leader, call.txn, call.step), call.keys
    versions: list[int] | None = None
    if is_run_free(leader, call.txn, keys, call.strength) and not leader.pending.has_any(keys):
        versions = neighbours.newest_times(leader.engine, keys)
    if versions is None or max(versions) > call.snapshot:
        return RunLocked(leader.lock_epoch, None)
    if not call.as_spans:
        take_run(leader, holder, keys, call.strength, versions)
        return RunLocked(leader.lock_epoch, versions)
    leader.load.count_all(keys)
    widen_spans(leader, holder, call.strength, keys)
    return RunLocked(leader.lock_epoch, ())


def is_run_free(leader: Leader, txn: TxnId, keys: Sequence[bytes], strength: LockStrength) -> bool:
    """Whether no other transaction holds any of the rows. `txn` itself may, after a restart or a duplicate call."""
    locks = leader.locks
    if not locks.are_free(keys) and any(other != txn for key in keys for other, _ in locks.holders(key)):
        return False
    has_others = len(leader.spans) > (txn in leader.spans)
    return not (has_others and any(leader.conflicts_with_spans(txn, key, strength) for key in keys))


def take_run(
    leader: Leader, holder: Holder, keys: Sequence[bytes], strength: LockStrength, versions: Sequence[int]
) -> None:
    """Lock rows for which `is_run_free` holds."""
    leader.load.count_all(keys)
    for index, key in enumerate(keys):
        leader.locks.acquire(key, holder.txn, strength)
        holder.locks[key] = versions[index]


def lock_next(leader: Leader, call: LockNext) -> NextLocked:
    """Allocate a sequence value and lock its key. A retry gets the same value."""
    holder = _at_step(leader, call.txn, call.step)
    if holder.allocated is None or holder.allocated[0] != call.step:
        allocated, span = leader.sql.next_key(call.serial), leader.descriptor.span
        keys = [allocated[1]] if allocated is not None and span.start <= allocated[1] < span.end else []
        granted = Granted(leader.lock_epoch, _Offers(leader, holder).take_all(keys, PLAIN[LockStrength.UPDATE]))
        holder.allocated = call.step, NextLocked(None if allocated is None else allocated[0], keys, granted)
    return holder.allocated[1]


def lock_claims(leader: Leader, call: LockClaims) -> ClaimsLocked:
    """Lock claims and list other transactions' claims, atomically, so only the later of two writers sees the other."""
    holder = _at_step(leader, call.txn, call.step)
    return ClaimsLocked(leader.lock_epoch, [_claim_under(leader, holder, guard, keys) for guard, keys in call.guards])


def _claim_under(leader: Leader, holder: Holder, guard: bytes, keys: Sequence[bytes]) -> list[bytes] | None:
    newest = leader.try_newest(guard)  # a pending commit implies an exclusive lock, which may have been lost
    if newest is None or leader.descriptor.span.end.startswith(guard):
        return None
    if not leader.take(holder, guard, LockStrength.KEY_SHARE, newest[0]):
        return None
    for key in keys:
        leader.locks.impose(key, holder.txn, LockStrength.UPDATE)
        holder.locks[key] = 0
        holder.note_claim(key)
    rivals: list[bytes] = []
    for txn in dict.fromkeys([hold[0] for hold in leader.locks.holders(guard)] + list(leader.spans)):
        other = leader.holders.get(txn)
        if other is not None and other is not holder and other.claims is not None:
            rivals += other.claims.under(guard)
    return rivals


def lock_row(leader: Leader, call: LockRow) -> Granted | Coroutine[Any, Any, Granted]:
    """Wait for the lock, and then for any pending commit on the row. Raises 40P01, or 55P03 on timeout."""
    holder = _at_step(leader, call.txn, call.step)
    newest = leader.try_newest(call.key)
    if newest is not None:
        if call.wait is LockWaitPolicy.FOR_ROW and newest[1] is None:
            return Granted(leader.lock_epoch, [(False, newest)])
        if leader.take(holder, call.key, call.strength, newest[0]):
            return Granted(leader.lock_epoch, [(True, newest)])
    return _lock_in_turn(leader, holder, call)


async def _lock_in_turn(leader: Leader, holder: Holder, call: LockRow) -> Granted:
    key, strength = call.key, call.strength
    if call.wait is LockWaitPolicy.NEVER:
        await _commits_ended(leader, call)
    _check_step(leader, holder, call)
    if not leader.take(holder, key, strength, 0):
        found = await _result_without_wait(leader, call)
        if found is not None:
            return Granted(leader.lock_epoch, [(False, found)])
        await _wait_for_row(leader, holder, call)
    newest = await version_of(leader, key, INFINITY)
    while not leader.over and not leader.lease.held():
        await leader.host.heard()
    _check_step(leader, holder, call)
    holder.locks[key] = newest[0]
    return Granted(leader.lock_epoch, [(True, newest)])


async def _wait_for_row(leader: Leader, holder: Holder, call: LockRow) -> None:
    """Acquire the lock, waiting first for conflicting span locks and then in the row's queue."""
    key, txn, waits, now = call.key, call.txn, leader.waits, leader.now
    began = now()
    while True:
        _check_step(leader, holder, call)
        spans = conflicting_spans(leader, txn, key, call.strength)
        if spans is None and leader.locks.acquire(key, txn, call.strength):
            holder.locks[key] = 0
            return
        remaining_ms = max(1, call.timeout_ms - int((now() - began) * 1000)) if call.timeout_ms else 0
        wait_key, strength = (key, call.strength) if spans is None else (spans.key, LockStrength.KEY_SHARE)
        # Record the key before waiting, because the lock may be granted just as the transaction ends.
        holder.locks[wait_key] = holder.locks.get(wait_key) or 0
        try:
            await waits.wait(leader.locks, wait_key, txn, strength, remaining_ms, began_us=call.began_us)
        except SpansChangedError:
            continue
        if spans is None:
            return


def _committing_holders(leader: Leader, txn: TxnId, key: bytes, strength: LockStrength) -> list[Holder]:
    """Return the conflicting holders if all may already have acknowledged COMMIT to their clients, otherwise []."""
    found: list[Holder] = []
    for other in leader.locks.holders_against(key, txn, strength):
        holder = leader.holders.get(other)
        if holder is None or not holder.committing or holder.streamed is not None:
            return []
        found.append(holder)
    return found


async def _commits_ended(leader: Leader, call: LockRow) -> None:
    """Wait for the `Finish` of committing holders. They wait for no locks, so this cannot deadlock."""
    now = leader.now
    end = now() + VERDICT_SECONDS
    while not leader.over and (holders := _committing_holders(leader, call.txn, call.key, call.strength)):
        if now() > end:  # a commit this slow releases its locks before responding to its client
            for holder in holders:
                holder.committing = False
            return
        leader.contended = True  # makes `orphans` end a holder whose `Finish` was lost
        await leader.changed.wait(RECHECK_SECONDS)


def _check_step(leader: Leader, holder: Holder, call: LockRow) -> None:
    leader.check_holder(holder)
    if holder.step != call.step:
        raise lost_locks()


async def _result_without_wait(leader: Leader, call: LockRow) -> Entry | None:
    """Return the result for a contended row if the call's policy is not to wait for it, or None to wait."""
    if call.wait is LockWaitPolicy.NEVER:
        return ABSENT
    if call.wait is LockWaitPolicy.FOR_ROW:
        # Queue for an existing row immediately, so that requests keep their order while its holder commits.
        with suppress(LargeRowError):
            if leader.newest(call.key)[1] is None:
                newest = await version_of(leader, call.key, INFINITY)
                return newest if newest[1] is None else None
    elif call.wait is LockWaitPolicy.UNLESS_STAYING and _is_staying(leader, call.txn, call.key):
        newest = await version_of(leader, call.key, INFINITY)
        return None if newest[1] is None else newest
    return None


def _is_staying(leader: Leader, txn: TxnId, key: bytes) -> bool:
    """Whether no other transaction can be deleting a row."""
    for other in leader.locks.holders_against(key, txn, LockStrength.KEY_SHARE):
        if leader.locks.holds(key, other) is LockStrength.UPDATE:
            return False
    return not leader.conflicts_with_spans(txn, key, LockStrength.KEY_SHARE)


def lock_spans(leader: Leader, call: LockSpans) -> Done:
    """Replace a transaction's row locks and its list of streamed keys with spans. It never waits."""
    holder = _at_step(leader, call.txn, call.step)
    hold_spans(leader, holder, call.locks)
    # A late duplicate must not discard keys that COMMIT has prewritten.
    if call.written and holder.streamed is not None and not holder.busy and call.txn not in leader.pending.commits:
        holder.written = KeySpans(call.written)
        holder.streamed.clear()
    return DONE


def unlock(leader: Leader, call: Unlock) -> Done:
    """Release or downgrade locks, unless a later step has overtaken this call."""
    if call.txn not in leader.holders:
        return DONE
    holder = _at_step(leader, call.txn, call.step)
    for key, kept in call.rows:
        leader.give_back(holder, key, kept)
    return DONE


def withdraw(leader: Leader, call: Withdraw) -> Done:
    """Unlock, and also undo the row locks that an abandoned `LockEach` took through index entries.

    Those locks are undone only if no later call of the transaction has arrived.
    """
    holder = leader.holders.get(call.txn)
    if holder is not None and holder.named is not None and holder.named[0] == holder.step == call.withdrawn:
        for key, before in holder.named[1].items():
            leader.give_back(holder, key, before)
    return unlock(leader, call)


HANDLERS: Final = [
    LockRow.answered_by(lock_row),
    LockEach.answered_by(lock_each),
    LockFirst.answered_by(lock_first),
    LockRun.answered_by(lock_run),
    LockClaims.answered_by(lock_claims),
    LockNext.answered_by(lock_next),
    LockSpans.answered_by(lock_spans),
    Unlock.answered_by(unlock),
    Withdraw.answered_by(withdraw),
]
