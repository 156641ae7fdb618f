"""Escalates the row locks of a very large transaction to span locks, so that their keys need not be kept in memory.

    extend the spans locally -> send LockSpans to each leader -> release the row locks

A *streamed* write was sent to its shard before COMMIT, and is stored there as an *intent*. A span lock over streamed
writes locks only the keys that have such an intent, so it does not block the keys in between. Rows that are locked but
not written have no intent to mark them. Their span locks also cover all rows in between, so they are escalated only if
there are many of them. ROLLBACK TO unlocks the keys whose intents it removes, but no other key in a span.

Invariant: a row lock is released only once a span lock covers its row, both at the leader and in the locks that this
process reports to a new leader (a *lock reclaim*).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, takes_long
from shardforge.shard.calls.locks import LockSpans
from shardforge.shard.client.client import ask_all
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.state.descriptor import META_START
from shardforge.txn.locking import set_back
from shardforge.txn.row_locks import SpanKind

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def escalate(transaction: Transaction, locks_max: int) -> None:
    """Replace as many row locks as possible with span locks. Yields to the event loop. Raises 57P03 and 40001."""
    takes_long()
    locks, streamed, reads = transaction.row_locks, transaction.streamed, transaction.reads
    chosen = _chosen(transaction, locks_max)
    spans = locks.spans = locks.spans or {}
    for kind, keys in chosen.items():
        spans.setdefault(kind, KeySpans()).add(keys)
    if streamed is not None:
        streamed.forget_keys()
    await _send_span_locks(transaction)
    for keys in chosen.values():
        for start in range(0, len(keys), LOCKS_A_TURN):
            for key in each(keys[start : start + LOCKS_A_TURN]):
                set_back(transaction, key, None)
            await locks.returned()
    if reads is not None and len(reads.keys) > locks_max // 2:
        reads.forget_keys()
    if transaction.savepoints is not None:
        transaction.savepoints.forget_locks(locks.held)
    locks.unescalated = len(locks.held)
    transaction.writes.keep_only(max(len(locks.held), 0 if streamed is None else len(streamed.loaded)))


def _chosen(transaction: Transaction, locks_max: int) -> dict[SpanKind, list[bytes]]:
    """Group the locked keys by the kind of span to cover them. No span can cover a key without a row or an intent."""
    streamed, unstreamed = transaction.streamed, transaction.writes.values
    earlier = () if transaction.savepoints is None else transaction.savepoints.locked_earlier
    found: dict[SpanKind, list[bytes]] = {}
    for some in transaction.locks.parts():
        for key, held in each(some.items()):
            written = streamed is not None and key in streamed.keys and key not in earlier
            if key not in unstreamed and (written or (held.version and key < META_START)):
                kind = held.strength, written
                if kind not in found:
                    found[kind] = Pile()
                found[kind].append(key)
    are_many = sum(len(keys) for (_, written), keys in found.items() if not written) > locks_max // 2
    return {(strength, written): keys for (strength, written), keys in found.items() if written or are_many}


async def _send_span_locks(transaction: Transaction) -> None:
    locks, streamed = transaction.row_locks, transaction.streamed
    written = KeySpans() if streamed is None else streamed.spans
    locks.abandoned = True  # the statement may be cancelled during these calls
    await locks.returned()
    while True:
        step, spans = locks.next_step(), {shard: shard.descriptor.span for shard in locks.present()}
        calls = [
            (shard, LockSpans(transaction.id, step, locks.spans_in(span), written.within(*span.bounds)))
            for shard, span in each(spans.items())
        ]
        if None not in await ask_all(calls):
            return
