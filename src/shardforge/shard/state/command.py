"""The commands in a shard's log, and the intents and records that they leave in its engine.

One Raft entry carries the commands of one group commit, in order. `application` has the code that applies each.

    Commit         versions of a transaction that touches this shard only
    CommitEach     versions of lone changes, each with a timestamp of its own, and their receipt
    Prepare        intents of a transaction that touches several
    CommitRecord   the decision, at the anchor, with the anchor shard's own versions: create-if-absent
    AbortRecord    the other decision: create-if-absent (rule R5)
    Resolve        intents become versions, or go
    Forget         removes a record that nobody needs any more
    Collect        removes versions or receipts that nobody needs any more
    Age            forgets the dirty prefixes whose garbage is collected (`dirt`)
    Soil           makes prefixes dirty, because a file has replaced versions there
    Clear          removes all versions in spans that nobody uses any more
    Window         the bound of the timestamp oracle (meta shard)
    Split          the shard's upper part becomes a shard of its own (`split`); alone in its entry
    BeginMerge     an attempt to merge begins, and late commands of earlier attempts are refused
    Seal           the shard refuses writes because it is about to be merged, or takes them again
    Absorb         a copy of the next shard's pairs, which nobody sees yet
    Merge          what was absorbed is this shard's: its span grows
    Piece          a part of a sorted file of versions, which nobody sees yet
    Ingest         all of the file is here: it is linked into the engine
    PrepareFile    a file of versions that a transaction will commit: one intent, whose pieces follow
    Link           the transaction is committed: its files are linked into the engine
    Fragment       a part of a large value, which nobody sees yet
    Assemble       a Commit, Prepare or CommitRecord, one of whose values is made of fragments
    Miss           processes have not answered a reclaim, and lost their locks (rule R6)
    Enrol          the roster of processes (meta shard)
    Run            numbered commands, which only the logs of earlier releases hold

PURE.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.ids import NodeId, ShardId, Timestamp, TxnId
from shardforge.shard.state.descriptor import Span
from shardforge.shard.state.dirt import EVERYTHING
from shardforge.shard.state.ledger import Ledger, Roster
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

KeyValue = tuple[bytes, bytes | None]


class Commit(msgspec.Struct, frozen=True, array_like=True, tag=1):
    txn: TxnId
    timestamp: Timestamp
    term: int
    writes: Sequence[KeyValue]
    number: int = 0
    """Nothing reads it. The logs of release 0.2.0 have an integer at this position."""
    backdated: bool = False
    """Whether it has taken no locks, so that its keys may have newer versions."""


class CommitEach(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """The versions of a batch of lone changes, and their receipt. A key may be written several times."""

    term: int
    writes: Sequence[KeyValue]
    timestamps: Sequence[Timestamp]
    """The timestamp of each write. They never fall."""
    receipt: tuple[bytes, bytes]


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag=2):
    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    term: int
    anchor: bytes
    writes: Sequence[KeyValue]
    is_parcel: bool = False
    """Whether the intents are stored as one pair (`parcels`). Since 0.6."""


class CommitRecord(msgspec.Struct, frozen=True, array_like=True, tag=3):
    txn: TxnId
    timestamp: Timestamp
    term: int
    anchor: bytes
    participants: tuple[ShardId, ...]
    writes: Sequence[KeyValue]


class AbortRecord(msgspec.Struct, frozen=True, array_like=True, tag=4):
    txn: TxnId
    anchor: bytes


class Resolve(msgspec.Struct, frozen=True, array_like=True, tag=5):
    txn: TxnId
    timestamp: Timestamp
    """The commit timestamp; 0: aborted."""
    keys: Sequence[bytes]


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=6):
    txn: TxnId
    anchor: bytes


class Collect(msgspec.Struct, frozen=True, array_like=True, tag=7):
    engine_keys: Sequence[bytes]
    horizon: Timestamp = Timestamp(0)
    """Readers below it may miss what is removed."""
    deletions_since: Timestamp = Timestamp(0)
    """The keys of later tombstones are remembered for the next backup; 0 remembers none."""


class Window(msgspec.Struct, frozen=True, array_like=True, tag=8):
    anchor: bytes
    bound: Timestamp


class Clear(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Remove every version in spans of keys that nobody reads or writes any more."""

    spans: Sequence[tuple[bytes, bytes]]
    horizon: Timestamp = Timestamp(0)
    """Readers below it may miss what is removed."""


