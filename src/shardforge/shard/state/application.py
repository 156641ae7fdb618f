"""Applies an entry's commands to the engine. `command` lists the commands and their effects.

Applying an entry produces one engine batch, which includes the applied index. `apply` is a pure function of the engine
and the entry, so every replica, and every replay after a crash, produces the same batch and the same outcomes.

A command that carries the term of its pending commits is rejected in an entry of any other term, because a different
leader validated it (rule R1). In a shard that was split, a command with a key outside the span is rejected too, because
that key now belongs to another shard. Inside a `Run` of an old log, a command carries the Run's `merge_attempt` instead
of a term.

An *intent* is a provisional write, and a *parcel* stores all intents of a small transaction as one pair (`parcels`).
The *anchor* is the key at which a transaction's commit record is stored.

PURE.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from shardforge import limits
from shardforge.encoding.accounts import account_of
from shardforge.ids import INFINITY, Timestamp, TxnId
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.state import absorbing, collecting, erasure
from shardforge.shard.state.command import (
    NOTHING_APPLIED,
    WINDOW_RECORD,
    AbortRecord,
    Absorb,
    Age,
    Applied,
    Assemble,
    BeginMerge,
    Clear,
    Collect,
    Command,
    Commit,
    CommitEach,
    CommitRecord,
    Enrol,
    Erase,
    Forget,
    Fragment,
    Ingest,
    Intent,
    KeyValue,
    Link,
    Merge,
    Miss,
    Outcome,
    Piece,
    Prepare,
    PrepareFile,
    Record,
    Resolve,
    Run,
    Seal,
    Soil,
    Split,
    Window,
    decode_intent,
    decode_record,
    encode_applied,
    encode_intent,
    file_name,
    intents_of,
)
from shardforge.shard.state.description import put_description
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.dirty_prefixes import UNKNOWN, DirtyPrefixes
from shardforge.shard.state.ledger import Ledger, ledger_of, put_ledger
from shardforge.shard.state.parcels import parcel_of, parcels_in, put_parcel
from shardforge.storage import mvcc, neighbours
from shardforge.storage.batches import Versions
from shardforge.storage.change_notes import Stretch
from shardforge.storage.engine import Engine, Outline, Write

_encoder: Final = msgspec.msgpack.Encoder()
_APPLIED: Final = Outcome.APPLIED
"""Cached, because compiled code looks up an enum member on every use."""

COMMITTED_KEYS_MANY = limits.declare(__name__, "COMMITTED_KEYS_MANY", 4000, small=3)
"""A command with more writes than this consists mostly of index entries, so its keys are not cached."""
CLEARED_KEYS_MAX = limits.declare(__name__, "CLEARED_KEYS_MAX", 2000, small=5)
"""Up to this many versions are deleted individually, since a range tombstone needs a flush and ends all mirrors."""
RESOLVED_BYTES_MANY = limits.declare(__name__, "RESOLVED_BYTES_MANY", 4096, small=100)
RESOLVED_KEYS_MANY = limits.declare(__name__, "RESOLVED_KEYS_MANY", 100, small=2)
REFUSED_WINDOW = 100_000
"""The applied state lists the rejected commands among this many most recent commands of Runs."""

type Prepared = Callable[[TxnId], Mapping[bytes, bytes | None] | None]
"""Returns the values of a transaction's intents in a shard if they are in memory, or else None."""


def nothing_prepared(_: TxnId) -> None:
    """Return None for every transaction. Only the leader keeps intents in memory."""


