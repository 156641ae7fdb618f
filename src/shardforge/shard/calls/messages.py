"""The calls that a shard's leader answers, and the answers. In its own process they are passed as they are.

Each call names the type of its answer. A new kind takes a free tag, and joins its union in `shard/transport/wire.py`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeAlias, TypeVar

import msgspec

from shardforge.errors import ConsensusError
from shardforge.ids import INFINITY, Bounds, NodeId, Timestamp, TxnId
from shardforge.raft.messages import ConfState
from shardforge.shard.locks.key_spans import SpanLock
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.command import Command, KeyValue
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.ledger import Roster
from shardforge.shard.timeline.horizon import Horizon
from shardforge.shard.timeline.timeline import Segment
from shardforge.storage.engine import Pair
from shardforge.storage.estimation import Amount
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap

if TYPE_CHECKING:
    from shardforge.shard.calls.replies import Later

A_co = TypeVar("A_co", bound="Answer", covariant=True)
L = TypeVar("L")
"""The leader that a handler gets. Its class lies in a higher layer."""

Handled: TypeAlias = "A_co | Later[A_co] | Coroutine[Any, Any, A_co]"
"""What a handler returns: the answer, one that a callback will give, or work that needs a task."""
Handler: TypeAlias = "Callable[[L, Any], Handled[Any]]"


class MovedError(ConsensusError):
    """The tenure is over, and the call may or may not have been carried out. The caller looks its keys up again."""

    def __init__(self) -> None:
        super().__init__("the shard has another leader by now", hint="Try again in a moment.")


class Call(msgspec.Struct, Generic[A_co], frozen=True, array_like=True):
    """A call that needs no locks. A new leader answers it during its reclaim."""

    @classmethod
    def answered_by(cls, handler: Callable[[L, Self], Handled[A_co]]) -> tuple[type, Handler[L]]:
        """Pair this kind with its handler, so that mypy checks what that takes and gives."""
        return cls, handler


class TxnCall(Call[A_co], frozen=True):
    """A call of a living process for one of its transactions."""

    txn: TxnId


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """An answer. A refusal is a DatabaseError."""


class Done(Answer, frozen=True, tag=100):
    """The call was carried out."""


class Moved(Answer, frozen=True, tag=101):
    """The tenure is over. The caller gets a `MovedError`."""


class Working(Answer, frozen=True, tag=102):
    """The call takes a while. The caller asks for its answer again, by its number alone."""


DONE: Final = Done()


class Location(msgspec.Struct, frozen=True, array_like=True):
    """Where a shard is led."""

    descriptor: ShardDescriptor
    node: NodeId
    tenure: Timestamp


# ---- read ----------------------------------------------------------------------------------------


class ReadKeys(Call["Found"], frozen=True, tag=1):
    """Asks for the version of each key at a timestamp. INFINITY asks for the newest."""

    keys: Sequence[bytes]
    timestamp: Timestamp


class Found(Answer, frozen=True, tag=103):
    """The versions of the first keys, at least of one."""

    versions: Sequence[Entry]
    unused: int = 0
    """Release 0.5.0 still sends this field, so no other one can take its place."""


class ScanSpans(Call["Scanned"], frozen=True, tag=2):
    """Asks for up to `most` rows of each span, and `rows_max` in all. Rows that fail the filter may be left out."""

    spans: Sequence[Bounds]
    timestamp: Timestamp
    reverse: bool
    most: int
    rows_max: int
    remote_filter: bytes = b""


class Scanned(Answer, frozen=True, tag=104):
    """For each of the first spans, its rows and the bound up to which it was read."""

    parts: Sequence[tuple[list[Pair], bytes]]
    unused: int = 0


class ScanPastDamage(Call["Salvaged"], frozen=True, tag=23):
    """Asks for the first rows of a span, up to and past the first gap that damaged files have left."""

    start: bytes
    end: bytes
    timestamp: Timestamp


class Salvaged(Answer, frozen=True, tag=113):
    rows: list[Pair]
    gap: Gap | None
    reached: bytes


class IntentsIn(TxnCall["Intents"], frozen=True, tag=3):
    """Asks for what a large transaction has streamed into a span."""

    lock_epoch: Timestamp
    start: bytes
    end: bytes
    reverse: bool


class IntentsOn(TxnCall["Intents"], frozen=True, tag=22):
    """Asks for what it has streamed to keys. The answer has the first ones, and its `end` is the last of these."""

    keys: Sequence[bytes]
    lock_epoch: Timestamp | None = None
    """With it, a key need not have an intent."""


class Intents(Answer, frozen=True, tag=105):
    """All of them in the first part of the span."""

    start: bytes
    end: bytes
    values: dict[bytes, bytes | None]


class VersionsIn(Call["Versions"], frozen=True, tag=4):
    """Asks for the applied versions of a span with timestamps in (since, until]."""

    start: bytes
    end: bytes
    since: Timestamp
    until: Timestamp
    count_max: int = 2000


class Versions(Answer, frozen=True, tag=106):
    """The key and timestamp of each, and the key from which there may be more; empty at the end."""

    found: Sequence[tuple[bytes, Timestamp]]
    resume: bytes


class ReadChanges(Call["Changed"], frozen=True, tag=41):
    """Asks for the value of each key before and after its commit at a timestamp."""

    commits: Sequence[tuple[Timestamp, bytes]]


class Changed(Answer, frozen=True, tag=141):
    """The values of the first keys, at least of one."""

    values: Sequence[tuple[bytes | None, bytes | None]]


class LandmarksIn(Call["Landmarks"], frozen=True, tag=42):
    """Asks for keys that lie about evenly in the shard's part of a span, by the indexes of its files."""

    start: bytes
    end: bytes


