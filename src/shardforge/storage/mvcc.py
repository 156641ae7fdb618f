"""Defines how multi-version rows, and a replica's other state, are stored as key-value pairs in a shard's engine.

    v <user key> <suffix:8>       a version, newest first; the value is the row, or empty for a tombstone
    i <user key>                  an intent: the write of a prepared transaction
    c <anchor key> <txn id:8>     a commit or abort record
    t <user key>                  a deletion record: the timestamp of a collected tombstone, kept for backups
    f <user key> <number:4>       a piece of an SST file that is not linked yet, under the file's first key
    p <term:8> <name> <number:4>  a fragment of a large value that is not written yet
    q <txn id:8>                  a parcel: all intents of a small transaction, stored as one pair
    r <timestamp:8>               a receipt: results of single-row autocommit changes; both halves of a split keep it
    a                             the applied index, and any other state that the replica stores with it
    b                             the erasure mark: the timestamp up to which deleted values have been collected
    k                             the GC threshold: the oldest timestamp at which reads are complete
    d                             the shard's span and epoch, once they differ from those that it was created with
    e <generation:8> <prefix>     user keys under the prefix may have garbage; "e" alone holds the recent generation
    l                             the ledger: missed lock reclaims, progress of garbage collection, and the roster
    m                             the membership of the shard's Raft group
    n ...                         this replica's change notes (`change_notes`), and the history of its terms

A *user key* is the key of a row or index entry, and an *engine key* is any of the keys above. A transaction's *anchor*
is the written key next to which its record is stored. A file is *linked* when the engine ingests it.

The suffix is the complement of `timestamp << 1 | is_tombstone`, so a row's value needs no flag of its own. The values
of intents, records and the applied state are opaque to this module. The read functions depend only on the contents of
an engine or snapshot. They do not consider locks, pending commits or the visibility of intents.

Requires: no user key is empty or a proper prefix of another (see `keys`). A span's start and end may be a key, a
prefix, the `prefix_end` of one, or key + b"\\0" (just after that key). A shard boundary must not be an extension of a
key (`node.controller.boundaries`).

Cost: reading the newest version is one seek, which takes 4 us (memtable) to 6 us (SST) in RocksDB. A scan takes under 1
us per row. `NewestCache` reduces reading a hot key's newest version to a dictionary lookup.

PURE.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler.yielding import ROWS, yield_point
from shardforge.storage.engine import Engine, Outline, Pair, Reader, Write
from shardforge.storage.rocksdb.large_values import is_stub

APPLIED_KEY: Final = b"a"
ERASURE_KEY: Final = b"b"
_DESCRIPTION_KEY: Final = b"d"
DIRT: Final = (b"e", b"f")
"""The engine span of the dirty prefixes, under which user keys may have garbage."""
_GC_THRESHOLD_KEY: Final = b"k"
LEDGER_KEY: Final = b"l"
_MEMBERSHIP_KEY: Final = b"m"
FRAGMENTS: Final = (b"p", b"q")
"""The engine span of all fragments of large values."""
PARCELS: Final[tuple[bytes, bytes]] = (b"q", b"r")
"""The engine span of all parcels."""
NOTES: Final[tuple[bytes, bytes]] = (b"n", b"o")
"""The engine span of the change notes. It differs between replicas, so comparisons exclude it."""
_TOP: Final = (1 << 64) - 1
AFTER_OLDEST: Final = b"\xff" * 9
"""Appended to a key, this sorts after all the key's versions."""
_NEWEST: Final = bytes(8)

PORTION_BYTES: Final = limits.declare(__name__, "PORTION_BYTES", 1 << 20, small=400)
"""A scan yields after this many bytes. A larger row is returned on its own."""

LOOKED_AT_ONCE: Final = limits.declare(__name__, "LOOKED_AT_ONCE", 256, small=4)
"""Number of versions that a scan examines before it yields."""

KINDS: Final = (b"v", b"i", b"c", b"t", b"f")
"""The prefixes of the engine keys that are derived from user keys."""

_pack_u32 = struct.Struct(">I").pack
_pack_u64: Final = struct.Struct(">Q").pack
_unpack_u64: Final = struct.Struct(">Q").unpack


class Version(NamedTuple):
    """One version of one key. `value` is None for a tombstone."""

    key: bytes
    timestamp: int
    value: bytes | None


class Intent(NamedTuple):
    """A prepared write, in the encoding that its writer chose."""

    key: bytes
    data: bytes


class Record(NamedTuple):
    """A transaction's outcome, in the encoding that its writer chose."""

    anchor: bytes
    txn_id: int
    data: bytes