class Split(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Cut the span at a key: what is from there on goes to a new shard."""

    child: ShardId
    at: bytes
    epoch: int
    """The shard's new epoch, and the child's first: one more than it was."""
    leader: NodeId
    """The node that proposed the split. It leads the child from the beginning, if it still leads the shard then."""
    term: int
    merge_attempt: int
    """The last attempt to merge that the proposer knew of. A later one refuses the split."""


class BeginMerge(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """An attempt to merge begins. `merge_attempt` numbers the attempts, here and in the other commands."""

    merge_attempt: int


class Seal(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Seals a shard, so that only another Seal changes it; or unseals it."""

    merge_attempt: int
    sealed: bool


class Absorb(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Pairs from the engine of the right neighbour. They are stored here, and become visible with `Merge`."""

    merge_attempt: int
    span: Span
    """The span of the absorbed shard."""
    first: bool
    """Whether this is the first part, which clears what an earlier attempt left in the span."""
    pairs: Sequence[tuple[bytes, bytes]]
    number: int = 0
    """Its place among the parts of an attempt, from 1 on. This field and the next two came with 0.6."""
    removed: Sequence[bytes] = ()
    cleared: Sequence[tuple[bytes, bytes]] = ()
    """The engine's keys and spans that the neighbour has lost since the earlier parts."""


class Merge(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """The next shard, all of which was absorbed, becomes a part of this one."""

    merge_attempt: int
    right: ShardId
    span: Span
    """The right shard's span."""
    epoch: int
    """The shard's new epoch: one more than it was."""
    gc_threshold: Timestamp
    """The right shard's GC threshold."""
    absorbed: tuple[ShardId, ...]
    """The shards that the right one had absorbed."""
    ledger: Ledger | None = None
    """The right shard's ledger. The logs of earlier releases have None."""
    receipts: Sequence[tuple[bytes, bytes]] = ()
    """The right shard's receipts. They lie in no span, so `Absorb` could not remove them after a failed attempt."""
    dirty: Sequence[bytes] = EVERYTHING
    """The right shard's dirty prefixes. Earlier releases know none, and ignore the field."""


class Piece(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """A part of a sorted file of versions that are committed with it, or that nobody can name yet."""

    term: int
    first: bytes
    """The file's first key, which names the file."""
    number: int
    """Pieces are numbered from 0 on, without gaps."""
    data: bytes


INGEST_MARK: Final = b"link this file"


class Ingest(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """All pieces of a file are here: its versions are the shard's from now on."""

    term: int
    first: bytes
    last: bytes
    """The file's last key."""
    pieces: int
    mark: bytes = INGEST_MARK
    """These bytes let `may_ingest` recognize the entry without decoding it."""


class PrepareFile(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """An intent for all keys of a sorted file, on the first of them; its pieces come next, under `file_name`."""

    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    term: int
    anchor: bytes
    first: bytes
    last: bytes
    pieces: int


class Link(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Resolves the files of a committed transaction, which are named by their first keys."""

    txn: TxnId
    timestamp: Timestamp
    keys: Sequence[bytes]
    mark: bytes = INGEST_MARK


Writing = Commit | Prepare | CommitRecord
WITH_WRITES: Final = (Commit, CommitEach, Prepare, CommitRecord)


class Fragment(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """A part of a large value. The first one removes what other terms have left of theirs."""

    term: int
    name: bytes
    number: int
    data: bytes
    target: bytes = b""
    """The engine's key of the version that will have the value; empty for an intent."""


class Assemble(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """A command whose write at `place` gets its value from fragments. It is refused unless all of them are there."""

    name: bytes
    fragments: int
    place: int
    command: Writing


Numbered = (
    Commit
    | Prepare
    | CommitRecord
    | AbortRecord
    | Resolve
    | Forget
    | Collect
    | Window
    | Clear
    | Seal
    | Absorb
    | Merge
    | Piece
    | Ingest
    | PrepareFile
    | Link
    | Fragment
    | Assemble
)


class Run(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Commands numbered without gaps from `first` on. Nobody proposes it, but old logs have to be applied."""

    merge_attempt: int
    first: int
    commands: Sequence[Numbered]


class Miss(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Notes that processes have missed a lock reclaim, and removes the older notes about the `dead` ones."""

    lock_epoch: Timestamp
    incarnations: Sequence[int]
    dead: Sequence[int]


class Enrol(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """The next roster. It is refused unless the present one has the version `follows`."""

    follows: int
    roster: Roster


class Age(msgspec.Struct, frozen=True, array_like=True, tag=31):
    """Begins a generation of dirty prefixes, unless the present one has another number than `follows`. Since 0.5."""

    follows: int
    clean: bool = False
    """Whether the present generation goes too, and not only the one before it."""


class Soil(msgspec.Struct, frozen=True, array_like=True, tag=32):
    """Makes prefixes dirty. Since 0.5."""

    prefixes: Sequence[bytes]


Command = Numbered | CommitEach | Split | BeginMerge | Run | Miss | Enrol | Age | Soil


class Intent(msgspec.Struct, frozen=True, array_like=True):
    """The engine's value of an intent."""

    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    anchor: bytes
    value: bytes | None
    pieces: int = 0
    """The number of pieces of a file that begins with the key.

    The intent then stands for all its keys, and has no value.
    """


def file_name(first: bytes, txn: TxnId) -> bytes:
    """The name under which the pieces of a transaction's file are kept. Others' files may begin with the same key."""
    return first + txn.to_bytes(8, "big")


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The engine's value of a transaction's record; timestamp 0 means aborted."""

    timestamp: Timestamp
    participants: tuple[ShardId, ...] = ()

    @property
    def committed(self) -> bool:
        return self.timestamp > 0


class Applied(msgspec.Struct, frozen=True, array_like=True):
    """The engine's applied state: the last entry applied, and how far the Runs of an old log have come."""

    index: int
    term: int
    merge_attempt: int = 0
    """The last attempt to merge."""
    number: int = 0
    """The newest command of its Runs, or the last part that it has absorbed."""
    refused: tuple[int, ...] = ()
    """The refused ones among the last `REFUSED_KEPT` numbers."""


NOTHING_APPLIED: Final = Applied(0, 0)


class Outcome(enum.Enum):
    """The outcome of a proposed command."""

    APPLIED = "applied"
    REFUSED = "refused: it had no effect and never will"
    NO_ROOM = "refused, because the disk is full"
    UNKNOWN = "the replica stopped: it may or may not take effect"


_encoder = msgspec.msgpack.Encoder()
_commands_decoder = msgspec.msgpack.Decoder(list[Command])
_intent_decoder = msgspec.msgpack.Decoder(Intent)
_record_decoder = msgspec.msgpack.Decoder(Record)
_applied_decoder = msgspec.msgpack.Decoder(Applied)

WINDOW_ANCHOR = meta_key("oracle", "window")
WINDOW_RECORD = TxnId(0)
"""The id under which the oracle's bound is kept; no transaction has it."""


def split_in(commands: Sequence[Command]) -> Split | None:
    """Return the split among the commands of an entry, if there is one. A split is always alone in its entry."""
    return commands[0] if commands and isinstance(commands[0], Split) else None


_WITH_PIECE_BYTES: Final = 1 << 20
"""An entry of this size holds a piece, and nothing besides."""


def may_ingest(data: bytes) -> bool:
    """Whether an entry's data may have an Ingest."""
    return len(data) < _WITH_PIECE_BYTES and INGEST_MARK in data


def encode(commands: Sequence[Command]) -> bytes:
    """The commands of one entry as its data."""
    return _encoder.encode(commands)


def decode(data: bytes) -> list[Command]:
    """The commands of an entry's data."""
    return _commands_decoder.decode(data)


def intent_at(reader: Reader, key: bytes) -> Intent | None:
    """The intent on `key`."""
    data = mvcc.intent(reader, key)
    return None if data is None else _intent_decoder.decode(data)


def decode_intent(data: bytes) -> Intent:
    """An intent from the engine's bytes."""
    return _intent_decoder.decode(data)


def encode_intent(intent: Intent) -> bytes:
    """An intent as the engine keeps it."""
    return _encoder.encode(intent)


def intents_of(command: Prepare) -> list[tuple[bytes, bytes]]:
    """Each key of a Prepare, with its intent as the engine keeps that."""
    txn, timestamp, floor, anchor = command.txn, command.timestamp, command.floor, command.anchor
    return [(key, encode_intent(Intent(txn, timestamp, floor, anchor, value))) for key, value in command.writes]


def record_of(reader: Reader, anchor: bytes, txn: TxnId) -> Record | None:
    """The record of a transaction."""
    data = mvcc.record(reader, anchor, txn)
    return None if data is None else _record_decoder.decode(data)


def decode_record(data: bytes) -> Record:
    """A record from the engine's bytes."""
    return _record_decoder.decode(data)


def encode_applied(state: Applied) -> bytes:
    """The applied state as the engine keeps it."""
    return _encoder.encode(state)


def applied_of(reader: Reader) -> Applied:
    """The last entry that the engine's state includes; index 0 for a new engine."""
    data = mvcc.applied(reader)
    return NOTHING_APPLIED if data is None else _applied_decoder.decode(data)
