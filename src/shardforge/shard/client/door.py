"""What a shard's handle knows of a leader in its own process. `shard/leader/` implements these classes.

A leader is itself a client of other shards, so the client cannot import it.
They are base classes and not protocols, because compiled code calls the methods of a class much faster.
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
    """A leader, as far as the handle passes calls and reads to it."""

    @property
    @abstractmethod
    def location(self) -> Location:
        """What other processes need in order to call this tenure."""

    @abstractmethod
    def reads_at(self, timestamp: int) -> bool:
        """Return whether the engine and the pending commits have every commit up to an allocated timestamp."""

    @abstractmethod
    def answer[A: Answer](self, call: Call[A]) -> Handled[A]:
        """Carry out a call for a coroutine, which awaits the result unless it is the answer. Raises the refusal."""

    @abstractmethod
    def begin[A: Answer](self, call: Call[A]) -> A | DatabaseError | Later[A]:
        """Carry out a call for a caller that takes a callback. A call that has to wait gets a task."""


class LocalDecision(Later[Decided]):
    """The outcome of a commit that its own process leads."""

    def __init__(self) -> None:
        super().__init__()
        self.unrecorded: Timestamp | None = None
        """The commit's timestamp, if its entry has no commit record.

        Should the tenure end before the answer, the caller can tell from its rows whether that entry was applied.
        """


class Door:
    """The steps that a transaction takes at a leader in its own process without a call, because they never wait.

    A step that declines has changed nothing that matters, and its caller makes the call instead.
    """

    def __init__(self, applied: Tenure) -> None:
        self.applied = applied
        """Reads the replica as it is. This suits callers that need neither a lease nor the pending commits."""

    @property
    @abstractmethod
    def lock_epoch(self) -> Timestamp | None:
        """The lock reclaim under which the leader grants locks, or None while it grants none (rule R6)."""

    @property
    @abstractmethod
    def serves(self) -> bool:
        """Whether the leader would take a transaction's call at once."""

    @abstractmethod
    def try_newest(self, key: bytes) -> Entry | None:
        """Return the newest committed version of a row, or None if finding it would mean waiting (rule R2)."""

    @abstractmethod
    def prefetch(self, keys: Sequence[bytes]) -> None:
        """Read the newest versions of many keys into the cache."""

    @abstractmethod
    def try_lock(self, txn: TxnId, step: int, key: bytes, strength: LockStrength, version: int) -> bool:
        """Lock a row whose newest version was just read, unless somebody is in the way. Requires a `lock_epoch`."""

    @abstractmethod
    def vacant_since(self, txn: TxnId, keys: Sequence[bytes]) -> int | None:
        """Return the timestamp since which none of the keys has a row, or None if one may have a row or a lock."""

    @abstractmethod
    def lock_vacant(self, txn: TxnId, step: int, keys: Sequence[bytes]) -> None:
        """Lock keys that were just found vacant. Requires a `lock_epoch`."""

    @abstractmethod
    def try_rows(self, keys: Sequence[bytes]) -> list[tuple[int, bytes]] | None:
        """Return the newest committed versions of many keys, or None unless each is a row that is at hand (rule R2)."""

    @abstractmethod
    def try_lock_rows(
        self, txn: TxnId, step: int, keys: Sequence[bytes], strength: LockStrength, rows: list[tuple[int, bytes]]
    ) -> bool:
        """Lock all rows that `try_rows` has just read, or none if any has a holder. Requires a `lock_epoch`."""

    @abstractmethod
    def try_unlock(self, txn: TxnId, key: bytes, kept: LockStrength | None) -> bool:
        """Weaken a lock to the strength `kept`, or release it if that is None."""

    @abstractmethod
    def try_commit(self, call: OnePhaseCommit) -> LocalDecision | None:
        """Begin a commit in this shard alone. Unless it has to wait, it writes no commit record."""

    @abstractmethod
    def try_finish(self, txn: TxnId, verdict: Verdict, lock_epoch: Timestamp | None) -> bool:
        """End a small transaction. With a `lock_epoch`, its locks must have stood since that reclaim (rule R3)."""
