"""Defines the commands in a shard's log, and the intents and commit records that they store in its engine.

One Raft entry carries the commands of one group commit, in order. `application` applies them.

An *intent* is a provisional write, and its `floor` is a lower bound on the commit timestamp. The *anchor* is the key at
which a transaction's commit record is stored. A *lone change* is a single-row transaction that the leader executes in
one call, and a *receipt* stores the results of a batch of them.

    Commit         writes the versions of a single-shard transaction
    CommitEach     writes the versions of lone changes, each at its own timestamp, and their receipt
    Prepare        writes the intents of a multi-shard transaction
    CommitRecord   creates the commit record at the anchor if absent, and writes the anchor shard's versions
    AbortRecord    creates an abort record at the anchor if absent (rule R5)
    Resolve        turns intents into versions, or removes them
    Forget         removes a commit record that is no longer needed
    Collect        removes versions or receipts that are no longer needed
    Age            forgets the dirty prefixes whose garbage has been collected (`dirty_prefixes`)
    Soil           marks prefixes as dirty, because an ingested file replaced versions there
    Clear          removes all versions in spans that are no longer used
    Erase          marks the state as free of deleted values, so that the replicas clean their files (`erasure`)
    Window         raises the upper bound of the timestamp oracle (meta shard)
    Split          makes the shard's upper part a new shard (`split`); always alone in its entry
    BeginMerge     starts a merge attempt, after which late commands of earlier attempts are rejected
    Seal           makes the shard reject writes before it is merged, or accept them again
    Absorb         stores a copy of some of the right neighbour's pairs, not yet visible
    Merge          extends the shard's span over the absorbed data
    Piece          stores a part of a sorted file of versions, not yet visible
    Ingest         links a complete file into the engine
    PrepareFile    writes one intent for a transaction's file of versions, whose pieces follow
    Link           links a committed transaction's files into the engine
    Fragment       stores a part of a large value, not yet visible
    Assemble       applies a Commit, Prepare or CommitRecord with a value made of fragments
    Miss           records that processes missed a lock reclaim and lost their locks (rule R6)
    Enrol          replaces the roster of processes (meta shard)
    Run            wraps numbered commands; found only in the logs of earlier releases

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
from shardforge.shard.state.dirty_prefixes import EVERYTHING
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
    """Unused. Logs of release 0.2.0 have an integer at this position."""
    backdated: bool = False
    """Whether the commit took no locks, so that its keys may already have newer versions."""


class CommitEach(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """The versions of a batch of lone changes, and their receipt. A key may be written several times."""

    term: int
    writes: Sequence[KeyValue]
    timestamps: Sequence[Timestamp]
    """The timestamp of each write, in non-decreasing order."""
    receipt: tuple[bytes, bytes]


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag=2):
    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    term: int
    anchor: bytes
    writes: Sequence[KeyValue]
    is_parcel: bool = False
    """Whether the intents are stored as one key-value pair (`parcels`). Since 0.6."""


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
    """The commit timestamp, or 0 if the transaction aborted."""
    keys: Sequence[bytes]


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=6):
    txn: TxnId
    anchor: bytes


class Collect(msgspec.Struct, frozen=True, array_like=True, tag=7):
    engine_keys: Sequence[bytes]
    horizon: Timestamp = Timestamp(0)
    """A read below this timestamp might need one of the removed versions."""
    deletions_since: Timestamp = Timestamp(0)
    """The keys of tombstones after this timestamp are retained for the next backup. If 0, none are.

    With `is_checked`, this also protects the deletion records among `engine_keys`.
    """
    is_checked: bool = False
    """Whether a deletion record is kept if another command has renewed it since the leader listed the keys.

    This needs cluster version 0.7, because a replica of 0.6.0 would skip the check, and diverge.
    """


class Window(msgspec.Struct, frozen=True, array_like=True, tag=8):
    anchor: bytes
    bound: Timestamp


class Clear(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Removes every version in spans that are no longer read or written."""

    spans: Sequence[tuple[bytes, bytes]]
    horizon: Timestamp = Timestamp(0)
    """A read below this timestamp might need one of the removed versions."""


