"""Versions of user keys inside one shard's engine, and what else a replica keeps beside them.

    v <user key> <suffix:8>       a version, newest first; the value is the row, empty for a tombstone
    i <user key>                  an intent: what a prepared transaction will write
    c <anchor key> <txn id:8>     a commit or abort record
    t <user key>                  when the key was deleted, though that version was collected: for backups
    f <user key> <number:4>       a piece of a file of versions that is not linked yet; the key is the file's first
    p <term:8> <name> <number:4>  a fragment of a large value that is not written yet
    q <txn id:8>                  a parcel: all intents of a small transaction
    r <timestamp:8>               a receipt: the answers of lone changes; both halves of a split keep it
    a                             the applied index (and whatever else the replica stores there)
    k                             the timestamp from which on readers find all that they need
    d                             the shard's span and epoch, once they are not those that it was made with
    e <generation:8> <prefix>     user keys under the prefix may have garbage; "e" alone names the recent generation
    l                             the ledger: missed reclaims, what was collected, the roster of processes
    m                             the membership of the shard's group
    n ...                         this replica's notes of changed keys (`change_notes`), and of its terms

The suffix is the complement of `timestamp << 1 | is_tombstone`, so that a row's bytes need no flag of
their own. Values of intents, records and the applied state are the caller's bytes. Readers are functions
of an engine's (or snapshot's) bytes: they know nothing of locks, marks or who may see an intent.

Requires: no user key is a proper prefix of another (see `keys`), and none is empty. A span's start and
end may be a key, a prefix, `prefix_end` of one, or key + b"\\0" (just after that key).
A shard's boundary must not continue a key (`node.controller.boundaries`).
Cost: the newest version is one seek, 4 us (memtable) to 6 us (SST) through RocksDB; a scan under 1 us a
row. `NewestCache` makes the newest version of a hot key a dictionary look-up.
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
_DESCRIPTION_KEY: Final = b"d"
DIRT: Final = (b"e", b"f")
"""The engine's span that holds the dirty prefixes."""
_KEPT_KEY: Final = b"k"
LEDGER_KEY: Final = b"l"
_MEMBERSHIP_KEY: Final = b"m"
FRAGMENTS: Final = (b"p", b"q")
"""The engine's span that holds all fragments of large values."""
PARCELS: Final[tuple[bytes, bytes]] = (b"q", b"r")
"""The engine's span that holds all parcels."""
NOTES: Final[tuple[bytes, bytes]] = (b"n", b"o")
"""The engine's span that holds the notes of changed keys. Replicas differ there, so comparisons leave it out."""
_TOP: Final = (1 << 64) - 1
AFTER_OLDEST: Final = b"\xff" * 9
"""Behind a key, this sorts after all its versions."""
_NEWEST: Final = bytes(8)

PORTION_BYTES: Final = limits.declare(__name__, "PORTION_BYTES", 1 << 20, small=400)
"""A scan yields after this many bytes. A row that is larger comes alone."""

LOOKED_AT_ONCE: Final = limits.declare(__name__, "LOOKED_AT_ONCE", 256, small=4)
"""Versions that a scan passes before others run."""

KINDS: Final = (b"v", b"i", b"c", b"t", b"f")
"""The prefixes of the engine's keys that belong to user keys."""

_pack_u32 = struct.Struct(">I").pack
_pack_u64: Final = struct.Struct(">Q").pack
_unpack_u64: Final = struct.Struct(">Q").unpack


class Version(NamedTuple):
    """One version of one key; `value` is None for a tombstone."""

    key: bytes
    timestamp: int
    value: bytes | None


class Intent(NamedTuple):
    """A prepared write, in its writer's own encoding."""

    key: bytes
    data: bytes


class Record(NamedTuple):
    """A transaction's fate, in its writer's own encoding."""

    anchor: bytes
    txn_id: int
    data: bytes


# ---- writes: pairs for an engine batch -----------------------------------------------------------


