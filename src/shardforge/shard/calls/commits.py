"""Defines the calls of the commit protocol, and those that large transactions use to write before COMMIT.

A commit first *prewrites* its keys, which makes their readers wait, and is then *decided* by writing a commit record.
That record is stored in the shard of the transaction's *anchor* key. Other shards hold the writes as *intents*
(provisional values) until `Finish` resolves them. `shard/leader/commits.py` describes the protocol.

In a *lock reclaim*, a leader asks every process which locks it holds. A call's `lock_epoch` identifies the reclaim
under which the transaction got its oldest lock in the shard. The leader uses it to detect lost locks (rule R4).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from shardforge.ids import Bounds, Timestamp, TxnId
from shardforge.shard.calls.locks import NO_LOCKS, Granted
from shardforge.shard.calls.messages import Answer, Call, Done, TxnCall
from shardforge.shard.state.command import Command, KeyValue


class Reads(msgspec.Struct, frozen=True, array_like=True):
    """A serializable transaction's read set in one shard, and the snapshot at which it was read."""

    snapshot: Timestamp
    keys: list[bytes]
    spans: list[Bounds]
    indexes: dict[int, tuple[tuple[int, ...], bytes]] = {}
    """The shape and numbers of a `ColocatedIndex`, by the position of a span in which only that index was read.

    Release 0.6.0 ignores this, and so reports more conflicts.
    """


class OnePhaseCommit(TxnCall["Decided"], frozen=True, tag=11):
    """Commits a single-shard transaction in one call: prewrite, timestamp allocation and decision."""

    lock_epoch: Timestamp
    """The lock reclaim under which the transaction got its oldest lock in the shard, or NO_LOCKS."""
    anchor: bytes
    writes: Sequence[KeyValue]
    reads: Reads | None
    early: bool
    rewrites: bool = False


class Prewrite(TxnCall["Done | Prewritten"], frozen=True, tag=12):
    """The first commit phase: creates a pending commit for `writes` and for any writes that were streamed earlier.

    Shards that do not contain the anchor also replicate the writes as intents.
    """

    lock_epoch: Timestamp
    anchor: bytes
    writes: Sequence[KeyValue]
    floor: Timestamp = Timestamp(0)
    """An exclusive lower bound on the commit timestamp."""
    allocates: bool = False
    """Whether the leader should allocate a timestamp and return it in `Prewritten`."""
    rewrites: bool = False
    """Whether the transaction may have deleted keys and written them again."""


class Prewritten(Answer, frozen=True, tag=125):
    timestamp: Timestamp
    """Allocated after the prewrite. The commit uses the largest timestamp returned by its shards (rule R1)."""


class Check(TxnCall[Done], frozen=True, tag=13):
    """Validates that the locks are still held and that the read set is unchanged at `timestamp` (rule R3)."""

    lock_epoch: Timestamp
    timestamp: Timestamp
    reads: Reads | None


class Decide(TxnCall["Decided"], frozen=True, tag=14):
    """The second commit phase: validates like `Check`, then writes the commit record.

    Only the leader that prewrote the anchor accepts this call, and only within the same tenure (period of leadership).
    """

    lock_epoch: Timestamp
    anchor: bytes
    timestamp: Timestamp
    reads: Reads | None
    early: bool
    """Whether to respond as soon as the entry is durable on the leader (asynchronous replication)."""


class Decided(Answer, frozen=True, tag=111):
    timestamp: Timestamp | None
    """The commit timestamp, 0 if the transaction aborted, or None if it has no commit record."""
    final: bool = True
    finished: bool = False
    """True if the caller does not need to send `Finish` to this shard."""


class Finish(TxnCall[Done], frozen=True, tag=15):
    """Ends a transaction: resolves its intents (or drops them if `timestamp` is 0) and releases its locks."""

    timestamp: Timestamp
    lock_epoch: Timestamp = NO_LOCKS
    """Set by a transaction that wrote nothing. The call fails if the transaction has lost its locks."""
    ahead: bool = False
    """Whether `timestamp` was reserved in the future (`Reserve`), so the oracle may not have reached it yet."""
    abandoned: bool = False
    """Whether the transaction abandoned a call that may still arrive."""


class Inquire(TxnCall[Decided], frozen=True, tag=16):
    """Asks for the outcome of the caller's own commit. With `abort`, an undecided commit is aborted (rule R5)."""

    anchor: bytes
    abort: bool


class Settle(Call[Decided], frozen=True, tag=17):
    """Sent by another leader to learn the outcome of orphaned intents. An undecided commit is aborted."""

    txn: TxnId
    anchor: bytes


class ListPending(Call["PendingTxns"], frozen=True, tag=18):
    """Asks which transactions have pending commits or intents in the shard."""


class PendingTxns(Answer, frozen=True, tag=112):
    txns: Sequence[TxnId]


class ForgetRecords(Call[Done], frozen=True, tag=19):
    """Removes commit records that no intent refers to any longer."""

    records: Sequence[tuple[TxnId, bytes]]


# ---- large transactions --------------------------------------------------------------------------


class Stream(TxnCall[Granted], frozen=True, tag=20):
    """Writes intents for a large transaction before COMMIT. Readers do not wait for these intents.

    `loaded` lists the keys whose rows arrive in files instead.
    """

    step: int
    anchor: bytes
    writes: Sequence[KeyValue]
    loaded: Sequence[bytes] = ()
    retracted: Sequence[bytes] = ()
    """Keys whose intents should be removed, for ROLLBACK TO."""


class UndoPrewrite(TxnCall[Done], frozen=True, tag=52):
    """Undoes the prewrite of an undecided large commit. Its files are dropped and its streamed intents are kept."""

    step: int
    lock_epoch: Timestamp


class Order(Call[Done], frozen=True, tag=21):
    """Proposes a command that affects keys no other transaction uses.

    If `txn` is set, the call is accepted only while that transaction has a pending commit in the shard. The leader
    fills in its term. Raises 53100 or `MovedError` if the command is not applied.
    """

    command: Command
    txn: TxnId = TxnId(0)
    step: int = 0
    """The sequence number of the commit attempt, so that an attempt's delayed file pieces do not reach the next one."""
