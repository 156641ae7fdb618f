"""Implements span locks, which replace the row locks of very large transactions (`txn.escalation`).

A span lock excludes other transactions but grants its owner nothing, because others may have locked rows in the span
earlier. So the owner still locks each row that it needs, and can release that row lock once a span lock covers it.

A request that conflicts with a span lock waits for the owner to end, on a synthetic key in the lock table. Timeouts and
deadlock detection treat this like any other row wait.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.errors import TransactionError
from shardforge.ids import TxnId
from shardforge.shard.locks.key_spans import KeySpans, SpanLock, bounds_of
from shardforge.shard.locks.locks import CONFLICTS, LockStrength
from shardforge.storage.damage import DamageError

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Holder, Leader


class SpansChangedError(TransactionError):
    """Interrupts a wait in a row's queue, so that the waiter rechecks the span locks before waiting again."""

    def __init__(self) -> None:
        super().__init__("row locks have become locks on spans", "40001")


class HeldSpans:
    """The span locks of one transaction."""

    def __init__(self, txn: TxnId, key: bytes, locks: Sequence[SpanLock]) -> None:
        self.txn = txn
        self.key = key
        """The synthetic key on which others wait. The transaction holds it until it ends, and no row uses it."""
        self.locks = [(lock, KeySpans(lock.bounds)) for lock in locks]


def hold_spans(leader: Leader, holder: Holder, locks: Sequence[SpanLock]) -> None:
    """Replace all of a transaction's span locks. It may then release the row locks that they cover."""
    if not locks:
        return
    known = leader.spans.get(holder.txn)
    key = locks[0].bounds[0][0] + b"\x00spans of %d" % holder.txn if known is None else known.key
    leader.spans[holder.txn] = HeldSpans(holder.txn, key, locks)
    leader.locks.impose(key, holder.txn, LockStrength.UPDATE)
    holder.locks[key] = 0
    for wait in list(leader.waits.numbered.values()):
        if wait.table is leader.locks:  # or it would get the row once the row lock is released
            wait.fail(SpansChangedError())


def widen_spans(leader: Leader, holder: Holder, strength: LockStrength, keys: Sequence[bytes]) -> None:
    """Extend a transaction's span locks over these rows. No other transaction may hold or wait for them."""
    bounds = KeySpans(bounds_of(sorted(keys))).within(*leader.descriptor.span.bounds)
    new, known = SpanLock(strength, False, bounds), leader.spans.get(holder.txn)
    if known is None:
        hold_spans(leader, holder, [new])
        return
    for lock, spans in known.locks:
        if lock.strength is strength and not lock.only_written:
            spans.widen(bounds)
            return
    known.locks.append((new, KeySpans(bounds)))


def conflicting_spans(leader: Leader, txn: TxnId, key: bytes, strength: LockStrength) -> HeldSpans | None:
    """Return another transaction's span locks that conflict with this request for a row, or None."""
    for other in leader.spans.values():
        for lock, spans in other.locks if other.txn != txn else ():
            if CONFLICTS[lock.strength][strength] and spans.covers(key) and _holds(leader, other.txn, lock, key):
                own = leader.locks.holds(key, txn)
                return None if own is not None and own >= strength else other
    return None


def _holds(leader: Leader, txn: TxnId, lock: SpanLock, key: bytes) -> bool:
    """Whether a span lock applies to a key within its bounds. Returns True if that cannot be determined.

    An `only_written` lock applies to the keys that its owner has written. Any other applies to the keys that have a
    row.
    """
    if not lock.only_written:
        newest = leader.try_newest(key, counted=False)
        return newest is None or newest[1] is not None
    try:
        return leader.writer_of(key) == txn
    except DamageError:
        return True
