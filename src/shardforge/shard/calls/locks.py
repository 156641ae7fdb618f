"""Defines the calls that acquire and release locks on rows, claims and spans.

A *wish* specifies the lock strength for a key depending on whether the key has a row. A *claim* is a lock that exposes
an uncommitted value to other writers, for deferrable keys and exclusion constraints. Claims that may conflict are
grouped under a common *guard* key.
"""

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
"""The lock epoch of a transaction that holds no locks. It is later than any missed reclaim, so it always validates."""


class LockWaitPolicy(enum.IntEnum):
    """Specifies whether a lock request waits when other transactions hold the row."""

    NEVER = 0
    ALWAYS = 1
    FOR_ROW = 2
    """Lock the key, and wait for it, only if it has a row."""
    UNLESS_STAYING = 3
    """Wait for an existing row only if its holder may be deleting it."""


class LockRow(TxnCall["Granted"], frozen=True, tag=8):
    """Locks one row. `step` is a per-transaction sequence number, so that a delayed call cannot undo a later one."""

    step: int
    key: bytes
    strength: LockStrength
    wait: LockWaitPolicy
    timeout_ms: int
    began_us: int


class Granted(Answer, frozen=True, tag=110):
    """For each key, whether it was locked, and its newest version. If None, the caller must retry with `LockRow`."""

    lock_epoch: Timestamp
    """The timestamp of the leader's last lock reclaim, in which it asked every process for its locks.

    The granted locks stay valid until their process fails to respond to a later reclaim (rule R4).
    """
    rows: Sequence[tuple[bool, Entry] | None]


class LockNext(TxnCall["NextLocked"], frozen=True, tag=24):
    """Allocates a sequence's next value and locks the key of the new row that will use it."""

    step: int
    serial: bytes
    """The SQL layer's name for the sequence and the table. The leader passes it to its `NextKey` hook."""


class NextLocked(Answer, frozen=True, tag=114):
    value: int | None
    """None if the leader's process cannot allocate a value without waiting."""
    keys: Sequence[bytes]
    """The key for the value, if that key is in this shard."""
    granted: Granted


type Offered = tuple[bool, Entry] | None
"""Whether a key was locked, and its newest version. None means that the caller must use `LockRow`."""


class Wish(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """Specifies how to lock a key, depending on whether the leader finds a row there."""

    vacant: LockStrength
    """The strength for a key without a row."""
    present: LockStrength | None
    """The strength for a key with a row. If None, the row is read but not locked, unless its holder may delete it."""
    named: LockStrength | None = None
    """If set, the key is a unique index entry, and the row that it points to is also locked with this strength."""

    @property
    def is_proposal(self) -> bool:
        """Whether the key is for a row that is inserted only if no row exists there, as under ON CONFLICT."""
        return self.present is not self.vacant


PLAIN: Final = tuple(Wish(strength, strength) for strength in LockStrength)
"""For each strength, the wish that uses it whether or not the key has a row."""


class LockEach(TxnCall["GrantedEach"], frozen=True, tag=26):
    """Locks the keys that can be locked without waiting, each according to its wish.

    Once the key of a proposed row turns out to be taken, the leader stops at the next part that is not a proposal
    (`Wish.is_proposal`). The keys of that part were needed only to insert the new row.
    """

    step: int
    parts: Sequence[tuple[Wish, Sequence[bytes]]]


class GrantedEach(Answer, frozen=True, tag=126):
    lock_epoch: Timestamp
    parts: Sequence[Sequence[Offered]]
    """The results for a prefix of the parts. An unlocked row includes its value only if the wish was to read it."""
    named: Sequence[tuple[bytes, LockStrength, Offered]]
    """The rows in this shard that the locked index entries point to."""


class LockRun(TxnCall["RunLocked"], frozen=True, tag=28):
    """Locks many rows that the transaction has just read, all or none. It never waits and returns no row values."""

    step: int
    keys: Sequence[bytes]
    strength: LockStrength
    snapshot: Timestamp
    """Nothing is locked if any row has a version after this timestamp."""
    as_spans: bool
    """Whether to extend the transaction's span locks over the rows instead of taking row locks."""


class RunLocked(Answer, frozen=True, tag=128):
    lock_epoch: Timestamp
    versions: Sequence[int] | None
    """The version of each row (empty with `as_spans`), or None if nothing was locked."""


class LockFirst(TxnCall["FirstLocked"], frozen=True, tag=47):
    """Locks the first `count` rows that are free and have no version after the snapshot. It never waits."""

    step: int
    keys: Sequence[bytes]
    strength: LockStrength
    snapshot: Timestamp
    count: int


class FirstLocked(Answer, frozen=True, tag=147):
    lock_epoch: Timestamp
    rows: Sequence[Entry | None]
    """For a prefix of the keys: the newest version if the row was locked, or None if it was skipped."""


class LockClaims(TxnCall["ClaimsLocked"], frozen=True, tag=29):
    """Share-locks guards, locks claims under them, and lists other transactions' claims. It never waits."""

    step: int
    guards: Sequence[tuple[bytes, Sequence[bytes]]]
    """Each guard with the keys of the new claims."""


class ClaimsLocked(Answer, frozen=True, tag=129):
    lock_epoch: Timestamp
    rivals: Sequence[Sequence[bytes] | None]
    """Other transactions' claims under each guard. None if the guard is unavailable, so nothing was locked under it."""


class LockSpans(TxnCall[Done], frozen=True, tag=25):
    """Replaces the transaction's span locks, and reports the spans that contain all its intents."""

    step: int
    locks: Sequence[SpanLock]
    written: Sequence[Bounds]


class Unlock(TxnCall[Done], frozen=True, tag=10):
    """Downgrades locks, or releases them if the strength is None, and cancels the transaction's lock wait."""

    step: int
    rows: Sequence[tuple[bytes, LockStrength | None]]


class Withdraw(Unlock, frozen=True, tag=27):
    """An `Unlock` that follows an abandoned `LockEach`.

    Only the leader knows which rows that call locked through index entries, so it releases those too.
    """

    withdrawn: int
    """The step of the abandoned call."""
