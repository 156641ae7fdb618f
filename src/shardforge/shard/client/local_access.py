"""Declares the direct interface to a leader in the same process. `shard/leader/` implements it.

A transaction that runs in the leader's process uses it to read, lock and commit without building calls or waiting.

The interface is declared here because a leader is itself a client of other shards, so the client package cannot import
the leader. These are base classes rather than protocols, because compiled code calls the methods of a class much
faster.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence

from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.commits import Decided, OnePhaseCommit
from shardforge.shard.calls.messages import Answer, Call, Handled, Location
from shardforge.shard.calls.replies import Later
from shardforge.shard.calls.verdicts import Verdict
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.replica.reader import ShardReader
from shardforge.storage.newest_cache import Entry


class Tenure(ShardReader):
    """One period of leadership of a shard. Declares only what a shard handle needs for calls and reads."""

    @property
    @abstractmethod
    def location(self) -> Location:
        """The address that other processes need to call this tenure."""

    @abstractmethod
    def reads_at(self, timestamp: int) -> bool:
        """Return whether every commit up to `timestamp`, an allocated one, is either in the engine or pending here."""

    @abstractmethod
    def answer[A: Answer](self, call: Call[A]) -> Handled[A]:
        """Execute a call for a coroutine. Return the answer or something to await, or raise the call's error."""

    @abstractmethod
    def begin[A: Answer](self, call: Call[A]) -> A | DatabaseError | Later[A]:
        """Execute a call for a callback-based caller. A call that has to wait runs in a task."""


class LocalDecision(Later[Decided]):
    """The outcome of a commit in a shard that the committing process leads."""

    def __init__(self) -> None:
        super().__init__()
        self.unrecorded: Timestamp | None = None
        """The commit timestamp, if the commit was proposed without a commit record.

        If the tenure ends before the outcome is known, the caller checks its rows to see whether the entry was applied.
        """


class LocalAccess:
    """Non-blocking operations that a transaction performs directly on a leader in its own process.

    An operation that reports failure has no relevant side effects, and its caller falls back to a regular call.
    """

    def __init__(self, applied: Tenure) -> None:
        self.applied = applied
        """Reads the replica's applied state, for callers that need neither a lease nor the pending commits."""

    @property
    @abstractmethod
    def lock_epoch(self) -> Timestamp | None:
        """The timestamp of the leader's last lock reclaim, or None if it is not granting locks (rule R6).

        In a lock reclaim, the leader asks every process which locks it holds.
        """

    @property
    @abstractmethod
    def serves(self) -> bool:
        """Whether the leader can serve a transaction's call immediately."""

    @abstractmethod
    def try_newest(self, key: bytes) -> Entry | None:
        """Return the newest committed version of a row, or None if that would require waiting (rule R2)."""

    @abstractmethod
    def prefetch(self, keys: Sequence[bytes]) -> None:
        """Read the newest versions of many keys into the cache."""

    @abstractmethod
    def try_lock(self, txn: TxnId, step: int, key: bytes, strength: LockStrength, version: int) -> bool:
        """Lock a row whose newest version was just read. Return False on a conflict. Requires a `lock_epoch`."""

    @abstractmethod
    def vacant_since(self, txn: TxnId, keys: Sequence[bytes]) -> int | None:
        """Return the timestamp since which none of the keys has had a row, or None if any key may have a row
        or lock.
        """

    @abstractmethod
    def lock_vacant(self, txn: TxnId, step: int, keys: Sequence[bytes]) -> None:
        """Lock keys that were just found vacant. Requires a `lock_epoch`."""

    @abstractmethod
    def try_rows(self, keys: Sequence[bytes]) -> list[tuple[int, bytes]] | None:
        """Return the newest committed versions of many keys (rule R2).

        Return None unless every key has a row that can be read without waiting.
        """

    @abstractmethod
    def try_lock_rows(
        self, txn: TxnId, step: int, keys: Sequence[bytes], strength: LockStrength, rows: list[tuple[int, bytes]]
    ) -> bool:
        """Lock all rows that `try_rows` just read. If another transaction holds any, lock nothing and return False.

        Requires a `lock_epoch`.
        """

    @abstractmethod
    def try_unlock(self, txn: TxnId, key: bytes, kept: LockStrength | None) -> bool:
        """Downgrade a lock to the strength `kept`, or release it if `kept` is None."""

    @abstractmethod
    def try_commit(self, call: OnePhaseCommit) -> LocalDecision | None:
        """Start a single-shard commit. It writes a commit record only if it has to wait."""

    @abstractmethod
    def try_finish(self, txn: TxnId, verdict: Verdict, lock_epoch: Timestamp | None) -> bool:
        """End a small transaction. If `lock_epoch` is given, its locks must have been held since then (rule R3)."""
