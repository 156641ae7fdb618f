"""What a leader remembers of lone changes until their senders have the answers (rule R5).

Each entry of lone changes stores one receipt with their answers, and the next tenure begins with those. A sender
confirms an answer with its next call, or when it is asked. The leader then keeps only the sender's newest confirmed id,
and declines any older call that it does not know. That is a late copy, or was overtaken and takes the ordinary way.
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
        """Where its key goes once all are confirmed."""


class Receipts:
    """The unconfirmed answers of one tenure, and the receipts that hold them."""

    def __init__(self) -> None:
        self.answers: dict[TxnId, ChangeAnswer] = {}
        self.whole = True
        """False: damage has hidden receipts of earlier tenures."""
        self.vacant: list[bytes] = []
        """The spent receipts of this tenure. New ones take their keys, so a busy shard deletes none."""
        self.spent: list[bytes] = []
        """Those that can only be deleted. The other half of a split has the same keys, and a merge brings them back."""
        self._receipts: dict[TxnId, _Receipt] = {}
        self._confirmed: dict[int, TxnId] = {}

    def __len__(self) -> int:
        """How many answers and spent receipts have yet to go."""
        return len(self.answers) + len(self.vacant) + len(self.spent)

    def inherit(self, stored: Iterable[Pair]) -> None:
        """Take over the receipts of earlier tenures."""
        for key, data in stored:
            self.keep(key, _decode(data), self.spent)

    def issue(self, made: dict[TxnId, ChangeMade], timestamp: Timestamp) -> Pair:
        """The receipt to store for some changes, one of which has the timestamp."""
        return self.vacant.pop() if self.vacant else mvcc.receipt_key(timestamp), _encode(made)

    def keep(self, key: bytes, made: dict[TxnId, ChangeMade], destination: list[bytes]) -> None:
        """Note a receipt that is in the engine."""
        self.answers.update(made)
        self._receipts.update(dict.fromkeys(made, _Receipt(key, len(made), destination)))

    def is_new(self, txn: TxnId) -> bool:
        """Whether a call that is not running may begin."""
        confirmed = self._confirmed.get(incarnation_of(txn))
        return txn not in self.answers and (confirmed is None or is_later(txn, confirmed))

    def confirm(self, txn: TxnId) -> None:
        """The sender has its answer, or is dead."""
        self.answers.pop(txn, None)
        sender, receipt = incarnation_of(txn), self._receipts.pop(txn, None)
        if sender not in self._confirmed or is_later(txn, self._confirmed[sender]):
            self._confirmed[sender] = txn
        if receipt is not None:
            receipt.unconfirmed -= 1
            if not receipt.unconfirmed:
                receipt.destination.append(receipt.key)

    def take_spent(self) -> list[bytes]:
        """The keys of all spent receipts, for their deletion."""
        keys = self.spent + self.vacant
        self.spent.clear()
        self.vacant.clear()
        return keys
