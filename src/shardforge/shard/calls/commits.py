"""The calls of the commit protocol, and those by which a large transaction writes before its COMMIT."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from shardforge.ids import Bounds, Timestamp, TxnId
from shardforge.shard.calls.locks import NO_LOCKS, Granted
from shardforge.shard.calls.messages import Answer, Call, Done, TxnCall
from shardforge.shard.state.command import Command, KeyValue


class Reads(msgspec.Struct, frozen=True, array_like=True):
    """What a serializable transaction has read in a shard, at its snapshot."""

    snapshot: Timestamp
    keys: list[bytes]
    spans: list[Bounds]


class OnePhaseCommit(TxnCall["Decided"], frozen=True, tag=11):
    """The whole COMMIT of a transaction in one shard: `Prewrite`, a timestamp, and `Decide`."""

    lock_epoch: Timestamp
    """The reclaim under which its oldest lock in the shard was granted, or NO_LOCKS."""
    anchor: bytes
    writes: Sequence[KeyValue]
    reads: Reads | None
    early: bool
    rewrites: bool = False


class Prewrite(TxnCall["Done | Prewritten"], frozen=True, tag=12):
    """The first round: a pending commit for the writes and streams. A shard without the anchor replicates intents."""

    lock_epoch: Timestamp
    anchor: bytes
    writes: Sequence[KeyValue]
    floor: Timestamp = Timestamp(0)
    """The commit timestamp will be above it."""
    allocates: bool = False
    """Whether it wants `Prewritten`."""
    rewrites: bool = False
    """Whether the transaction may have deleted keys and written them again."""


class Prewritten(Answer, frozen=True, tag=125):
    timestamp: Timestamp
    """It was allocated after the prewrite. The commit takes the largest of its shards (rule R1)."""


class Check(TxnCall[Done], frozen=True, tag=13):
    """Rule R3: the locks stand, and nothing that was read has changed up to the commit timestamp."""

    lock_epoch: Timestamp
    timestamp: Timestamp
    reads: Reads | None


class Decide(TxnCall["Decided"], frozen=True, tag=14):
    """The second round, in the tenure that has prewritten the anchor: a `Check`, and then the record."""

    lock_epoch: Timestamp
    anchor: bytes
    timestamp: Timestamp
    reads: Reads | None
    early: bool
    """Whether to answer once the leader alone has the entry: asynchronous replication."""


class Decided(Answer, frozen=True, tag=111):
    timestamp: Timestamp | None
    """The commit timestamp. 0: the transaction has aborted. None: it has no record."""
    final: bool = True
    finished: bool = False
    """Whether this shard needs no `Finish`."""


class Finish(TxnCall[Done], frozen=True, tag=15):
    """The transaction is over: its intents become versions, or go if the timestamp is 0, and its locks are free."""

    timestamp: Timestamp
    lock_epoch: Timestamp = NO_LOCKS
    """Given by one that wrote nothing, which is refused unless its locks have stood until now."""
    ahead: bool = False
    """Whether the timestamp was reserved, so that the oracle may not have come to it."""
    abandoned: bool = False
    """Whether a call of the transaction was given up, and may yet arrive."""


class Inquire(TxnCall[Decided], frozen=True, tag=16):
    """A process asks for the decision on its own commit. With `abort` there is one afterwards (rule R5)."""

    anchor: bytes
    abort: bool


class Settle(Call[Decided], frozen=True, tag=17):
    """Another leader asks for the decision on intents that no process claims. They abort if there is none."""

    txn: TxnId
    anchor: bytes


class ListPending(Call["PendingTxns"], frozen=True, tag=18):
    """Asks which transactions have pending commits or intents in the shard."""


class PendingTxns(Answer, frozen=True, tag=112):
    txns: Sequence[TxnId]


class ForgetRecords(Call[Done], frozen=True, tag=19):
    """Removes records to which no intent refers any more."""

    records: Sequence[tuple[TxnId, bytes]]


# ---- large transactions --------------------------------------------------------------------------


class Stream(TxnCall[Granted], frozen=True, tag=20):
    """Makes writes of a large transaction intents that nobody waits for. `loaded`: keys that come in files."""

    step: int
    anchor: bytes
    writes: Sequence[KeyValue]
    loaded: Sequence[bytes] = ()
    retracted: Sequence[bytes] = ()
    """Keys whose intents go, for ROLLBACK TO."""


class UndoPrewrite(TxnCall[Done], frozen=True, tag=52):
    """Takes back an undecided attempt to commit files: they go, and the streamed intents stay."""

    step: int
    lock_epoch: Timestamp


class Order(Call[Done], frozen=True, tag=21):
    """Orders a command on keys that nobody else uses; with `txn`, only while that has its pending commit here.

    The leader fills in its term. A command that is not applied raises 53100 or `MovedError`.
    """

    command: Command
    txn: TxnId = TxnId(0)
    step: int = 0
    """It keeps the late pieces of one attempt out of the files of the next."""