# ---- writes: pairs for an engine batch -----------------------------------------------------------


def put_version(key: bytes, timestamp: int, value: bytes | None) -> Write:
    """Return the write for one version. A value of None makes it a tombstone."""
    assert 0 < timestamp < INFINITY, "a version's timestamp is allocated from the oracle"
    if value is None:
        return b"v" + key + _pack_u64(_TOP - (timestamp << 1 | 1)), b""
    return b"v" + key + _pack_u64(_TOP - (timestamp << 1)), value


def row_suffix(timestamp: int) -> bytes:
    """Return the suffix of a non-tombstone version. A tombstone's suffix is `newest_suffix`."""
    assert 0 < timestamp < INFINITY, "a version's timestamp is allocated from the oracle"
    return _pack_u64(_TOP - (timestamp << 1))


def version_key(key: bytes, timestamp: int) -> bytes:
    """Return the engine key of a non-tombstone version."""
    return put_version(key, timestamp, b"")[0]


def put_intent(key: bytes, data: bytes | None) -> Write:
    """Return the write for a key's intent, of which there is at most one. None deletes it."""
    return b"i" + key, data


def parcel_key(txn_id: int) -> bytes:
    """Return the key of a transaction's parcel."""
    return b"q" + _pack_u64(txn_id)


def put_record(anchor: bytes, txn_id: int, data: bytes | None) -> Write:
    """Return the write for a transaction's record. None deletes it."""
    return b"c" + anchor + _pack_u64(txn_id), data


def receipt_key(timestamp: int) -> bytes:
    """Return the key of a new receipt. Timestamps are unique across shards, so a merge overwrites no receipt."""
    return b"r" + _pack_u64(timestamp)


def put_applied(data: bytes) -> Write:
    """Return the write for the applied state, which every batch must include."""
    return APPLIED_KEY, data


