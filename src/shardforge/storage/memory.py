"""Implements `Engine` with an in-memory sorted map that can simulate the loss of unflushed writes.

It is used by the simulator, by tests, and for `storage.engine = "memory"`. A snapshot is an undo list: each write saves
the value that it replaces in every open snapshot. `crash()` simulates a crash, and returns the engine that a restart
would find. A checkpoint is one file of length-prefixed pairs.
"""

from __future__ import annotations

import math
import struct
import threading
import weakref
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

from sortedcontainers import SortedDict

from shardforge.encoding.accounts import account_of
from shardforge.storage.batches import Batch, pairs_of
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import DataFile, EngineClosedError, Pair, Removals, Write
from shardforge.storage.mvcc import NOTES
from shardforge.storage.sst.writer import read_pairs
from shardforge.storage.tally import Tally, count_pair, user_key_at

_SCAN_CHUNK = 256
CHECKPOINT_NAME = "pairs"
_LENGTHS = struct.Struct("<II")


class MemorySnapshot:
    """A point-in-time view of an in-memory engine."""

    def __init__(self, engine: MemoryEngine) -> None:
        self._engine = engine
        self._pairs = engine.pairs
        self.undo: SortedDict = SortedDict()
        """Maps each key written since the snapshot to its old value, or to None if it was absent."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under exactly `key`, or None."""
        self._engine.check_readable(key)
        with self._engine.lock:
            value: bytes | None = self.undo[key] if key in self.undo else self._pairs.get(key)
        return value

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """Return the first pair in the span."""
        return next(self.scan(start, end), None)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Iterate over the span's pairs in forward or reverse key order."""
        size = 1
        while start < end:
            chunk, last_key = self._chunk(start, end, reverse=reverse, size=size)
            yield from chunk
            if last_key is None:
                return
            if reverse:
                end = last_key
            else:
                start = last_key + b"\x00"
            size = _SCAN_CHUNK

    @property
    def is_current(self) -> bool:
        """Whether nothing has been written since the snapshot was taken."""
        return not self.undo and self._pairs is self._engine.pairs

    def _chunk(self, start: bytes, end: bytes, *, reverse: bool, size: int) -> tuple[list[Pair], bytes | None]:
        """Return about `size` pairs, and the last key examined, which is None at the end of the span."""
        pairs, undo = self._pairs, self.undo
        with self._engine.lock:
            keys = list(islice(_between(pairs, start, end, reverse=reverse), size))
            last_key = keys[-1] if len(keys) == size else None
            if last_key is not None:
                start, end = (last_key, end) if reverse else (start, last_key + b"\x00")
            if undo:
                merged = {*keys, *_between(undo, start, end, reverse=False)}
                keys = sorted(merged, reverse=reverse)
            if self._engine.spoiled:
                self._engine.check_readable(*keys)
            chunk = [(key, undo[key] if key in undo else pairs[key]) for key in keys]
        return [pair for pair in chunk if pair[1] is not None], last_key

    def close(self) -> None:
        """Stop saving replaced values for this snapshot."""
        self._engine.forget(self)
        self.undo = SortedDict()


class MemoryWalk:
    """Implements `Walk` over a snapshot. It never gives up."""

    def __init__(self, state: MemorySnapshot) -> None:
        self.bound: bytes | None = None
        self._state = state
        self._pairs: Iterator[Pair] = iter(())
        self._pair: Pair | None = None

    def seek(self, start: bytes, end: bytes, reverse: bool) -> None:
        """Seek to the span's first pair, or to its last if `reverse`."""
        self._pairs = self._state.scan(start, end, reverse=reverse)
        self.next()

    def key(self) -> bytes | None:
        """Return the key of the current pair."""
        return None if self._pair is None else self._pair[0]

    def value(self) -> bytes | None:
        """Return the value of the current pair."""
        return None if self._pair is None else self._pair[1]

    def next(self) -> None:
        """Step in the direction of the last seek."""
        self._pair = next(self._pairs, None)

    def previous(self) -> None:
        """Same as `next`, since the seek determines the direction."""
        self.next()

    def gave_up(self) -> bool:
        """Return False, because deleted keys leave no tombstones in memory."""
        return False

    def whole(self, key: bytes, stub: bytes) -> bytes:
        """Return `stub` itself. This engine has no stubs, so it is a value that only resembles one."""
        return stub

    def end_read(self, steps: int) -> None:
        """Do nothing, because no step is slow in memory."""

    def is_current(self) -> bool:
        """Whether nothing has been written since the iterator was opened."""
        return self._state.is_current

    def close(self) -> None:
        """Release the iterator's snapshot."""
        self._state.close()


