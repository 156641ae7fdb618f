"""Answers lock reclaims, in which a shard's leader asks each process which locks its transactions hold there.

A new leader rebuilds its lock table from these responses (rule R6). Leaders also ask which transactions are still
alive.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

from shardforge import limits
from shardforge.ids import ShardId, TxnId
from shardforge.shard.calls.messages import Location, MovedError
from shardforge.shard.leader.reclaim import ReclaimedLock
from shardforge.shard.state.descriptor import Span
from shardforge.txn.states import TxnState
from shardforge.txn.transaction import Transaction

KEYS_A_PAGE: Final = limits.declare(__name__, "KEYS_A_PAGE", 4_000, small=2)
"""Number of locks to examine for one response."""


class ReclaimedLocks:
    """Reports to leaders which of this process's transactions are alive, and which locks they hold."""

    def __init__(self, incarnation: int, live: dict[TxnId, Transaction], lone: Container[TxnId]) -> None:
        self._incarnation = incarnation
        self._live = live
        self._lone = lone
        self._in_progress: dict[ShardId, tuple[int, Iterator[tuple[Transaction, list[bytes]]]]] = {}
        """For each shard with a reclaim in progress, the leader's tenure and the keys that remain to be examined.

        A *tenure* identifies one period of leadership, so a page request from another leader is rejected.
        """

    def living(self, txns: list[TxnId]) -> list[TxnId]:
        """Return those of `txns` that have not ended."""
        return [txn for txn in txns if txn in self._live or txn in self._lone]

    def claims(self, incarnation: int, location: Location, page: int) -> tuple[list[ReclaimedLock], bool]:
        """Return one page of the locks in a shard, and whether more follow. The shard grants no locks between pages."""
        if incarnation != self._incarnation:
            return [], False
        shard, span = location.descriptor.id, location.descriptor.span
        tenure, left = self._in_progress.pop(shard, (0, iter(()))) if page else (location.tenure, self._portions(span))
        if tenure != location.tenure:
            raise MovedError
        claims: list[ReclaimedLock] = []
        examined = 0
        for transaction, keys in left:
            if transaction.id in self._live:
                held = [(key, transaction.locks.get(key)) for key in keys if span.start <= key < span.end]
                locks = [(key, lock.strength, lock.version) for key, lock in held if lock is not None]
                lock_epoch = transaction.row_locks.lock_epoch_in(span)
                streaming = transaction.state is not TxnState.PREWRITING
                spans = () if keys else transaction.row_locks.spans_in(span)
                claims.append(ReclaimedLock(transaction.id, lock_epoch, streaming, locks, spans))
            examined += len(keys)
            if examined >= KEYS_A_PAGE:
                self._in_progress[shard] = tenure, left
                return claims, True
        return claims, False

    def _portions(self, span: Span) -> Iterator[tuple[Transaction, list[bytes]]]:
        for transaction in list(self._live.values()):
            if any(shard.descriptor.span.overlaps(*span.bounds) for shard in transaction.row_locks.shards):
                for keys in map(list, transaction.locks.parts()):
                    for first in range(0, len(keys), KEYS_A_PAGE):
                        yield transaction, keys[first : first + KEYS_A_PAGE]
                if transaction.row_locks.spans is not None or not transaction.locks:
                    yield transaction, []  # spans come last, so they cover locks escalated between pages
