"""The calls that a shard's leader answers, and the answers. In its own process they are passed as they are.

A subclass of `Call` or `Answer` with a tag of its own is a further kind, wherever it is defined.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from functools import cache, reduce
from operator import or_
from typing import Any, Final, TypeAlias

import msgspec

from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import INFINITY, Bounds, NodeId, ShardId, Timestamp, TxnId
from shardforge.raft.messages import ConfState
from shardforge.shard.command import Command, KeyValue
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.leader.locks import LockStrength
from shardforge.storage.engine import Pair
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap

METHOD: Final = "shard"


class MovedError(ConsensusError):
    """The tenure is over, and the call may or may not have been carried out. The caller looks its keys up again."""

    def __init__(self) -> None:
        super().__init__("the shard has another leader by now", hint="Try again in a moment.")


@cache
def _decoder(of_calls: bool) -> Callable[[bytes], Any]:
    kinds = [*Call.__subclasses__(), *TxnCall.__subclasses__()] if of_calls else Answer.__subclasses__()
    union: Any = reduce(or_, [kind for kind in kinds if kind is not TxnCall])
    return msgspec.msgpack.Decoder(tuple[int, int, int, bool, union | None] if of_calls else union).decode


class _Message(msgspec.Struct, frozen=True, array_like=True):
    def __init_subclass__(cls) -> None:
        _decoder.cache_clear()


class Call(_Message, frozen=True):
    """A call that needs no locks. A new leader answers it during its reclaim."""


class TxnCall(Call, frozen=True):
    """A call of a living process for one of its transactions."""

    txn: TxnId


class Answer(_Message, frozen=True):
    """An answer. A refusal is a DatabaseError."""


class Done(Answer, frozen=True, tag=100):
    """The call was carried out."""


class Moved(Answer, frozen=True, tag=101):
    """See `MovedError`."""


class Working(Answer, frozen=True, tag=102):
    """The call takes a while. The caller asks for its answer again, by its number alone."""


DONE: Final = Done()


class Location(msgspec.Struct, frozen=True, array_like=True):
    """Where a shard is led."""

    descriptor: ShardDescriptor
    node: NodeId
    tenure: Timestamp


# ---- read ----------------------------------------------------------------------------------------


class ReadKeys(Call, frozen=True, tag=1):
    """Asks for the version of each key at a timestamp. INFINITY asks for the newest."""

    keys: Sequence[bytes]
    timestamp: Timestamp


class Found(Answer, frozen=True, tag=103):
    """The versions of the first keys, at least of one."""

    versions: Sequence[Entry]
    index: int
    """The read index: a replica that has applied this entry has every commit up to the timestamp. 0: there is none."""


class ScanSpans(Call, frozen=True, tag=2):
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
    index: int


class ScanPastDamage(Call, frozen=True, tag=23):
    """Asks for the first rows of a span, up to and past the first gap that damaged files have left."""

    start: bytes
    end: bytes
    timestamp: Timestamp


class Salvaged(Answer, frozen=True, tag=113):
    rows: list[Pair]
    gap: Gap | None
    reached: bytes


class IntentsIn(TxnCall, frozen=True, tag=3):
    """Asks for what a large transaction has streamed into a span."""

    lock_epoch: Timestamp
    start: bytes
    end: bytes
    reverse: bool


class IntentsOn(TxnCall, frozen=True, tag=22):
    """Asks for what it has streamed to keys. The answer has the first ones, and no bounds."""

    keys: Sequence[bytes]


class Intents(Answer, frozen=True, tag=105):
    """All of them in the first part of the span."""

    start: bytes
    end: bytes
    values: dict[bytes, bytes | None]


class VersionsIn(Call, frozen=True, tag=4):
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


class ReadChanges(Call, frozen=True, tag=41):
    """Asks for the value of each key before and after its commit at a timestamp."""

    commits: Sequence[tuple[Timestamp, bytes]]


class Changed(Answer, frozen=True, tag=141):
    """The values of the first keys, at least of one."""

    values: Sequence[tuple[bytes | None, bytes | None]]


class LandmarksIn(Call, frozen=True, tag=42):
    """Asks for keys that lie about evenly in the shard's part of a span, by the indexes of its files."""

    start: bytes
    end: bytes


class Landmarks(Answer, frozen=True, tag=142):
    """The keys, in order."""

    keys: Sequence[bytes]


class PairsIn(Call, frozen=True, tag=5):
    """Asks for the first pairs of a span of the engine's own keys."""

    start: bytes
    end: bytes
    count_max: int


class Pairs(Answer, frozen=True, tag=107):
    pairs: Sequence[Pair]


class Close(Call, frozen=True, tag=6):
    """Closes a timestamp that was drawn before. Without `wait`, commits under way may close only an earlier one."""

    timestamp: Timestamp
    wait: bool
    spans: Sequence[Bounds] = ()
    """If there are any, it waits only for commits on their keys."""


class ClosedAt(Answer, frozen=True, tag=108):
    """Every commit up to the timestamp is in the entries up to the index."""

    timestamp: Timestamp
    index: int


class Describe(Call, frozen=True, tag=7):
    """Asks for a `Description`."""


class Description(Answer, frozen=True, tag=109):
    members: ConfState
    size_bytes: int
    collected: Timestamp


# ---- lock ----------------------------------------------------------------------------------------


class LockWaitPolicy(enum.IntEnum):
    """When a request waits for a row that others hold."""

    NEVER = 0
    ALWAYS = 1
    FOR_ROW = 2
    """Only a key with a row is waited for, or locked at all."""
    UNLESS_STAYING = 3
    """A row is not waited for unless its holder may be deleting it."""