class Landmarks(Answer, frozen=True, tag=142):
    """The keys, in order."""

    keys: Sequence[bytes]


class PairsIn(Call["Pairs"], frozen=True, tag=5):
    """Asks for the first pairs of a span of the engine's own keys."""

    start: bytes
    end: bytes
    count_max: int


class Pairs(Answer, frozen=True, tag=107):
    pairs: Sequence[Pair]


class ReadPortion(Call["Portion"], frozen=True, tag=50):
    """Asks for the first pairs of a span of the engine's own keys: `count_max`, or about a megabyte."""

    start: bytes
    end: bytes
    count_max: int


class Portion(Answer, frozen=True, tag=150):
    pairs: Sequence[Pair]
    more: bool


class Measure(Call["Measured"], frozen=True, tag=51):
    """Asks about how much some spans of the shard hold."""

    spans: Sequence[Bounds]
    remote_filter: bytes
    """It tells by the key which rows count; empty: all do."""
    spans_in_all: int
    """The number of spans that the caller adds up. Their errors cancel out, so each needs a smaller sample."""
    enough: int = 0
    """If this is not 0, the smallest sample will do, and the count may stop once it has reached this number."""


class Measured(Answer, frozen=True, tag=151):
    amount: Amount


class Close(Call["ClosedAt"], frozen=True, tag=6):
    """Closes a timestamp that was allocated before. Without `wait`, commits under way may close only an earlier one."""

    timestamp: Timestamp
    wait: bool
    spans: Sequence[Bounds] = ()
    """If there are any, it waits only for commits on their keys."""


class ClosedAt(Answer, frozen=True, tag=108):
    """Every commit up to the timestamp is in the entries up to the index."""

    timestamp: Timestamp
    index: int


class Describe(Call["Description"], frozen=True, tag=7):
    """Asks for a `Description`."""


class Description(Answer, frozen=True, tag=109):
    members: ConfState
    size_bytes: int
    collected: Timestamp


# ---- lock ----------------------------------------------------------------------------------------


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


class LockSpans(TxnCall[Done], frozen=True, tag=25):
    """Names all of a transaction's locks on spans, and where all its intents lie."""

    step: int
    locks: Sequence[SpanLock]
    written: Sequence[Bounds]