def versions_of(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the engine span that holds every version of the keys in [start, end)."""
    return b"v" + start, b"v" + end


def all_spans_of(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """Return the engine spans that hold all data of the keys in [start, end)."""
    return [(kind + start, kind + end) for kind in KINDS]


def put_piece(first: bytes, number: int, data: bytes | None) -> Write:
    """Return the write for one piece of the file whose first key is `first`. None deletes it."""
    return b"f" + first + _pack_u32(number), data


def piece(reader: Reader, first: bytes, number: int) -> bytes | None:
    """Read one piece of a file that is not linked yet."""
    return reader.get(b"f" + first + _pack_u32(number))


def has_piece(outline: Outline, first: bytes, number: int) -> bool:
    """Whether a piece exists, without reading a large value."""
    key = b"f" + first + _pack_u32(number)
    return outline.first(key, key + b"\x00") is not None


def pieces_of(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the engine span that holds the pieces of the files whose first key is in [start, end)."""
    return b"f" + start, b"f" + end


def fragment_key(term: int, name: bytes, number: int) -> bytes:
    """Return the key of a fragment of a large value."""
    return FRAGMENTS[0] + _pack_u64(term) + name + _pack_u32(number)


def fragments_of_other_terms(term: int) -> list[tuple[bytes, bytes]]:
    """Return the engine spans that hold the fragments of all terms except `term`."""
    start, end = FRAGMENTS
    return [(start, start + _pack_u64(term)), (start + _pack_u64(term + 1), end)]


def put_description(data: bytes) -> Write:
    """Return the write for the shard's span and epoch."""
    return _DESCRIPTION_KEY, data


def put_gc_threshold(timestamp: int) -> Write:
    """Return the write for the GC threshold, below which versions may have been collected."""
    return _GC_THRESHOLD_KEY, _pack_u64(timestamp)


def put_membership(data: bytes) -> Write:
    """Return the write for the Raft group's membership."""
    return _MEMBERSHIP_KEY, data


# ---- reads of one key ----------------------------------------------------------------------------


def version_at(reader: Reader, key: bytes, timestamp: int) -> Version | None:
    """Return the newest version at or before `timestamp`, even if it is a tombstone."""
    prefix = b"v" + key
    found = reader.first(prefix + _pack_u64(_TOP - (timestamp << 1 | 1)), prefix + AFTER_OLDEST)
    if found is None:
        return None
    packed = _TOP - _unpack_u64(found[0][-8:])[0]
    return Version(key, packed >> 1, None if packed & 1 else found[1])


def change_at(engine: Engine, key: bytes, timestamp: int) -> tuple[bytes | None, bytes | None] | None:
    """Return a key's values before and after its version at exactly `timestamp`, using one seek.

    Return None if there is no such version, if a value is large, or if the iterator hits too many engine tombstones.
    """
    prefix = b"v" + key
    end = prefix + AFTER_OLDEST
    walk = engine.walk(end)
    try:
        walk.seek(prefix + newest_suffix(timestamp), end, False)
        at: bytes | None = walk.key()
        if at is None or at >= end or seen_by(at, timestamp - 1):
            return None
        after: bytes | None = walk.value() if is_row(at) else None
        walk.next()
        at = walk.key()
        if at is None and walk.gave_up():
            return None
        before: bytes | None = walk.value() if at is not None and at < end and is_row(at) else None
        return None if is_stub(before) or is_stub(after) else (before, after)
    finally:
        walk.close()


def newest_entry(outline: Outline, key: bytes) -> tuple[int, bytes | None]:
    """Return the newest version's timestamp and value, or (0, None) if the key never existed or was collected."""
    prefix = b"v" + key
    found = outline.first(prefix + _NEWEST, prefix + AFTER_OLDEST)
    if found is None:
        return 0, None
    packed: int = _TOP - _unpack_u64(found[0][-8:])[0]
    return packed >> 1, None if packed & 1 else found[1]


def read(reader: Reader, key: bytes, timestamp: int) -> bytes | None:
    """Return the value that is visible at `timestamp`, or None if there is none."""
    prefix = b"v" + key
    found = reader.first(prefix + _pack_u64(_TOP - (timestamp << 1 | 1)), prefix + AFTER_OLDEST)
    if found is None or not found[0][-1] & 1:  # the suffix is complemented, so even means tombstone
        return None
    return found[1]


def intent(reader: Reader, key: bytes) -> bytes | None:
    """Return the intent on `key`, if there is one."""
    return reader.get(b"i" + key)


def record(reader: Reader, anchor: bytes, txn_id: int) -> bytes | None:
    """Return a transaction's record, if there is one."""
    return reader.get(b"c" + anchor + _pack_u64(txn_id))


def as_record(engine_key: bytes, data: bytes) -> Record:
    """Decode a record from its engine pair."""
    return Record(engine_key[1:-8], _unpack_u64(engine_key[-8:])[0], data)


def applied(reader: Reader) -> bytes | None:
    """Return the stored applied state."""
    return reader.get(APPLIED_KEY)


def description(reader: Reader) -> bytes | None:
    """Return the shard's stored span and epoch."""
    return reader.get(_DESCRIPTION_KEY)


def gc_threshold(reader: Reader) -> Timestamp:
    """Return the timestamp below which versions may have been collected, or 0 if none were."""
    data = reader.get(_GC_THRESHOLD_KEY)
    return Timestamp(0) if data is None else as_gc_threshold(data)


def as_gc_threshold(data: bytes) -> Timestamp:
    """Decode the `gc_threshold` timestamp from its value in the engine."""
    return Timestamp(_unpack_u64(data)[0])


def membership(reader: Reader) -> bytes | None:
    """Return the stored membership."""
    return reader.get(_MEMBERSHIP_KEY)


def newest_of_run(reader: Reader, run: Sequence[bytes]) -> dict[bytes, Version]:
    """Return the newest version of each key that has one. The keys must be ascending and belong to one index.

    One seek also rules out all keys before the one that it finds, so new keys at the end of an index share a single
    seek.
    """
    found: dict[bytes, Version] = {}
    end, at = b"v" + run[-1] + AFTER_OLDEST, b""
    pair: Pair | None = None
    for key in run:
        if at < key:
            pair = reader.first(b"v" + key, end)
            if pair is None:
                break
            at = pair[0][1:-8]
        if at == key and pair is not None:
            packed = _TOP - _unpack_u64(pair[0][-8:])[0]
            found[key] = Version(key, packed >> 1, None if packed & 1 else pair[1])
    return found


# ---- reads of spans ------------------------------------------------------------------------------


def _suffixed_pairs(reader: Reader, kind: bytes, start: bytes, end: bytes, *, reverse: bool) -> Iterator[Pair]:
    """Scan the suffixed engine pairs of the span's keys. The edges may include pairs of neighbouring keys.

    A key that is a proper prefix of `start` or `end` sorts on the other side of that bound once its suffix is appended.
    `end` = key + b"\\0" is such a case, so the engine span is widened. Callers must compare the keys themselves.
    """
    engine_end = kind + end[:-1] + AFTER_OLDEST if end.endswith(b"\x00") else kind + end
    return reader.scan(kind + start, engine_end, reverse=reverse)


def scan(reader: Reader, start: bytes, end: bytes, timestamp: int) -> Iterator[tuple[bytes, int, bytes]]:
    """Iterate in key order over the (key, version timestamp, value) of each row that is visible at `timestamp`.

    This works on any reader, and steps over every version. Transactions use `version_scan` instead.
    """
    visible_suffix, last_key = newest_suffix(timestamp), b""
    for engine_key, value in _suffixed_pairs(reader, b"v", start, end, reverse=False):
        key, suffix = engine_key[1:-8], engine_key[-8:]
        if key != last_key and suffix >= visible_suffix and start <= key < end:
            last_key = key
            if is_row(engine_key):
                yield key, (_TOP - _unpack_u64(suffix)[0]) >> 1, value


def newest_suffix(timestamp: int) -> bytes:
    """Return the smallest suffix of any version at or before `timestamp`."""
    return _pack_u64(_TOP - (timestamp << 1 | 1))


def portion(rows: Iterator[Pair], rows_max: int) -> tuple[list[Pair], bool]:
    """Take up to `rows_max` rows from a scan, or fewer if they are large. Also return whether there may be more."""
    found: list[Pair] = []
    bytes_left = PORTION_BYTES
    for row in rows:
        found.append(row)
        bytes_left -= len(row[1])
        if bytes_left < 0 or len(found) >= rows_max:
            return found, True
        if not len(found) % ROWS:
            yield_point()
    return found, False


def count_visible(engine_keys: Sequence[bytes], timestamp: int, last: bytes) -> tuple[int, bytes]:
    """Count the rows among these versions that are visible at `timestamp`, for one batch of a longer scan.

    `engine_keys` must be in order. A key's versions can span two batches, so this also returns the last key whose
    visible version was found. Pass it as `last` in the next call.
    """
    visible_suffix, count = _pack_u64(_TOP - (timestamp << 1 | 1)), 0
    for engine_key in engine_keys:
        key, suffix = engine_key[:-8], engine_key[-8:]
        if key != last and suffix >= visible_suffix:
            last = key
            count += suffix[-1] & 1  # the suffix is complemented, so even means tombstone
    return count, last


def versions_in(reader: Reader, start: bytes, end: bytes, after: int, until: int) -> Iterator[Version]:
    """Iterate over the span's versions with after < timestamp <= until, including tombstones (rule R3)."""
    return chain.from_iterable(version_portions(reader, start, end, after, until))


def version_portions(reader: Reader, start: bytes, end: bytes, after: int, until: int) -> Iterator[list[Version]]:
    """Like `versions_in`, but in batches that each take a millisecond or two to find. A batch may be empty."""
    pairs = _suffixed_pairs(reader, b"v", start, end, reverse=False)
    more = True
    while more:
        batch, more = portion(pairs, LOOKED_AT_ONCE)
        found: list[Version] = []
        for engine_key, value in batch:
            packed = _TOP - _unpack_u64(engine_key[-8:])[0]
            if after < packed >> 1 <= until and start <= engine_key[1:-8] < end:
                found.append(Version(engine_key[1:-8], packed >> 1, None if packed & 1 else value))
        yield found


def intents(reader: Reader, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Intent]:
    """Iterate over the intents in the span, in forward or reverse key order."""
    for engine_key, data in reader.scan(b"i" + start, b"i" + end, reverse=reverse):
        yield Intent(engine_key[1:], data)


def receipts(reader: Reader) -> list[Pair]:
    """Return all receipts, as engine pairs."""
    return list(reader.scan(b"r", b"s"))


def records(reader: Reader, start: bytes, end: bytes) -> Iterator[Record]:
    """Iterate over the records whose anchors are in the span."""
    for engine_key, data in _suffixed_pairs(reader, b"c", start, end, reverse=False):
        if start <= engine_key[1:-8] < end:
            yield as_record(engine_key, data)


# ---- history, for backups ------------------------------------------------------------------------


def history_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the engine span of all versions of the keys in [start, end). Its edges may include neighbouring keys."""
    return b"v" + start, b"v" + (end[:-1] + AFTER_OLDEST if end.endswith(b"\x00") else end)


def key_of(engine_key: bytes) -> bytes:
    """Return the user key of a version."""
    return engine_key[1:-8]


def time_of(engine_key: bytes, value: bytes) -> int:
    """Return the timestamp of a version or of a deletion record."""
    found: int = _unpack_u64(value)[0] if engine_key[:1] == b"t" else (_TOP - _unpack_u64(engine_key[-8:])[0]) >> 1
    return found


def seen_by(engine_key: bytes, timestamp: int) -> bool:
    """Whether a version is at or before a timestamp."""
    return engine_key[-8:] >= _pack_u64(_TOP - (timestamp << 1 | 1))


def is_row(engine_key: bytes) -> bool:
    """Whether a version is a row rather than a tombstone."""
    return bool(engine_key[-1] & 1)


def newest_pairs(pairs: Iterable[Pair], after: int, until: int, last: bytes = b"") -> list[Pair]:
    """Return the pair of each key's newest version at or before `until`, if that version is later than `after`.

    `last` is a key that an earlier call has already handled. If `after` is 0, tombstones are omitted, because a full
    backup has nothing to delete.
    """
    newest, oldest = _pack_u64(_TOP - (until << 1 | 1)), _pack_u64(_TOP - (after << 1 | 1))
    found: list[Pair] = []
    for pair in pairs:
        engine_key = pair[0]
        key, suffix = engine_key[1:-8], engine_key[-8:]
        if key == last or suffix < newest:
            continue
        last = key
        if suffix < oldest and (after or suffix[-1] & 1):
            found.append(pair)
    return found


def all_pairs(pairs: Iterable[Pair], after: int, until: int) -> list[Pair]:
    """Return the pairs of all versions with after < timestamp <= until."""
    newest, oldest = _pack_u64(_TOP - (until << 1 | 1)), _pack_u64(_TOP - (after << 1 | 1))
    return [pair for pair in pairs if newest <= pair[0][-8:] < oldest]


def deletion_record_write(engine_key: bytes, since: int) -> Pair | None:
    """If a garbage collected version is a tombstone later than `since`, return the write of its deletion record."""
    if engine_key[:1] != b"v" or engine_key[-1] & 1:
        return None
    timestamp = _TOP - _unpack_u64(engine_key[-8:])[0] >> 1
    return (b"t" + engine_key[1:-8], _pack_u64(timestamp)) if timestamp > since else None


def deletions_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the engine span of the deletion records of the keys in [start, end)."""
    return b"t" + start, b"t" + end


def deletions(pairs: Iterable[Pair], after: int, until: int) -> list[Pair]:
    """Convert the deletion records with after < timestamp <= until back into tombstones."""
    return [
        put_version(key[1:], timestamp, None)  # type: ignore[misc]  # a tombstone's value is b""
        for key, value in pairs
        if after < (timestamp := _unpack_u64(value)[0]) <= until
    ]


def expired_deletions(pairs: Iterable[Pair], since: int) -> list[bytes]:
    """Return the engine keys of the deletion records at or before `since`, or of all of them if `since` is 0."""
    return [key for key, value in pairs if not since or _unpack_u64(value)[0] <= since]


# ---- garbage -------------------------------------------------------------------------------------


class Garbage(NamedTuple):
    """The engine keys to delete, and the user key to resume from, which is None at the end."""

    keys: list[bytes]
    resume: bytes | None
    retained: int
    """The horizon that a later pass needs in order to collect the versions that this pass had to keep, or 0 if none.

    Only versions that were superseded at or before `until` count.
    """
    looked: int
    """The number of pairs examined."""


def garbage(
    reader: Reader,
    start: bytes,
    end: bytes,
    horizon: int,
    pairs_max: int = 10_000,
    *,
    until: int = 0,
    may_yield: bool = False,
) -> Garbage:
    """Find the versions that no reader at or after `horizon` can see, examining about `pairs_max` pairs at most.

    All of a key's versions at or before the horizon are garbage, except the newest of them if it is not a tombstone.
    The caller deletes the keys and continues from `resume`. The last key's versions are always examined completely.
    With `may_yield`, this may yield.
    """
    visible = _pack_u64(_TOP - (horizon << 1 | 1))
    keys: list[bytes] = []
    current, found_visible = b"", False
    examined = retained = replaced_at = 0
    for engine_key, _ in _suffixed_pairs(reader, b"v", start, end, reverse=False):
        key = engine_key[1:-8]
        if key != current:
            if examined >= pairs_max and current:
                return Garbage(keys, key, retained, examined)
            current, found_visible, replaced_at = key, False, 0
        examined += 1
        if may_yield and not examined % LOOKED_AT_ONCE:
            yield_point()
        if not start <= key < end:
            continue
        if replaced_at:
            retained = max(retained, replaced_at)
        if engine_key[-8:] >= visible:
            if found_visible or not engine_key[-1] & 1:
                keys.append(engine_key)
            found_visible = True
        elif until > horizon and seen_by(engine_key, until):
            replaced_at = (_TOP - _unpack_u64(engine_key[-8:])[0]) >> 1
            if not is_row(engine_key):
                retained = max(retained, replaced_at)
    return Garbage(keys, None, retained, examined)