def put_version(key: bytes, timestamp: int, value: bytes | None) -> Write:
    """The write of one version; None makes it a tombstone."""
    assert 0 < timestamp < INFINITY, "a version's timestamp is allocated from the oracle"
    if value is None:
        return b"v" + key + _pack_u64(_TOP - (timestamp << 1 | 1)), b""
    return b"v" + key + _pack_u64(_TOP - (timestamp << 1)), value


def row_suffix(timestamp: int) -> bytes:
    """The suffix of a version that is no tombstone. That of a tombstone is `newest_suffix`."""
    assert 0 < timestamp < INFINITY, "a version's timestamp is allocated from the oracle"
    return _pack_u64(_TOP - (timestamp << 1))


def version_key(key: bytes, timestamp: int) -> bytes:
    """The engine's key of a version that is no tombstone."""
    return put_version(key, timestamp, b"")[0]


def put_intent(key: bytes, data: bytes | None) -> Write:
    """The write of a key's one intent; None removes it."""
    return b"i" + key, data


def parcel_key(txn_id: int) -> bytes:
    """The key of a transaction's parcel."""
    return b"q" + _pack_u64(txn_id)


def put_record(anchor: bytes, txn_id: int, data: bytes | None) -> Write:
    """The write of a transaction's record; None removes it."""
    return b"c" + anchor + _pack_u64(txn_id), data


def receipt_key(timestamp: int) -> bytes:
    """The key of a new receipt. No other shard has allocated the timestamp, so a merge overwrites no other receipt."""
    return b"r" + _pack_u64(timestamp)


def put_applied(data: bytes) -> Write:
    """The write of the applied state; belongs in every batch."""
    return APPLIED_KEY, data