class Split(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Splits the shard at a key. That key and all later ones move to a new shard."""

    child: ShardId
    at: bytes
    epoch: int
    """The shard's previous epoch plus one. It is also the child's first epoch."""
    leader: NodeId
    """The node that proposed the split. It starts out as the child's leader if it still leads the parent."""
    term: int
    merge_attempt: int
    """The last merge attempt known to the proposer. The split is rejected if there has been a later one."""


class BeginMerge(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Starts a merge attempt. `merge_attempt` identifies the attempt here and in the other merge commands."""

    merge_attempt: int


class Seal(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Seals a shard, so that only another Seal can change it, or unseals it."""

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
    """The position among the parts of an attempt, starting at 1. This field and the next two were added in 0.6."""
    removed: Sequence[bytes] = ()
    cleared: Sequence[tuple[bytes, bytes]] = ()
    """The engine keys and spans that the neighbour has removed since the earlier parts."""


class Merge(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Makes the right neighbour, which has been fully absorbed, part of this shard."""

    merge_attempt: int
    right: ShardId
    span: Span
    """The right shard's span."""
    epoch: int
    """The shard's previous epoch plus one."""
    gc_threshold: Timestamp
    """The right shard's GC threshold."""
    absorbed: tuple[ShardId, ...]
    """The shards that the right one had absorbed."""
    ledger: Ledger | None = None
    """The right shard's ledger. It is None in the logs of earlier releases."""
    receipts: Sequence[tuple[bytes, bytes]] = ()
    """The right shard's receipts. They are in no key span, so `Absorb` could not remove them after a failed attempt."""
    dirty: Sequence[bytes] = EVERYTHING
    """The right shard's dirty prefixes. Earlier releases do not track them, and ignore this field."""


class Piece(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """A part of a sorted file of versions.

    Either the versions commit together with the file, or no query can reach them yet.
    """

    term: int
    first: bytes
    """The file's first key, which identifies the file."""
    number: int
    """Pieces are numbered consecutively from 0."""
    data: bytes


INGEST_MARK: Final = b"link this file"


class Ingest(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Links a file whose pieces have all arrived into the engine, which makes its versions part of the shard."""

    term: int
    first: bytes
    last: bytes
    """The file's last key."""
    pieces: int
    mark: bytes = INGEST_MARK
    """These bytes let `may_ingest` recognize the entry without decoding it."""


class PrepareFile(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Writes one intent on a sorted file's first key, covering all its keys. The pieces follow under `file_name`."""

    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    term: int
    anchor: bytes
    first: bytes
    last: bytes
    pieces: int


class Link(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Resolves the files of a committed transaction, which are identified by their first keys."""

    txn: TxnId
    timestamp: Timestamp
    keys: Sequence[bytes]
    mark: bytes = INGEST_MARK


Writing = Commit | Prepare | CommitRecord
WITH_WRITES: Final = (Commit, CommitEach, Prepare, CommitRecord)


class Fragment(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """A part of a large value. The first part also removes leftover fragments from other terms."""

    term: int
    name: bytes
    number: int
    data: bytes
    target: bytes = b""
    """The engine key of the version that will hold the value, or empty for an intent."""


class Assemble(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """A command whose write at index `place` gets its value from fragments. It is rejected if any are missing."""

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
    """Commands numbered consecutively from `first`. Runs are no longer proposed, but occur in old logs."""

    merge_attempt: int
    first: int
    commands: Sequence[Numbered]


class Miss(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Records the processes that lost their locks because they did not answer a leader's lock reclaim.

    The earlier records of the processes in `dead` are removed.
    """

    lock_epoch: Timestamp
    incarnations: Sequence[int]
    dead: Sequence[int]


class Enrol(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Replaces the roster of live processes. It is rejected unless the current roster has the version `follows`."""

    follows: int
    roster: Roster


class Age(msgspec.Struct, frozen=True, array_like=True, tag=31):
    """Starts a new generation of dirty prefixes, if the current generation's number is `follows`. Since 0.5."""

    follows: int
    clean: bool = False
    """Whether to drop the current generation too, and not only the previous one."""


class Soil(msgspec.Struct, frozen=True, array_like=True, tag=32):
    """Marks prefixes as dirty. Since 0.5."""

    prefixes: Sequence[bytes]


class Erase(msgspec.Struct, frozen=True, array_like=True, tag=33):
    """Records that what was deleted up to a timestamp has been collected in the spans of an erasure. Since 0.7."""

    until: Timestamp
    epoch: int
    merge_attempt: int
    """The shard's epoch and its latest merge attempt when the collection began."""
    keeps_keys: bool = False
    """Whether the keys of some deleted rows remain, because the next incremental backup needs them."""


Command = Numbered | CommitEach | Split | BeginMerge | Run | Miss | Enrol | Age | Soil | Erase


class Intent(msgspec.Struct, frozen=True, array_like=True):
    """An intent as stored in the engine."""

    txn: TxnId
    timestamp: Timestamp
    floor: Timestamp
    anchor: bytes
    value: bytes | None
    pieces: int = 0
    """If nonzero, the number of pieces of a file that starts at this key.

    The intent then covers all of the file's keys, and has no value.
    """


def file_name(first: bytes, txn: TxnId) -> bytes:
    """Return the name for the pieces of a transaction's file. Other transactions' files may start at the same key."""
    return first + txn.to_bytes(8, "big")


class Record(msgspec.Struct, frozen=True, array_like=True):
    """A transaction's commit record as stored in the engine. Timestamp 0 means aborted."""

    timestamp: Timestamp
    participants: tuple[ShardId, ...] = ()


class Applied(msgspec.Struct, frozen=True, array_like=True):
    """The engine's applied state: the last applied entry, and the progress through the Runs of an old log."""

    index: int
    term: int
    merge_attempt: int = 0
    """The latest merge attempt."""
    number: int = 0
    """The number of the last applied command of a Run, or of the last absorbed part."""
    refused: tuple[int, ...] = ()
    """The rejected commands among the last `REFUSED_WINDOW` numbers."""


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
"""The transaction id of the record that holds the timestamp oracle's upper bound. No real transaction has it."""


def split_in(commands: Sequence[Command]) -> Split | None:
    """Return the split among the commands of an entry, if there is one. A split is always alone in its entry."""
    return commands[0] if commands and isinstance(commands[0], Split) else None


_WITH_PIECE_BYTES: Final = 1 << 20
"""An entry of at least this size holds only a `Piece`, so it need not be searched for `INGEST_MARK`."""


def may_ingest(data: bytes) -> bool:
    """Whether an entry's data may contain a command that links files."""
    return len(data) < _WITH_PIECE_BYTES and INGEST_MARK in data


def encode(commands: Sequence[Command]) -> bytes:
    """Serialize the commands of one entry."""
    return _encoder.encode(commands)


def decode(data: bytes) -> list[Command]:
    """Deserialize the commands of one entry."""
    return _commands_decoder.decode(data)


def intent_at(reader: Reader, key: bytes) -> Intent | None:
    """The intent on `key`."""
    data = mvcc.intent(reader, key)
    return None if data is None else _intent_decoder.decode(data)


def decode_intent(data: bytes) -> Intent:
    """Deserialize a stored intent."""
    return _intent_decoder.decode(data)


def encode_intent(intent: Intent) -> bytes:
    """Serialize an intent for storage."""
    return _encoder.encode(intent)


def intents_of(command: Prepare) -> list[tuple[bytes, bytes]]:
    """Return each key of a Prepare with its serialized intent."""
    txn, timestamp, floor, anchor = command.txn, command.timestamp, command.floor, command.anchor
    return [(key, encode_intent(Intent(txn, timestamp, floor, anchor, value))) for key, value in command.writes]


def record_of(reader: Reader, anchor: bytes, txn: TxnId) -> Record | None:
    """Return a transaction's commit record, or None."""
    data = mvcc.record(reader, anchor, txn)
    return None if data is None else _record_decoder.decode(data)


def decode_record(data: bytes) -> Record:
    """Deserialize a stored commit record."""
    return _record_decoder.decode(data)


def encode_applied(state: Applied) -> bytes:
    """Serialize the applied state for storage."""
    return _encoder.encode(state)


def applied_of(reader: Reader) -> Applied:
    """Return the last entry that the engine has applied. Its index is 0 for a new engine."""
    data = mvcc.applied(reader)
    return NOTHING_APPLIED if data is None else _applied_decoder.decode(data)