class Unlock(TxnCall[Done], frozen=True, tag=10):
    """Weakens locks, or gives them back (None), and ends the transaction's wait."""

    step: int
    rows: Sequence[tuple[bytes, LockStrength | None]]


# ---- commit --------------------------------------------------------------------------------------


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


# ---- lone changes ---------------------------------------------------------------------------------


class ChangeRow(TxnCall["ChangeAnswer"], frozen=True, tag=60):
    """A whole transaction: the leader locks a row, computes its change, and commits."""

    key: bytes
    change: Any
    """The SQL layer's description of the change. The leader passes it to its `Compute` hook."""
    confirmed: Sequence[TxnId]
    """Earlier changes whose answers the sender has got."""
    began_us: int | None = None
    """When its transaction began. None: the change must not wait for a lock."""
    timeout_ms: int = 0
    """Its `lock_timeout`. After the refusals 55P03 and 40P01, the change counts as declined."""


class FindReceipt(TxnCall["ChangeAnswer"], frozen=True, tag=61):
    """Asks the present leader of its key for the outcome of a `ChangeRow`. The change waits for no lock any more."""


class ChangeMade(Answer, frozen=True, tag=160):
    """Receipts store it, so it is a part of the data format too."""

    timestamp: Timestamp
    """That of its commit; 0 if there was nothing to write."""
    result: bytes


class ChangeDeclined(Answer, frozen=True, tag=161):
    """The change has had no effect, and never will have. Only `compute` gives a reason other than 0."""

    reason: int


ChangeAnswer: TypeAlias = ChangeMade | ChangeDeclined
DECLINED: Final = ChangeDeclined(0)


class RunQuery(Call["QueryRows | ChangeDeclined"], frozen=True, tag=62):
    """Asks for the result of a short query over the newest rows with a prefix. It is declined as a change is."""

    prefix: bytes
    query: bytes


class QueryRows(Answer, frozen=True, tag=162):
    """The encoded rows, and for each table or index how many scans have read how many rows."""

    rows: Sequence[bytes]
    counts: Sequence[tuple[int, int, int]]


# ---- load ----------------------------------------------------------------------------------------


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


# ---- the controller, which is the meta shard's leader --------------------------------------------


class Allocate(Call["News"], frozen=True, tag=30):
    """Asks for timestamps above `after`, which may be one that was reserved. INFINITY is whichever is reserved."""

    version: int
    """The version of the caller's roster."""
    count: int
    after: Timestamp = Timestamp(0)
    segment: Timestamp = INFINITY
    """The newest segment of the caller's timeline."""
    unused_node: int = 0
    unused_shards: Sequence[tuple[int, int]] = ()
    """Release 0.5.0 still sends these two fields, so no others can take their places."""


class Reserve(Call["News"], frozen=True, tag=31):
    """Asks for a timestamp that the others come to so much later. There may be none."""

    distance_us: int


class Join(Call["News"], frozen=True, tag=32):
    """Asks for an incarnation in place of the one that the node has, or of 0. So a late copy ends no later run."""

    node: NodeId
    former: int


class Renew(Call["News"], frozen=True, tag=33):
    """Renews a process's lease, and says from which timestamp on it reads."""

    version: int
    incarnation: int
    oldest: Timestamp
    segment: Timestamp = INFINITY
    """The newest segment of the caller's timeline."""


class Leave(Call["News"], frozen=True, tag=34):
    """Says that a process has ended its sessions, or has exited."""

    incarnation: int


class News(Answer, frozen=True, tag=130):
    numbers: Sequence[int]
    """The timestamps, or the incarnation that was given or renewed. Empty: the call was refused."""
    last: Timestamp
    roster: Roster | None
    """None where the caller has this one."""
    horizon: Horizon | None = None
    segments: Sequence[Segment] | None = ()
    """What the caller's timeline lacks up to `last`; None if the answer does not tell."""
    unused: Sequence[int] = ()