def _between(pairs: SortedDict, start: bytes, end: bytes, *, reverse: bool) -> Iterator[bytes]:
    keys: Iterator[bytes] = pairs.irange(start, end, inclusive=(True, False), reverse=reverse)
    return keys


class MemoryEngine:
    """An `Engine` in a sorted map, which tracks which of its batches have been flushed."""

    def __init__(self, pairs: dict[bytes, bytes] | None = None) -> None:
        self.pairs = SortedDict(pairs or {})
        self.lock = threading.RLock()
        self._flushed: dict[bytes, bytes] = dict(pairs or {})
        self._unflushed: list[Sequence[Write]] = []
        self._snapshots: weakref.WeakSet[MemorySnapshot] = weakref.WeakSet()
        self._closed = False
        self._batches = 0
        self._tally_cache: tuple[tuple[bytes, bytes, int], dict[bytes, int]] | None = None
        """The cached result of the last tally, keyed by its span and the number of batches written before it."""
        self.damage: DamageError | None = None
        """The first corruption that any reader has detected."""
        self.is_showing = False
        """Whether mirrors can follow the writes. Only the simulator has mirrors of in-memory engines."""
        self.spoiled: frozenset[bytes] = frozenset()
        """The *spoiled* keys, whose reads fail in order to simulate disk corruption."""
        self.compacted_damage = False
        """Simulates a compaction that has hit corrupt keys, after which RocksDB rejects all writes."""

    @property
    def closed(self) -> bool:
        """Whether the engine has been closed."""
        return self._closed

    def _check_open(self) -> None:
        if self._closed:
            raise EngineClosedError

    def check_readable(self, *keys: bytes) -> None:
        """Raise DamageError if any of the keys is marked as corrupt."""
        if self.spoiled and not self.spoiled.isdisjoint(keys):
            self.damage = self.damage or DamageError("data is corrupt: a key of an in-memory engine is unreadable")
            raise self.damage

    def _check_writable(self) -> None:
        self._check_open()
        if self.compacted_damage:
            self.check_readable(*self.spoiled)

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under exactly `key`, or None."""
        self._check_open()
        self.check_readable(key)
        value: bytes | None = self.pairs.get(key)
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values stored under `keys`, in order."""
        self._check_open()
        self.check_readable(*keys)
        get = self.pairs.get
        return [get(key) for key in keys]

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """Return the first pair in the span."""
        self._check_open()
        with self.lock:
            for key in _between(self.pairs, start, end, reverse=False):
                self.check_readable(key)
                return key, self.pairs[key]
        return None

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Iterate over the span's pairs in forward or reverse key order, as of the time of this call."""
        return self.snapshot().scan(start, end, reverse=reverse)

    first_stub = first
    scan_stubs = scan
    scan_sparse = scan

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the span's keys in order, as of the time of this call."""
        return (key for key, _ in self.scan(start, end))

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """Return all keys in the spans, or None if there are more than `count_max` or any is unreadable."""
        self._check_open()
        with self.lock:
            every = chain.from_iterable(_between(self.pairs, start, end, reverse=False) for start, end in spans)
            keys = list(islice(every, count_max + 1))
        return keys if len(keys) <= count_max and self.spoiled.isdisjoint(keys) else None

    def batches(self, start: bytes, end: bytes, size: int) -> Iterator[list[Pair]]:
        """Iterate over the span's pairs in key order, `size` at a time."""
        pairs = self.scan(start, end)
        while batch := list(islice(pairs, size)):
            yield batch

    def write(self, batch: Batch) -> None:
        """Apply `batch` in order and atomically."""
        self._check_writable()
        with self.lock:
            pairs, writes = self.pairs, pairs_of(batch)
            for snapshot in self._snapshots:
                undo = snapshot.undo
                for key, _ in writes:
                    if key not in undo:
                        undo[key] = pairs.get(key)
            _apply(pairs, writes)
            self._unflushed.append(writes)
            self._batches += 1

    @property
    def has_large_values(self) -> bool:
        """Always False, because reading a value does not copy it."""
        return False

    def write_in_steps(self, batch: Batch) -> Iterator[None]:
        """Write the batch in one step."""
        self.write(batch)
        return iter(())

    def write_ahead(self, key: bytes, number: int, data: bytes) -> None:
        """Do nothing, because writing a whole value does not copy it."""

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """Return None, because this engine stores nothing in advance."""
        return None

    def end_ahead(self, key: bytes | None) -> None:
        """Do nothing, because this engine stores nothing in advance."""

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Delete every key in the span."""
        with self.lock:
            self.write([(key, None) for key in _between(self.pairs, start, end, reverse=False)])

    def begin_showing(self) -> str:
        """Let mirrors follow the writes. They need no name to find the engine."""
        self.is_showing = True
        return ""

    def end_showing(self) -> None:
        """Stop mirrors from following the writes."""
        self.is_showing = False

    def ingest(self, pieces: Iterable[bytes]) -> None:
        """Add the pairs of a sorted file. They survive a crash, even if earlier writes do not."""
        pairs = read_pairs(b"".join(pieces))
        with self.lock:
            self.write(pairs)
            self._unflushed.pop()
            _apply(self._flushed, pairs)

    def link(self, keys: Sequence[bytes]) -> None:
        """Add the pairs of the sorted file whose pieces are stored under these keys."""
        self.ingest([piece for piece in self.get_many(keys) if piece is not None])

    def write_rate(self) -> float:
        """Return infinity, because this engine never stalls writes."""
        self._check_writable()
        return math.inf

    def snapshot(self) -> MemorySnapshot:
        """Take a snapshot of the current state."""
        self._check_open()
        snapshot = MemorySnapshot(self)
        with self.lock:
            self._snapshots.add(snapshot)
        return snapshot

    def walk(self, end: bytes, *, thorough: bool = False) -> MemoryWalk:
        """Open an iterator over a snapshot of the current state.

        `thorough` has no effect, as there are no tombstones.
        """
        return MemoryWalk(self.snapshot())

    def forget(self, snapshot: MemorySnapshot) -> None:
        """Stop saving replaced values for `snapshot`."""
        with self.lock:
            self._snapshots.discard(snapshot)

    def flush(self) -> None:
        """Make every batch written so far survive a crash."""
        if self.compacted_damage:
            self._check_writable()
        with self.lock:
            for batch in self._unflushed:
                _apply(self._flushed, batch)
            self._unflushed.clear()

    def crash(self, kept: int = 0) -> MemoryEngine:
        """Return the engine that a restart would find: the flushed state plus the first `kept` unflushed batches."""
        pairs = dict(self._flushed)
        for batch in self._unflushed[:kept]:
            _apply(pairs, batch)
        found = MemoryEngine(pairs)
        found.spoiled = self.spoiled
        return found

    @property
    def unflushed_count(self) -> int:
        """The number of batches that a crash may lose."""
        return len(self._unflushed)

    def checkpoint(self, path: Path, accounts: Collection[bytes] = ()) -> None:
        """Write the current state to a new directory, for `from_checkpoint` to read.

        With `accounts`, all other versions are omitted, so that code that wrongly relies on them also fails in
        simulations.
        """
        path.mkdir()
        with self.lock, (path / CHECKPOINT_NAME).open("wb") as file:
            for key, value in self.pairs.items():
                at = user_key_at(key)
                if not (accounts and at) or account_of(key, at) in accounts:
                    file.write(_LENGTHS.pack(len(key), len(value)) + key + value)

    @classmethod
    def from_checkpoint(cls, path: Path) -> MemoryEngine:
        """Return an engine with the pairs that `checkpoint` wrote."""
        data = (path / CHECKPOINT_NAME).read_bytes()
        pairs: dict[bytes, bytes] = {}
        at = 0
        while at < len(data):
            key_size, value_size = _LENGTHS.unpack_from(data, at)
            middle = at + _LENGTHS.size + key_size
            pairs[data[at + _LENGTHS.size : middle]] = data[middle : middle + value_size]
            at = middle + value_size
        return cls(pairs)

    def compact(self, start: bytes, end: bytes) -> None:
        """Do nothing, because deleted keys take no space."""

    def erase_in_steps(self, spans: Sequence[tuple[bytes, bytes]]) -> Iterator[bool]:
        """Return no steps, because deleted keys leave nothing behind."""
        return iter(())

    def dead_bytes(self, spans: Sequence[tuple[bytes, bytes]]) -> list[int]:
        """Return zeros, because deleted keys take no space."""
        return [0] * len(spans)

    def data_files(self) -> list[DataFile]:
        """Return an empty list, because this engine has no files."""
        return []

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """Return an empty list, because this engine has no files."""
        return []

    def removals(self) -> Removals:
        """Return no deletions, because deleted keys take no space."""
        return Removals([], 0, (b"", b""))

    def keep_files(self) -> None:
        """Do nothing, because this engine has no files."""

    def exchange(self, other: MemoryEngine) -> None:
        """Swap the contents with those of another engine."""
        with self.lock:
            self.pairs, other.pairs = other.pairs, self.pairs
            self._flushed, other._flushed = other._flushed, self._flushed
            self._unflushed, other._unflushed = other._unflushed, self._unflushed
            self.spoiled, other.spoiled = other.spoiled, self.spoiled
            self.damage, other.damage = other.damage, self.damage
            self.compacted_damage = other.compacted_damage
            self._tally_cache = other._tally_cache = None
            self.is_showing = other.is_showing = False

    def checks(self) -> Iterator[Check]:
        """Return a single check that covers all pairs."""

        def check(_: int) -> tuple[int, bool]:
            return sum(len(key) + len(value) for key, value in self.scan(b"", b"\xff")), False

        yield check

    def approximate_size(self) -> int:
        """Estimate the size of keys and values from a sample.

        Change notes are excluded, as they dominate small shards.
        """
        with self.lock:
            pairs = self.pairs
            low, high = map(pairs.bisect_left, NOTES)
            sample = list(islice(chain(pairs.islice(0, low), pairs.islice(high)), 1000))
            if not sample:
                return 0
            average = sum(map(len, chain(sample, map(pairs.__getitem__, sample)))) / len(sample)
            return int(average * (len(pairs) - (high - low)))

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Return None, because this engine has no files."""
        return None

    def tally(self, accounts: Sequence[bytes], start: bytes, end: bytes) -> Tally:
        """Return the bytes that the versions of each account take, by scanning them."""
        cache_key, cached = (start, end, self._batches), self._tally_cache
        if cached is None or cached[0] != cache_key:
            cached = cache_key, {}
            for key, value in self.scan(b"v" + start, b"v" + end):
                count_pair(cached[1], key, len(key) + len(value))
            self._tally_cache = cached
        return Tally([cached[1].get(account, 0) for account in accounts], True)

    def share_before(self, key: bytes) -> float:
        """Return the fraction of the keys that precede `key`."""
        with self.lock:
            return float(self.pairs.bisect_left(key) / (len(self.pairs) or 1))

    def statistics(self) -> dict[str, int]:
        """Return the engine's metrics."""
        return {
            "keys": len(self.pairs),
            "snapshots": len(self._snapshots),
            "unflushed_batches": len(self._unflushed),
        }

    def figure(self, name: str) -> int:
        """Return one of the metrics, or 0."""
        return self.statistics().get(name, 0)

    def close(self) -> None:
        """Close the engine, and drop everything that `crash` does not need."""
        self._closed = True
        self.pairs = SortedDict()


def _apply(pairs: dict[bytes, bytes], batch: Sequence[Write]) -> None:
    for key, value in batch:
        if value is None:
            pairs.pop(key, None)
        else:
            pairs[key] = value
