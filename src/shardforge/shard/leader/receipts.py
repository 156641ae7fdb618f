"""Keeps the results of lone changes until their senders confirm them (rule R5).

A *lone change* is a single-row transaction that the leader executes in one call (`lone_changes`). Its result is stored,
so that a sender whose response was lost can ask again, even in a later *tenure* (period of leadership).

Each log entry of lone changes stores one *receipt* with their answers, and a new tenure loads all receipts. A sender
confirms an answer in its next call, or when the leader asks. A receipt is *spent* once all its answers are confirmed,
and its key is then reused or deleted.

To avoid executing a late duplicate of a confirmed call, the leader remembers each sender's newest confirmed transaction
id, and declines any older call for which it has no answer. If that call was merely overtaken by a later one, its sender
runs the statement as a normal transaction.

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from shardforge.ids import Timestamp, TxnId, incarnation_of, is_later
from shardforge.shard.calls.lone_changes import ChangeAnswer, ChangeMade
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[TxnId, ChangeMade]).decode


class _Receipt:
    def __init__(self, key: bytes, unconfirmed: int, destination: list[bytes]) -> None:
        self.key = key
        self.unconfirmed = unconfirmed
        self.destination = destination
        """The list to which the key is appended once all answers are confirmed."""


class Receipts:
    """The unconfirmed answers of one tenure, and the receipts that hold them."""

    def __init__(self) -> None:
        self.answers: dict[TxnId, ChangeAnswer] = {}
        self.whole = True
        """False if receipts of earlier tenures are unreadable because of corruption."""
        self.vacant: list[bytes] = []
        """The keys of this tenure's spent receipts. New receipts overwrite them, so a busy shard needs no deletes."""
        self.spent: list[bytes] = []
        """Spent keys that must not be reused: the other half of a split has them too, and a merge brings them back."""
        self._receipts: dict[TxnId, _Receipt] = {}
        self._confirmed: dict[int, TxnId] = {}

    def __len__(self) -> int:
        """Return the number of answers and spent receipts that still need cleaning up."""
        return len(self.answers) + len(self.vacant) + len(self.spent)

    def inherit(self, stored: Iterable[Pair]) -> None:
        """Load the receipts of earlier tenures."""
        for key, data in stored:
            self.keep(key, _decode(data), self.spent)

    def issue(self, made: dict[TxnId, ChangeMade], timestamp: Timestamp) -> Pair:
        """Return the receipt to store for some changes. `timestamp` is the commit timestamp of one of them."""
        return self.vacant.pop() if self.vacant else mvcc.receipt_key(timestamp), _encode(made)

    def keep(self, key: bytes, made: dict[TxnId, ChangeMade], destination: list[bytes]) -> None:
        """Register a receipt that is stored in the engine."""
        self.answers.update(made)
        self._receipts.update(dict.fromkeys(made, _Receipt(key, len(made), destination)))

    def is_new(self, txn: TxnId) -> bool:
        """Whether a call that is not already running may be executed."""
        confirmed = self._confirmed.get(incarnation_of(txn))
        return txn not in self.answers and (confirmed is None or is_later(txn, confirmed))

    def confirm(self, txn: TxnId) -> None:
        """Record that the sender has received its answer, or is dead."""
        self.answers.pop(txn, None)
        sender, receipt = incarnation_of(txn), self._receipts.pop(txn, None)
        if sender not in self._confirmed or is_later(txn, self._confirmed[sender]):
            self._confirmed[sender] = txn
        if receipt is not None:
            receipt.unconfirmed -= 1
            if not receipt.unconfirmed:
                receipt.destination.append(receipt.key)

    def take_spent(self) -> list[bytes]:
        """Remove and return the keys of all spent receipts, for deletion."""
        keys = self.spent + self.vacant
        self.spent.clear()
        self.vacant.clear()
        return keys
