"""The calls by which a statement gets many locks in one step."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec

from shardforge.ids import Timestamp
from shardforge.shard.calls.messages import Answer, TxnCall, Unlock
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage.newest_cache import Entry

Offered: TypeAlias = tuple[bool, Entry] | None
"""Whether a key is locked, and its newest version. None: only `LockRow` can tell."""


class Wish(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """How a key is to be locked. That may depend on what the leader finds there."""

    vacant: LockStrength
    """The strength for a key without a row."""
    present: LockStrength | None
    """The strength for a key with a row. None: the row is only read, unless somebody may be deleting it."""
    named: LockStrength | None = None
    """The key is a unique entry, and the row that it names is locked too, with this strength."""

    @property
    def is_proposal(self) -> bool:
        """Whether the key is for a new row that gives way to an existing one, as under ON CONFLICT."""
        return self.present is not self.vacant


PLAIN: Final = tuple(Wish(strength, strength) for strength in LockStrength)
"""For each strength, the wish that does not depend on the row."""


class LockEach(TxnCall["GrantedEach"], frozen=True, tag=26):
    """Locks those keys that need no waiting, each as its wish says.

    Once a proposal has met a row, only further proposals are carried out. The other keys were for the new row.
    """

    step: int
    parts: Sequence[tuple[Wish, Sequence[bytes]]]


class GrantedEach(Answer, frozen=True, tag=126):
    lock_epoch: Timestamp
    parts: Sequence[Sequence[Offered]]
    """The rows of the first parts. A row that is not locked has its value if it was only read, and else none."""
    named: Sequence[tuple[bytes, LockStrength, Offered]]
    """The rows of this shard that the locked entries name."""


class LockRun(TxnCall["RunLocked"], frozen=True, tag=28):
    """Locks many rows that the transaction has just read, all or none. It waits for nobody, and sends no row back."""

    step: int
    keys: Sequence[bytes]
    strength: LockStrength
    snapshot: Timestamp
    """No row may have a later version."""
    as_spans: bool
    """Whether the transaction's spans are to hold the rows, in the place of row locks."""


class RunLocked(Answer, frozen=True, tag=128):
    lock_epoch: Timestamp
    versions: Sequence[int] | None
    """The version of each row, or none with `as_spans`. None: nothing was locked."""


class Withdraw(Unlock, frozen=True, tag=27):
    """An `Unlock` after a `LockEach` was given up. Only the leader knows which named rows that call has locked."""

    withdrawn: int
    """The step of that call."""
