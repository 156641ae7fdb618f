"""The calls that lock rows and give them back. A lock is answered with the row's newest committed version."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeAlias

from shardforge.ids import INFINITY, TxnId
from shardforge.shard.leader.leader import Holder, Leader, lost_locks
from shardforge.shard.leader.locks import LockStrength
from shardforge.shard.leader.messages import (
    DONE,
    Done,
    Drawn,
    Granted,
    LockFree,
    LockNext,
    LockRow,
    LockWaitPolicy,
    Unlock,
)
from shardforge.shard.leader.reads import ANSWER_BYTES, version_of
from shardforge.shard.reader import LargeRowError
from shardforge.storage.newest_cache import ABSENT, Entry

NextKey: TypeAlias = Callable[[bytes], tuple[int, bytes] | None]
"""Draws a value of a serial primary key without waiting, and returns it with its row's key."""


def _at_step(leader: Leader, txn: TxnId, step: int) -> Holder:
    """The holder for a numbered call. A copy that a later call has overtaken is refused; nobody waits for it."""
    holder = leader.holder(txn)
    if step < holder.step:
        raise lost_locks()
    holder.step = step
    leader.end_wait(txn)
    return holder


def lock_free(leader: Leader, call: LockFree) -> Granted:
    """See `LockFree`."""
    return _take_free(leader, _at_step(leader, call.txn, call.step), call.keys, call.strength)


def lock_next(leader: Leader, call: LockNext) -> Drawn:
    """See `LockNext`."""
    holder = _at_step(leader, call.txn, call.step)
    if holder.drawn is None or holder.drawn[0] != call.step:
        drawn, span = leader.leaders.next_key(call.serial), leader.descriptor.span
        keys = [drawn[1]] if drawn is not None and span.start <= drawn[1] < span.end else []
        granted = _take_free(leader, holder, keys, LockStrength.UPDATE)
        holder.drawn = call.step, Drawn(None if drawn is None else drawn[0], keys, granted)
    return holder.drawn[1]


def _take_free(leader: Leader, holder: Holder, keys: Sequence[bytes], strength: LockStrength) -> Granted:
    leader.fetch(keys)
    rows: list[tuple[bool, Entry] | None] = []
    size = 0
    for key in keys:
        newest = leader.try_newest(key) if size < ANSWER_BYTES else None
        if newest is None:
            rows.append(None)
        elif leader.take(holder, key, strength, newest[0]):
            rows.append((True, newest))
            size += len(newest[1] or b"")
        else:
            rows.append((False, ABSENT))
    return Granted(leader.lock_epoch, rows)


def lock_row(leader: Leader, call: LockRow) -> Granted | Coroutine[Any, Any, Granted]:
    """See `LockRow`. Raises 40P01, and 55P03 at the timeout."""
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
    _check_step(leader, holder, call)
    if not leader.take(holder, key, strength, 0):
        found = await _instead_of_waiting(leader, call)
        if found is not None:
            return Granted(leader.lock_epoch, [(False, found)])
        _check_step(leader, holder, call)
        if not leader.take(holder, key, strength, 0):
            holder.locks[key] = holder.locks.get(key) or 0  # a grant may come in the moment in which the holder ends
            waits = leader.leaders.waits
            await waits.wait(leader.locks, key, call.txn, strength, call.timeout_ms, began_us=call.began_us)
    newest = await version_of(leader, key, INFINITY)
    while not leader.over and not leader.lease.held():
        await leader.leaders.host.heard()
    _check_step(leader, holder, call)
    holder.locks[key] = newest[0]
    return Granted(leader.lock_epoch, [(True, newest)])


def _check_step(leader: Leader, holder: Holder, call: LockRow) -> None:
    leader.check_holder(holder)
    if holder.step != call.step:
        raise lost_locks()


async def _instead_of_waiting(leader: Leader, call: LockRow) -> Entry | None:
    """The answer for a row that others hold, if the call does not wait for such a row."""
    if call.wait is LockWaitPolicy.NEVER:
        return ABSENT
    if call.wait is LockWaitPolicy.FOR_ROW:
        # A row that is there is waited for at once: requests keep their order while its holder commits.
        with suppress(LargeRowError):
            if leader.newest(call.key)[1] is None:
                newest = await version_of(leader, call.key, INFINITY)
                return newest if newest[1] is None else None
    elif (
        call.wait is LockWaitPolicy.UNLESS_STAYING
        and LockStrength.UPDATE not in dict(leader.locks.holders(call.key)).values()
    ):
        newest = await version_of(leader, call.key, INFINITY)
        return None if newest[1] is None else newest
    return None


def unlock(leader: Leader, call: Unlock) -> Done:
    """See `Unlock`."""
    if call.txn not in leader.holders:
        return DONE
    holder = _at_step(leader, call.txn, call.step)
    for key, kept in call.rows:
        leader.give_back(holder, key, kept)
    return DONE
