"""The locks that very large transactions hold on spans of one shard, in the place of row locks (`txn.escalation`).

A lock on a span keeps others away, and grants its own transaction nothing: others may have locked rows there before.
So that transaction still locks each row that it wants. Whoever meets a span waits for the end of its transaction, on a
key that stands for it in the lock table. Timeouts and the search for deadlocks see that as any wait for a row.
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
    """Ends a wait in a row's queue. The waiter looks at the spans, and waits again."""

    def __init__(self) -> None:
        super().__init__("row locks have become locks on spans", "40001")


class HeldSpans:
    """The spans of one transaction."""

    def __init__(self, txn: TxnId, key: bytes, locks: Sequence[SpanLock]) -> None:
        self.txn = txn
        self.key = key
        """The transaction holds this key until it ends. No row has it."""
        self.locks = [(lock, KeySpans(lock.bounds)) for lock in locks]


def hold_spans(leader: Leader, holder: Holder, locks: Sequence[SpanLock]) -> None:
    """Let these be all the spans of a transaction. It may give their row locks back afterwards."""
    if not locks:
        return
    known = leader.spans.get(holder.txn)
    key = locks[0].bounds[0][0] + b"\x00spans of %d" % holder.txn if known is None else known.key
    leader.spans[holder.txn] = HeldSpans(holder.txn, key, locks)
    leader.locks.impose(key, holder.txn, LockStrength.UPDATE)
    holder.locks[key] = 0
    for wait in list(leader.waits.numbered.values()):
        if wait.table is leader.locks:  # or it would get a row whose lock is given back
            wait.fail(SpansChangedError())


def widen_spans(leader: Leader, holder: Holder, strength: LockStrength, keys: Sequence[bytes]) -> None:
    """Let a transaction's spans hold these rows too, which nobody else holds or waits for."""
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


def spans_in_way(leader: Leader, txn: TxnId, key: bytes, strength: LockStrength) -> HeldSpans | None:
    """The spans of another transaction that keep this one from a row."""
    for other in leader.spans.values():
        for lock, spans in other.locks if other.txn != txn else ():
            if CONFLICTS[lock.strength][strength] and spans.covers(key) and _holds(leader, other.txn, lock, key):
                own = leader.locks.holds(key, txn)
                return None if own is not None and own >= strength else other
    return None


def _holds(leader: Leader, txn: TxnId, lock: SpanLock, key: bytes) -> bool:
    """Whether a lock holds a key of its spans. In doubt it does."""
    if not lock.only_written:
        newest = leader.try_newest(key, counted=False)
        return newest is None or newest[1] is not None
    try:
        return leader.writer_of(key) == txn
    except DamageError:
        return True