def versions_of(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine's span that holds every version of the keys of [start, end)."""
    return b"v" + start, b"v" + end


def everything_of(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """The engine's spans that hold all that there is of the keys of [start, end)."""
    return [(kind + start, kind + end) for kind in KINDS]


def put_piece(first: bytes, number: int, data: bytes | None) -> Write:
    """The write of a piece of a file whose first key is `first`; None removes it."""
    return b"f" + first + _pack_u32(number), data


def piece(reader: Reader, first: bytes, number: int) -> bytes | None:
    """A piece of a file that is not linked yet."""
    return reader.get(b"f" + first + _pack_u32(number))


def has_piece(outline: Outline, first: bytes, number: int) -> bool:
    """Whether a piece is there."""
    key = b"f" + first + _pack_u32(number)
    return outline.first(key, key + b"\x00") is not None


def pieces_of(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine's span that holds the pieces of files whose first key is in [start, end)."""
    return b"f" + start, b"f" + end


def fragment_key(term: int, name: bytes, number: int) -> bytes:
    """Where a fragment of a large value is kept."""
    return FRAGMENTS[0] + _pack_u64(term) + name + _pack_u32(number)


def fragments_of_other_terms(term: int) -> list[tuple[bytes, bytes]]:
    """The engine's spans that hold the fragments of all terms but one."""
    start, end = FRAGMENTS
    return [(start, start + _pack_u64(term)), (start + _pack_u64(term + 1), end)]


def put_description(data: bytes) -> Write:
    """The write of the shard's span and epoch."""
    return _DESCRIPTION_KEY, data


def put_gc_threshold(timestamp: int) -> Write:
    """The write of the timestamp below which readers may miss what was removed."""
    return _KEPT_KEY, _pack_u64(timestamp)


def put_membership(data: bytes) -> Write:
    """The write of the group's membership."""
    return _MEMBERSHIP_KEY, data


# ---- reads of one key ----------------------------------------------------------------------------


def version_at(reader: Reader, key: bytes, timestamp: int) -> Version | None:
    """The newest version at or before `timestamp`, a tombstone included."""
    prefix = b"v" + key
    found = reader.first(prefix + _pack_u64(_TOP - (timestamp << 1 | 1)), prefix + AFTER_OLDEST)
    if found is None:
        return None
    packed = _TOP - _unpack_u64(found[0][-8:])[0]
    return Version(key, packed >> 1, None if packed & 1 else found[1])


def change_at(engine: Engine, key: bytes, timestamp: int) -> tuple[bytes | None, bytes | None] | None:
    """A key's values before and after its version of exactly this timestamp, by one seek.

    None: there is no such version, a value is large, or many removed keys are in the way.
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
    """The timestamp and the value of the newest version; 0 and None if the key never was, or is collected."""
    prefix = b"v" + key
    found = outline.first(prefix + _NEWEST, prefix + AFTER_OLDEST)
    if found is None:
        return 0, None
    packed: int = _TOP - _unpack_u64(found[0][-8:])[0]
    return packed >> 1, None if packed & 1 else found[1]


def read(reader: Reader, key: bytes, timestamp: int) -> bytes | None:
    """The value that a reader at `timestamp` sees; None if there is none."""
    prefix = b"v" + key
    found = reader.first(prefix + _pack_u64(_TOP - (timestamp << 1 | 1)), prefix + AFTER_OLDEST)
    if found is None or not found[0][-1] & 1:  # complemented: an even byte is a tombstone's
        return None
    return found[1]


def intent(reader: Reader, key: bytes) -> bytes | None:
    """The intent on `key`, if there is one."""
    return reader.get(b"i" + key)


def record(reader: Reader, anchor: bytes, txn_id: int) -> bytes | None:
    """The record of a transaction, if there is one."""
    return reader.get(b"c" + anchor + _pack_u64(txn_id))


def as_record(engine_key: bytes, data: bytes) -> Record:
    """A record from its pair in the engine."""
    return Record(engine_key[1:-8], _unpack_u64(engine_key[-8:])[0], data)


def applied(reader: Reader) -> bytes | None:
    """The applied state last written."""
    return reader.get(APPLIED_KEY)


def description(reader: Reader) -> bytes | None:
    """The shard's span and epoch last written."""
    return reader.get(_DESCRIPTION_KEY)


def gc_threshold(reader: Reader) -> Timestamp:
    """Readers below it may miss what was removed; 0: nothing was."""
    data = reader.get(_KEPT_KEY)
    return Timestamp(0) if data is None else as_gc_threshold(data)


def as_gc_threshold(data: bytes) -> Timestamp:
    """Decode the `gc_threshold` timestamp from its value in the engine."""
    return Timestamp(_unpack_u64(data)[0])


def membership(reader: Reader) -> bytes | None:
    """The membership last written."""
    return reader.get(_MEMBERSHIP_KEY)


def newest_of_run(reader: Reader, run: Sequence[bytes]) -> dict[bytes, Version]:
    """The newest version of those keys of one index that have any. The keys come in ascending order.

    One seek answers for all keys before the one that it finds, so new keys behind all others cost one seek together.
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
    """Engine pairs of the span's keys that carry a suffix; edges may hold a neighbour's pairs.

    A key that is a proper prefix of `start` or `end` lies on the other side of it once its suffix is
    added. `end` = key + b"\\0" is such a case: the engine's span is widened. Callers compare keys.
    """
    engine_end = kind + end[:-1] + AFTER_OLDEST if end.endswith(b"\x00") else kind + end
    return reader.scan(kind + start, engine_end, reverse=reverse)


def scan(reader: Reader, start: bytes, end: bytes, timestamp: int) -> Iterator[tuple[bytes, int, bytes]]:
    """(key, version timestamp, value) of each key that a reader at `timestamp` sees, in key order.

    It steps over every version, on any reader. Transactions read by `version_scan`.
    """
    seen, done = newest_suffix(timestamp), b""
    for engine_key, value in _suffixed_pairs(reader, b"v", start, end, reverse=False):
        key, suffix = engine_key[1:-8], engine_key[-8:]
        if key != done and suffix >= seen and start <= key < end:
            done = key
            if is_row(engine_key):
                yield key, (_TOP - _unpack_u64(suffix)[0]) >> 1, value


def newest_suffix(timestamp: int) -> bytes:
    """The suffixes from this one on are those of versions at or before `timestamp`."""
    return _pack_u64(_TOP - (timestamp << 1 | 1))


def portion(rows: Iterator[Pair], rows_max: int) -> tuple[list[Pair], bool]:
    """The next of a scan's rows, fewer than `rows_max` where they are large, and whether there may be more."""
    found: list[Pair] = []
    left = PORTION_BYTES
    for row in rows:
        found.append(row)
        left -= len(row[1])
        if left < 0 or len(found) >= rows_max:
            return found, True
        if not len(found) % ROWS:
            yield_point()
    return found, False


def count_seen(engine_keys: Sequence[bytes], timestamp: int, last: bytes) -> tuple[int, bytes]:
    """Count the rows that a reader at `timestamp` sees among these versions. Also return the last key decided.

    The keys are the engine's, in order; `last` is what the call for those before them gave.
    """
    seen, count = _pack_u64(_TOP - (timestamp << 1 | 1)), 0
    for engine_key in engine_keys:
        key, suffix = engine_key[:-8], engine_key[-8:]
        if key != last and suffix >= seen:
            last = key
            count += suffix[-1] & 1  # complemented: an even byte is a tombstone's
    return count, last


def versions_in(reader: Reader, start: bytes, end: bytes, after: int, until: int) -> Iterator[Version]:
    """Versions of the span with after < timestamp <= until, tombstones included (rule R3)."""
    return chain.from_iterable(version_portions(reader, start, end, after, until))


def version_portions(reader: Reader, start: bytes, end: bytes, after: int, until: int) -> Iterator[list[Version]]:
    """The versions of a span in portions, each of which has taken a millisecond or two to find.

    A portion may be empty.
    """
    pairs = _suffixed_pairs(reader, b"v", start, end, reverse=False)
    more = True
    while more:
        some, more = portion(pairs, LOOKED_AT_ONCE)
        found: list[Version] = []
        for engine_key, value in some:
            packed = _TOP - _unpack_u64(engine_key[-8:])[0]
            if after < packed >> 1 <= until and start <= engine_key[1:-8] < end:
                found.append(Version(engine_key[1:-8], packed >> 1, None if packed & 1 else value))
        yield found


def intents(reader: Reader, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Intent]:
    """The intents on keys of the span, in key order, or against it."""
    for engine_key, data in reader.scan(b"i" + start, b"i" + end, reverse=reverse):
        yield Intent(engine_key[1:], data)


def receipts(reader: Reader) -> list[Pair]:
    """All receipts, as pairs of the engine."""
    return list(reader.scan(b"r", b"s"))


def records(reader: Reader, start: bytes, end: bytes) -> Iterator[Record]:
    """The records anchored at keys of the span."""
    for engine_key, data in _suffixed_pairs(reader, b"c", start, end, reverse=False):
        if start <= engine_key[1:-8] < end:
            yield as_record(engine_key, data)


# ---- history: what backups are made of ------------------------------------------------------------


def history_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine's span with every version of the keys of [start, end); at its edges may be some of neighbours."""
    return b"v" + start, b"v" + (end[:-1] + AFTER_OLDEST if end.endswith(b"\x00") else end)


def key_of(engine_key: bytes) -> bytes:
    """The user key of a version's pair."""
    return engine_key[1:-8]


def time_of(engine_key: bytes, value: bytes) -> int:
    """The timestamp of a version, or of a remembered deletion."""
    found: int = _unpack_u64(value)[0] if engine_key[:1] == b"t" else (_TOP - _unpack_u64(engine_key[-8:])[0]) >> 1
    return found


def seen_by(engine_key: bytes, timestamp: int) -> bool:
    """Whether a version is at or before a timestamp."""
    return engine_key[-8:] >= _pack_u64(_TOP - (timestamp << 1 | 1))


def is_row(engine_key: bytes) -> bool:
    """Whether a version is no tombstone."""
    return bool(engine_key[-1] & 1)


def newest_pairs(pairs: Iterable[Pair], after: int, until: int, last: bytes = b"") -> list[Pair]:
    """The pair of each key's newest version at or before `until`, if that is later than `after`.

    `last` is a key that was dealt with before. With `after` 0 tombstones are left out: who has nothing deletes nothing.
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
    """The pairs of all versions with after < timestamp <= until."""
    newest, oldest = _pack_u64(_TOP - (until << 1 | 1)), _pack_u64(_TOP - (after << 1 | 1))
    return [pair for pair in pairs if newest <= pair[0][-8:] < oldest]


def remembered_deletion(engine_key: bytes, since: int) -> Write | None:
    """The write that remembers when a collected pair's key was deleted, if it is a tombstone later than `since`."""
    if engine_key[:1] != b"v" or engine_key[-1] & 1:
        return None
    timestamp = _TOP - _unpack_u64(engine_key[-8:])[0] >> 1
    return (b"t" + engine_key[1:-8], _pack_u64(timestamp)) if timestamp > since else None


def deletions_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine's span with the deletions that are remembered of the keys of [start, end)."""
    return b"t" + start, b"t" + end


def deletions(pairs: Iterable[Pair], after: int, until: int) -> list[Pair]:
    """Remembered deletions with after < timestamp <= until, as the tombstones that they were."""
    return [
        put_version(key[1:], timestamp, None)  # type: ignore[misc]  # a tombstone's value is b""
        for key, value in pairs
        if after < (timestamp := _unpack_u64(value)[0]) <= until
    ]


def forgotten_deletions(pairs: Iterable[Pair], since: int) -> list[bytes]:
    """The engine's keys of those that nobody asks for any more; `since` 0: all."""
    return [key for key, value in pairs if not since or _unpack_u64(value)[0] <= since]


# ---- garbage -------------------------------------------------------------------------------------


class Garbage(NamedTuple):
    """The engine's keys to remove, and where to go on (None at the end)."""

    keys: list[bytes]
    resume: bytes | None
    retained: int
    """The horizon at which the rest can go that commits up to `until` have replaced or deleted; 0: there is none."""
    looked: int
    """The number of pairs that were looked at."""


def garbage(
    reader: Reader,
    start: bytes,
    end: bytes,
    horizon: int,
    pairs_max: int = 10_000,
    *,
    until: int = 0,
    run_preemptible: bool = False,
) -> Garbage:
    """Find versions that no reader at or after `horizon` sees, looking at up to `pairs_max` pairs.

    Of each key's versions at or before the horizon only the newest stays, and not even that if it is
    a tombstone. The caller removes the keys and goes on from `resume`. The last key is looked at whole.
    `run_preemptible`: others may run meanwhile.
    """
    visible = _pack_u64(_TOP - (horizon << 1 | 1))
    keys: list[bytes] = []
    current, settled = b"", False
    looked = retained = replaced_at = 0
    for engine_key, _ in _suffixed_pairs(reader, b"v", start, end, reverse=False):
        key = engine_key[1:-8]
        if key != current:
            if looked >= pairs_max and current:
                return Garbage(keys, key, retained, looked)
            current, settled, replaced_at = key, False, 0
        looked += 1
        if run_preemptible and not looked % LOOKED_AT_ONCE:
            yield_point()
        if not start <= key < end:
            continue
        if replaced_at:
            retained = max(retained, replaced_at)
        if engine_key[-8:] >= visible:
            if settled or not engine_key[-1] & 1:
                keys.append(engine_key)
            settled = True
        elif until > horizon and seen_by(engine_key, until):
            replaced_at = (_TOP - _unpack_u64(engine_key[-8:])[0]) >> 1
            if not is_row(engine_key):
                retained = max(retained, replaced_at)
    return Garbage(keys, None, retained, looked)
