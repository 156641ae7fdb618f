"""The calls that lock rows, claims and spans, and give them back."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

import msgspec

from shardforge.ids import INFINITY, Bounds, Timestamp
from shardforge.shard.calls.messages import Answer, Done, TxnCall
from shardforge.shard.locks.key_spans import SpanLock
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage.newest_cache import Entry

NO_LOCKS: Final = INFINITY
"""The lock epoch of a transaction that has no lock to lose: every missed reclaim lies before it."""


class LockWaitPolicy(enum.IntEnum):
    """When a request waits for a row that others hold."""

    NEVER = 0
    ALWAYS = 1
    FOR_ROW = 2
    """Only a key with a row is waited for, or locked at all."""
    UNLESS_STAYING = 3
    """A row is not waited for unless its holder may be deleting it."""


class LockRow(TxnCall["Granted"], frozen=True, tag=8):
    """Locks one row. A transaction numbers its `step`s, so that a late one undoes no later one."""

    step: int
    key: bytes
    strength: LockStrength
    wait: LockWaitPolicy
    timeout_ms: int
    began_us: int


class Granted(Answer, frozen=True, tag=110):
    """For each key, whether it is locked, and its newest version. None: only `LockRow` can tell."""

    lock_epoch: Timestamp
    """The leader's last reclaim. The locks stand until their process misses a later one (rule R4)."""
    rows: Sequence[tuple[bool, Entry] | None]


class LockNext(TxnCall["NextLocked"], frozen=True, tag=24):
    """Allocates a sequence's next value, and locks the key of the new row that gets it."""

    step: int
    serial: bytes
    """The SQL layer's name for the sequence and the table. The leader passes it to its `NextKey` hook."""


class NextLocked(Answer, frozen=True, tag=114):
    value: int | None
    """None: the leader's process has no value at hand."""
    keys: Sequence[bytes]
    """The value's key, if that lies in the shard."""
    granted: Granted


type Offered = tuple[bool, Entry] | None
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


class LockFirst(TxnCall["FirstLocked"], frozen=True, tag=47):
    """Locks the first `count` rows that are free, and have no version after the snapshot. It waits for nobody."""

    step: int
    keys: Sequence[bytes]
    strength: LockStrength
    snapshot: Timestamp
    count: int


class FirstLocked(Answer, frozen=True, tag=147):
    lock_epoch: Timestamp
    rows: Sequence[Entry | None]
    """For each of the first keys, its newest version if it is locked. None: the row is skipped."""


class LockClaims(TxnCall["ClaimsLocked"], frozen=True, tag=29):
    """Shares guards, locks claims under them, and lists those of other transactions. It waits for nobody."""

    step: int
    guards: Sequence[tuple[bytes, Sequence[bytes]]]
    """Each guard with the keys of the new claims."""


class ClaimsLocked(Answer, frozen=True, tag=129):
    lock_epoch: Timestamp
    rivals: Sequence[Sequence[bytes] | None]
    """The others' claims under each guard. None: the guard cannot be shared now, and nothing was locked under it."""


class LockSpans(TxnCall[Done], frozen=True, tag=25):
    """Names all of a transaction's locks on spans, and where all its intents lie."""

    step: int
    locks: Sequence[SpanLock]
    written: Sequence[Bounds]


class Unlock(TxnCall[Done], frozen=True, tag=10):
    """Weakens locks, or gives them back (None), and ends the transaction's wait."""

    step: int
    rows: Sequence[tuple[bytes, LockStrength | None]]


class Withdraw(Unlock, frozen=True, tag=27):
    """An `Unlock` after a `LockEach` was given up. Only the leader knows which named rows that call has locked."""

    withdrawn: int
    """The step of that call."""