class LockRow(TxnCall, frozen=True, tag=8):
    """Locks one row. A transaction numbers its `step`s, so that a late one undoes no later one."""

    step: int
    key: bytes
    strength: LockStrength
    wait: LockWaitPolicy
    timeout_ms: int
    began_us: int


class LockFree(TxnCall, frozen=True, tag=9):
    """Locks those of the rows that need no waiting."""

    step: int
    keys: Sequence[bytes]
    strength: LockStrength


class Granted(Answer, frozen=True, tag=110):
    """For each key, whether it is locked, and its newest version. None: only `LockRow` can tell."""

    lock_epoch: Timestamp
    """The leader's last reclaim. The locks stand until their process misses a later one (rule R4)."""
    rows: Sequence[tuple[bool, Entry] | None]


class LockNext(TxnCall, frozen=True, tag=24):
    """Draws a sequence's next value, and locks the key of the new row that gets it. It is new in version 0.4."""

    step: int
    serial: bytes
    """What `NextKey` takes."""


class Drawn(Answer, frozen=True, tag=114):
    value: int | None
    """None: the leader's process has no value at hand."""
    keys: Sequence[bytes]
    """The value's key, if that lies in the shard."""
    granted: Granted


class Unlock(TxnCall, frozen=True, tag=10):
    """Weakens locks, or gives them back (None), and ends the transaction's wait."""

    step: int
    rows: Sequence[tuple[bytes, LockStrength | None]]


# ---- commit --------------------------------------------------------------------------------------


class Reads(msgspec.Struct, frozen=True, array_like=True):
    """What a serializable transaction has read in a shard, at its snapshot."""

    snapshot: Timestamp
    keys: list[bytes]
    spans: list[Bounds]


class OnePhaseCommit(TxnCall, frozen=True, tag=11):
    """The whole COMMIT of a transaction in one shard: `Prewrite`, a timestamp, and `Decide`."""

    lock_epoch: Timestamp
    """The reclaim under which its oldest lock in the shard was granted; INFINITY if it has none."""
    anchor: bytes
    writes: Sequence[KeyValue]
    reads: Reads | None
    early: bool


class Prewrite(TxnCall, frozen=True, tag=12):
    """The first round: marks the writes, and what was streamed. A shard without the anchor replicates intents."""

    lock_epoch: Timestamp
    anchor: bytes
    writes: Sequence[KeyValue]
    floor: Timestamp = Timestamp(0)
    """The commit timestamp will be above it."""


class Check(TxnCall, frozen=True, tag=13):
    """Rule R3: the locks stand, and nothing that was read has changed up to the commit timestamp."""

    lock_epoch: Timestamp
    timestamp: Timestamp
    reads: Reads | None


class Decide(TxnCall, frozen=True, tag=14):
    """The second round, in the tenure that has marked the anchor: a `Check`, and then the record."""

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


class Finish(TxnCall, frozen=True, tag=15):
    """The transaction is over: its intents become versions, or go if the timestamp is 0, and its locks are free."""

    timestamp: Timestamp
    lock_epoch: Timestamp = INFINITY
    """Given by one that wrote nothing, which is refused unless its locks have stood until now."""
    ahead: bool = False
    """Whether the timestamp was reserved, so that the oracle may not have come to it."""
    abandoned: bool = False
    """Whether a call of the transaction was given up, and may yet arrive."""


class Inquire(TxnCall, frozen=True, tag=16):
    """A process asks for the decision on its own commit. With `abort` there is one afterwards (rule R5)."""

    anchor: bytes
    abort: bool


class Settle(Call, frozen=True, tag=17):
    """Another leader asks for the decision on intents that no process claims. They abort if there is none."""

    txn: TxnId
    anchor: bytes


class ListMarked(Call, frozen=True, tag=18):
    """Asks which transactions have marks or intents in the shard."""


class Marked(Answer, frozen=True, tag=112):
    txns: Sequence[TxnId]


class ForgetRecords(Call, frozen=True, tag=19):
    """Removes records to which no intent refers any more."""

    records: Sequence[tuple[TxnId, bytes]]


# ---- load ----------------------------------------------------------------------------------------


class Stream(TxnCall, frozen=True, tag=20):
    """Makes writes of a large transaction intents, without marks. `loaded`: keys of its rows that come in files."""

    step: int
    anchor: bytes
    writes: Sequence[KeyValue]
    loaded: Sequence[bytes] = ()


class Unmark(TxnCall, frozen=True, tag=52):
    """Takes back an undecided attempt to commit files: they go with the mark, and the streamed intents stay."""

    step: int
    lock_epoch: Timestamp


class Order(Call, frozen=True, tag=21):
    """Orders a command on keys that nobody else uses; with `txn`, only while that has its mark here.

    The leader fills in its term. A command that is not applied raises 53100 or `MovedError`.
    """

    command: Command
    txn: TxnId = TxnId(0)
    step: int = 0
    """It keeps the late pieces of one attempt out of the files of the next."""


# ---- bytes ---------------------------------------------------------------------------------------

Envelope: TypeAlias = tuple[ShardId, int, int, bool, Call | None]
"""The shard, the tenure, the call's number, whether it was sent before, and the call; None follows `Working`."""

encode: Final[Callable[[Envelope | Answer], bytes]] = msgspec.msgpack.Encoder().encode

MOVED: Final = encode(Moved())
WORKING: Final = encode(Working())


def decode(data: bytes, *, of_calls: bool) -> Any:
    """An `Envelope`, or an `Answer`. Raises NetworkError 08P01."""
    try:
        return _decoder(of_calls)(data)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message for a shard cannot be read: {error}") from error