class Application:
    """Builds the engine batch for one entry, and collects the changes that readers must learn of.

    `_intents`, `_parcels` and `_records` hold the writes of the entry's earlier commands, which are not in the engine
    yet.
    """

    def __init__(
        self,
        reader: Engine,
        term: int,
        prepared: Prepared = nothing_prepared,
        shard: ShardDescriptor | None = None,
        before: Applied = NOTHING_APPLIED,
        *,
        sealed: bool = False,
        dirt: DirtyPrefixes = UNKNOWN,
    ) -> None:
        """`prepared` avoids reading intents from the engine. Its results must match the engine's contents."""
        self.shard = shard
        """The shard's descriptor as of this entry. If None, any key is accepted."""
        # A shard in its first epoch has always had this span, so no command can be meant for another shard.
        self._within = None if shard is None or shard.epoch == 1 else shard.span
        self.sealed = sealed
        """Whether the shard is sealed after this entry."""
        self.dirt = dirt
        """The dirty prefixes after this entry."""
        self.merged = False
        """Whether this entry has merged another shard into this one."""
        self.divided: list[Write] | None = None
        """The writes that this entry's split adds to the batch. A split is rejected while this is None."""
        self._reader = reader
        self._prepared = prepared
        self.term = self._named = term
        self.merge_attempt, self.number, self.refused = before.merge_attempt, before.number, before.refused
        self._intents: dict[bytes, bytes | None] = {}
        self._parcels: dict[TxnId, Prepare | None] = {}
        self._records: dict[tuple[bytes, TxnId], bytes | None] = {}
        self.batch: list[Write | Versions] = []
        self.cleared: list[tuple[bytes, bytes]] = []
        """The engine spans to clear before the batch is written. Clearing them is idempotent."""
        self.purged: list[bytes] = []
        """The user keys of which the batch removes all versions."""
        self.purged_accounts: list[bytes] = []
        """The indexes whose versions are among the `cleared` spans."""
        self.files: list[Ingest] = []
        """The files to link into the engine before the batch is written. Linking them is idempotent."""
        self.has_pieces = self.drops_notes = False
        self.versions: list[Versions] = []
        """The parts of `batch` that are versions."""
        self.keys: list[bytes] = []
        """The user keys of those versions."""
        self.newest = 0
        """The newest of their timestamps."""
        self.stretches: list[Stretch] = []
        """The key ranges of versions that this entry adds outside `versions`: in files, or from another shard."""
        self.is_bulk = False
        """If true, `versions` add no keys to the cache, because they are too many or may not be the newest."""
        self.ahead: list[Fragment] = []
        """The fragments that the engine may write to their final location in advance."""
        self.assembled: list[tuple[bytes, bytes]] = []
        """The keys whose value in `versions` may be a stub, each with the engine key that was written in advance."""
        self.gc_threshold = Timestamp(0)
        """The new value of `mvcc.gc_threshold`, if this entry changes it."""
        self.removed: list[Sequence[bytes]] = []
        """The engine keys that this entry removes, in one list per kind. They count towards a compaction."""
        self.promised = 0
        """The change in the total bytes of intent values. Resolving the intents will write these bytes again."""
        self.ledger: Ledger | None = None
        """The new ledger, if this entry changes it."""

    def apply(self, command: Command) -> Outcome:
        """Add the command's effect to the batch."""
        if self.sealed and not isinstance(command, Seal | BeginMerge | Run):
            return Outcome.REFUSED
        return _APPLY[type(command)](self, command)

    def finish(self, index: int) -> list[Write | Versions]:
        """Return the batch, including the applied state."""
        # RocksDB copies a batch whenever it grows, so this small write goes before any large value.
        self.batch.insert(0, mvcc.put_applied(encode_applied(self.state(index))))
        return self.batch

    def state(self, index: int) -> Applied:
        """The applied state as of the entry at `index`."""
        return Applied(index, self.term, self.merge_attempt, self.number, self.refused)

    def first_timestamp(self) -> int:
        """The timestamp of the batch's first version, or 0 if it has none."""
        if self.versions:
            return self.versions[0].timestamp
        return self.stretches[0][0] if self.stretches else 0

    def _holds(self, writes: Sequence[KeyValue]) -> bool:
        if self._within is None:
            return True
        start, end = self._within.start, self._within.end
        return all(start <= key < end for key, _ in writes)

    def _may_record(self, anchor: bytes, txn: TxnId) -> bool:
        """Return whether the anchor lies in this shard, and its transaction has no record yet (rule R5)."""
        return self._holds(((anchor, None),)) and self._record(anchor, txn) is None

    def _commit(self, command: Commit) -> Outcome:
        if command.term != self._named or not self._holds(command.writes):
            return Outcome.REFUSED
        self._put_versions(command.writes, command.timestamp)
        self.is_bulk = self.is_bulk or command.backdated
        return _APPLIED

    def _commit_each(self, command: CommitEach) -> Outcome:
        if command.term != self._named or not self._holds(command.writes):
            return Outcome.REFUSED
        timestamps = command.timestamps
        for place, write in enumerate(command.writes):
            self._add(Versions([write], timestamps[place]))
        self.batch.append(command.receipt)
        self.dirt = self.dirt.after_writes(command.writes, self.batch)
        return _APPLIED

    def _prepare(self, command: Prepare) -> Outcome:
        if command.term != self._named or not self._holds(command.writes):
            return Outcome.REFUSED
        if command.is_parcel:
            self._put_parcel(command.txn, command)
        else:
            self._put_intents(command, b"\xff")
        self.promised += sum([len(write[1] or b"") for write in command.writes])
        return _APPLIED

    def _put_intents(self, command: Prepare, end: bytes) -> None:
        for key, data in intents_of(command):
            if key < end:
                self._intents[key] = data
                self.batch.append(mvcc.put_intent(key, data))

    def _put_parcel(self, txn: TxnId, parcel: Prepare | None) -> None:
        self._parcels[txn] = parcel
        self.batch.append(put_parcel(txn, parcel))

    def _unpack_parcels(self, end: bytes = b"\xff") -> None:
        """Convert all parcels into per-key intents for the keys below `end`, and drop the other keys."""
        for parcel in ({one.txn: one for one in parcels_in(self._reader)} | self._parcels).values():
            if parcel is not None:
                self._put_parcel(parcel.txn, None)
                self._put_intents(parcel, end)

    def _commit_record(self, command: CommitRecord) -> Outcome:
        if command.term != self._named or not self._holds(command.writes):
            return Outcome.REFUSED
        if not self._may_record(command.anchor, command.txn):
            return Outcome.REFUSED
        self._put_record(command.anchor, command.txn, Record(command.timestamp, command.participants))
        self._put_versions(command.writes, command.timestamp)
        return _APPLIED

    def _abort_record(self, command: AbortRecord) -> Outcome:
        if not self._may_record(command.anchor, command.txn):
            return Outcome.REFUSED
        self._put_record(command.anchor, command.txn, Record(Timestamp(0)))
        return _APPLIED

    def _prepare_file(self, command: PrepareFile) -> Outcome:
        if command.term != self._named or not self._holds(((command.first, None), (command.last, None))):
            return Outcome.REFUSED
        intent = Intent(command.txn, command.timestamp, command.floor, command.anchor, None, command.pieces)
        data = self._intents[command.first] = encode_intent(intent)
        self.batch.append(mvcc.put_intent(command.first, data))
        self.stretches.append((command.timestamp, command.first, command.last))  # `Link` does not know the last key
        return _APPLIED

    def _resolve(self, command: Resolve | Link) -> Outcome:
        txn, before = command.txn, self.promised
        self.is_bulk = self.is_bulk or len(command.keys) > RESOLVED_KEYS_MANY
        parcel = self._parcels[txn] if txn in self._parcels else parcel_of(self._reader, txn)
        if parcel is not None:
            self._resolve_parcel(command, parcel)
            return _APPLIED
        self._resolve_intents(command)
        if before - self.promised >= RESOLVED_BYTES_MANY:  # smaller intents are usually removed before they are flushed
            self.removed.append([mvcc.put_intent(key, None)[0] for key in command.keys])
        return _APPLIED

    def _resolve_parcel(self, command: Resolve | Link, parcel: Prepare) -> None:
        keys = set(command.keys)
        writes = [write for write in parcel.writes if write[0] in keys]
        unresolved = [write for write in parcel.writes if write[0] not in keys]
        self._put_parcel(command.txn, replace(parcel, writes=unresolved) if unresolved else None)
        self.promised -= sum([len(write[1] or b"") for write in writes])
        if command.timestamp:
            self._put_versions(writes, command.timestamp)

    def _resolve_intents(self, command: Resolve | Link) -> None:
        values = self._prepared(command.txn)
        if values is not None:
            self.batch += [mvcc.put_intent(key, None) for key in command.keys]
            self.promised -= sum([len(values.get(key) or b"") for key in command.keys])
            if command.timestamp:
                self._put_versions([(key, values[key]) for key in command.keys], command.timestamp)
            return
        writes: list[KeyValue] = []
        stored = self._intents_among(command.keys)
        for key in command.keys:
            data = self._intents[key] if key in self._intents else stored.get(key) or mvcc.intent(self._reader, key)
            if data is None:
                continue
            found = decode_intent(data)
            if found.txn != command.txn:
                continue
            self._intents[key] = None
            self.batch.append(mvcc.put_intent(key, None))
            self.promised -= len(found.value or b"")
            if found.pieces:
                name = file_name(key, command.txn)
                if command.timestamp:
                    self.files.append(Ingest(0, name, name, found.pieces))
                self.batch += [mvcc.put_piece(name, number, None) for number in range(found.pieces)]
            else:
                writes.append((key, found.value))
        if command.timestamp:  # after all removals, because the engine is fastest with consecutive keys
            self._put_versions(writes, command.timestamp)

    def _intents_among(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Prefetch a large transaction's intents. They are mostly adjacent, so they do not need a seek each."""
        if len(keys) <= RESOLVED_KEYS_MANY or self._reader.has_large_values:
            return {}
        return dict(
            neighbours.first_intents(self._reader, min(keys), max(keys) + b"\x00", len(keys), 2 * mvcc.PORTION_BYTES)[0]
        )

    def _forget(self, command: Forget) -> Outcome:
        self._records[command.anchor, command.txn] = None
        self.batch.append(mvcc.put_record(command.anchor, command.txn, None))
        return _APPLIED

    def _collect(self, command: Collect) -> Outcome:
        if keys := collecting.collect(command, self._reader, self.batch):
            self.removed.append(keys)
        self._raise_gc_threshold(command.horizon, Ledger(command.horizon))
        return _APPLIED

    def _age(self, command: Age) -> Outcome:
        if command.follows != self.dirt.number:
            return Outcome.REFUSED
        self.dirt = self.dirt.aged(command.clean, self.batch)
        return _APPLIED

    def _soil(self, command: Soil) -> Outcome:
        self.dirt = self.dirt.widened(command.prefixes, self.batch)
        return _APPLIED

    def _erase(self, command: Erase) -> Outcome:
        self.dirt, self.drops_notes = erasure.put_mark(command, self.dirt, self.batch), True
        return _APPLIED

    def _window(self, command: Window) -> Outcome:
        data = self._record(command.anchor, WINDOW_RECORD)
        if data is None or decode_record(data).timestamp < command.bound:
            self._put_record(command.anchor, WINDOW_RECORD, Record(command.bound))
        return _APPLIED

    def _clear(self, command: Clear) -> Outcome:
        """Clear spans with point deletes or range tombstones. Replicas may choose differently, with the same result."""
        spans = [mvcc.versions_of(start, end) for start, end in command.spans]
        keys = self._reader.few_keys(spans, CLEARED_KEYS_MAX)
        if keys is None:
            self.cleared += spans
            self.purged_accounts += [account_of(start) for start, _ in command.spans]
        elif keys:
            self.batch[:0] = [(key, None) for key in keys]  # before the entry's writes, as `cleared` is
            self.removed.append(keys)
            self.purged += dict.fromkeys([mvcc.key_of(key) for key in keys])
        for start, end in command.spans:
            pieces = mvcc.pieces_of(start, end)  # left by an abandoned load
            if self._reader.first(*pieces) is not None:
                self.cleared.append(pieces)
        self._raise_gc_threshold(command.horizon, Ledger())
        return _APPLIED

    def _current_ledger(self) -> Ledger:
        return self.ledger or ledger_of(self._reader)

    def _put_ledger(self, ledger: Ledger) -> None:
        self.ledger = ledger
        self.batch.append(put_ledger(ledger))

    def _miss(self, command: Miss) -> Outcome:
        ledger = self._current_ledger().joined(Ledger(missed=dict.fromkeys(command.incarnations, command.lock_epoch)))
        missed = {one: lock_epoch for one, lock_epoch in ledger.missed.items() if one not in command.dead}
        self._put_ledger(replace(ledger, missed=missed))
        return _APPLIED

    def _enrol(self, command: Enrol) -> Outcome:
        ledger = self._current_ledger()
        if command.follows != ledger.roster.version:
            return Outcome.REFUSED
        self._put_ledger(replace(ledger, roster=command.roster))
        return _APPLIED

    def _raise_gc_threshold(self, horizon: Timestamp, further: Ledger) -> None:
        # Replicas replay different parts of an old log, so only the `Miss` of a first tenure creates a ledger.
        if (horizon or further.missed) and (self.ledger is not None or self._reader.get(mvcc.LEDGER_KEY) is not None):
            self._put_ledger(self._current_ledger().joined(further))
        if horizon > self.gc_threshold and horizon > mvcc.gc_threshold(self._reader):
            self.gc_threshold = horizon
            self.batch.append(mvcc.put_gc_threshold(horizon))

    def _split(self, command: Split) -> Outcome:
        if self.divided is None or command.term != self.term:
            return Outcome.REFUSED
        self.batch += self.divided
        self._unpack_parcels(command.at)
        return _APPLIED

    def _seal(self, command: Seal) -> Outcome:
        if command.merge_attempt != self.merge_attempt or self.shard is None:
            return Outcome.REFUSED
        self.sealed = command.sealed
        self._unpack_parcels()
        self.batch.append(put_description(self.shard, sealed=self.sealed))
        return _APPLIED

    def _absorb(self, command: Absorb) -> Outcome:
        span = command.span
        if command.merge_attempt != self.merge_attempt or self.shard is None or span.start < self.shard.span.end:
            return Outcome.REFUSED
        if command.number and command.number != self.number + 1:  # a late duplicate would undo a later part
            return _APPLIED if command.number <= self.number else Outcome.REFUSED
        self.number = max(self.number, command.number)
        if spans := absorbing.spans_to_clear(command):
            self.batch = absorbing.outside(self.batch, spans)
            self.cleared += spans
        self.batch += [*[(key, None) for key in command.removed], *command.pairs]
        self.stretches += absorbing.stretches_of(command)
        return _APPLIED

    def _merge(self, command: Merge) -> Outcome:
        shard = self.shard
        if command.merge_attempt != self.merge_attempt or shard is None or command.epoch != shard.epoch + 1:
            return Outcome.REFUSED
        if shard.span.end != command.span.start:
            return Outcome.REFUSED
        self._unpack_parcels()  # their transactions may have intents in the other shard too
        self.shard = absorbing.merged(shard, command)
        self._within = self.shard.span
        self.merged = True
        self.batch += command.receipts
        self.dirt = self.dirt.widened(command.dirty, self.batch)
        self._raise_gc_threshold(command.gc_threshold, command.ledger or Ledger(command.gc_threshold))
        self.batch.append(put_description(self.shard))
        return _APPLIED

    def _piece(self, command: Piece) -> Outcome:
        if command.term != self._named or not self._holds(((command.first, None),)):
            return Outcome.REFUSED
        self.batch.append(mvcc.put_piece(command.first, command.number, command.data))
        self.has_pieces = True
        return _APPLIED

    def _ingest(self, command: Ingest) -> Outcome:
        if command.term != self._named or not self._holds(((command.first, None), (command.last, None))):
            return Outcome.REFUSED
        # Pieces are written in order and removed together, so it is enough to check the last one.
        if not mvcc.has_piece(Outline(self._reader), command.first, command.pieces - 1):
            return Outcome.REFUSED
        self.files.append(command)
        # The file is already linked, and all its versions have the same timestamp.
        newest = mvcc.newest_entry(Outline(self._reader), command.first)[0]
        self.stretches.append((newest or INFINITY, command.first, command.last))
        self.batch += [mvcc.put_piece(command.first, number, None) for number in range(command.pieces)]
        return _APPLIED

    def _fragment(self, command: Fragment) -> Outcome:
        if command.term != self._named:
            return Outcome.REFUSED
        if not command.number:  # clean up after a leader that failed in the middle of a value
            spans = mvcc.fragments_of_other_terms(command.term)
            self.cleared += [span for span in spans if self._reader.first(*span) is not None]
        self.batch.append((mvcc.fragment_key(command.term, command.name, command.number), command.data))
        if command.target:
            self.ahead.append(command)
        return _APPLIED

    def _assemble(self, command: Assemble) -> Outcome:
        """Apply a command whose large value arrived in fragments, which earlier entries have stored in the engine."""
        inner, writes = command.command, list(command.command.writes)
        key = writes[command.place][0]
        keys = [mvcc.fragment_key(inner.term, command.name, number) for number in range(command.fragments)]
        self.batch += [(fragment, None) for fragment in keys]
        value = None
        if not isinstance(inner, Prepare):
            target = mvcc.version_key(key, inner.timestamp)
            self.assembled.append((key, target))
            if self._reader.get(keys[0]) is not None:  # the fragments of a term are removed together
                value = self._reader.written_ahead(target, command.fragments)
        value = value or self._join_fragments(keys)
        if value is None:
            return Outcome.REFUSED
        writes[command.place] = key, value
        return self.apply(replace(inner, writes=writes))

    def _join_fragments(self, keys: Sequence[bytes]) -> bytes | None:
        """Return the concatenation of these fragments, or None if any is missing."""
        found: list[bytes] = []
        for key in keys:
            data = self._reader.get(key)
            if data is None:
                return None
            found.append(data)
            yield_point()
        return sliced.joined(found)

    def _begin(self, command: BeginMerge) -> Outcome:
        if command.merge_attempt < self.merge_attempt:
            return Outcome.REFUSED
        if command.merge_attempt > self.merge_attempt:
            self.merge_attempt, self.number, self.refused = command.merge_attempt, 0, ()
        return _APPLIED

    def _run(self, command: Run) -> Outcome:
        """Apply the run's commands that are not yet applied. Reject the run if an earlier command is missing."""
        if command.merge_attempt != self.merge_attempt or command.first > self.number + 1:
            return Outcome.REFUSED
        self._named = self.merge_attempt
        for one in command.commands[self.number + 1 - command.first :]:
            self.number += 1
            if self.apply(one) is not _APPLIED:
                kept = (n for n in self.refused if n > self.number - REFUSED_WINDOW)
                self.refused = (*kept, self.number)
        self._named = self.term
        return _APPLIED

    def _put_versions(self, writes: Sequence[KeyValue], timestamp: Timestamp) -> None:
        if writes:
            self.is_bulk = self.is_bulk or len(writes) > COMMITTED_KEYS_MANY
            versions = Versions(writes, timestamp)
            self._add(versions)
            self.dirt = self.dirt.after_writes(versions.writes, self.batch)

    def _add(self, versions: Versions) -> None:
        self.batch.append(versions)
        self.versions.append(versions)
        self.newest = max(self.newest, versions.timestamp)
        for key, _ in versions.writes:
            self.keys.append(key)

    def _record(self, anchor: bytes, txn: TxnId) -> bytes | None:
        record_key = (anchor, txn)
        if record_key in self._records:
            return self._records[record_key]
        return mvcc.record(self._reader, anchor, txn)

    def _put_record(self, anchor: bytes, txn: TxnId, record: Record) -> None:
        data = _encoder.encode(record)
        self._records[anchor, txn] = data
        self.batch.append(mvcc.put_record(anchor, txn, data))


_APPLY: dict[type[Any], Callable[[Application, Any], Outcome]] = {
    Commit: Application._commit,
    CommitEach: Application._commit_each,
    Prepare: Application._prepare,
    CommitRecord: Application._commit_record,
    AbortRecord: Application._abort_record,
    Resolve: Application._resolve,
    Forget: Application._forget,
    Collect: Application._collect,
    Age: Application._age,
    Soil: Application._soil,
    Erase: Application._erase,
    Window: Application._window,
    Clear: Application._clear,
    Split: Application._split,
    BeginMerge: Application._begin,
    Seal: Application._seal,
    Absorb: Application._absorb,
    Merge: Application._merge,
    Piece: Application._piece,
    Ingest: Application._ingest,
    PrepareFile: Application._prepare_file,
    Link: Application._resolve,
    Fragment: Application._fragment,
    Assemble: Application._assemble,
    Run: Application._run,
    Miss: Application._miss,
    Enrol: Application._enrol,
}
