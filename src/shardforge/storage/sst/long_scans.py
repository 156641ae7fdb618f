"""Reads long spans of an engine's checkpoint as columns, directly from its SST files where that is faster.

RocksDB returns one pair per call, which is slow in Python, whereas a file's blocks can be decoded in bulk. The span may
be spread over several overlapping files. Each step buffers some blocks of every file, and merges them up to the
smallest of the buffers' last keys. The merged pairs are used as they are, unless the range contains a deletion, a
duplicate key or a large value that is stored in pieces. Such a range is read through the engine, which knows which
entry is live.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.engine import Engine, Pair
from shardforge.storage.rocksdb.checkpoints import Copy
from shardforge.storage.rocksdb.snapshot import some
from shardforge.storage.rows.key_order import order_of
from shardforge.storage.rows.rowblocks import joined_rows
from shardforge.storage.rows.versions import timestamps_of
from shardforge.storage.sst.newest import versions_unless_older
from shardforge.storage.sst.pairs import Pairs, UnsupportedFormatError, pairs_of
from shardforge.storage.sst.reader import Table

log = logging.getLogger("shardforge.storage")


def pairs_between(copy: Copy, start: bytes, end: bytes, size: int, after: int | None = None) -> Iterator[Pairs]:
    """Iterate over the span's pairs in key order. Ranges that are read through the engine come `size` pairs at a time.

    With `after`, the span must contain only versions, and only those later than `after` are guaranteed correct. Older
    ones may be missing, and deleted ones may appear. The scan also records each file's newest timestamp (`newest`).
    """
    at, read = start, _from_files(copy, start, end, after)
    while True:
        try:
            parts, last, is_plain = next(read)
            found = _merged(parts) if is_plain else None
        except StopIteration:
            return
        except Exception as error:  # noqa: BLE001 - fall back to RocksDB, which reports any corruption
            if not isinstance(error, UnsupportedFormatError):
                log.warning("the direct reader of data files failed, falling back to RocksDB: %r", error)
            break
        if found is not None:
            yield found
        elif after:  # look up single keys, since a scan would also read the files that `after` rules out
            yield from in_columns(_lookup_later(copy.engine, parts, after), size)
        else:
            yield from _asked(copy.engine, at, last + b"\x00", size)
        at = last + b"\x00"
    yield from _asked(copy.engine, at, end, size)


def _asked(engine: Engine, start: bytes, end: bytes, size: int) -> Iterator[Pairs]:
    return map(pairs_of, engine.batches(start, end, size))


def _lookup_later(engine: Engine, parts: Sequence[Pairs], after: int) -> Iterator[Pair]:
    """Look up in the engine those keys of the parts that are later than `after`."""
    later = [part.keys.filter(pa.array(timestamps_of(part.keys) > np.uint64(after))) for part in parts]
    for key in sorted({key for keys in later for key in keys.to_pylist()}):
        if (value := engine.get(key)) is not None:
            yield key, value


def in_columns(pairs: Iterator[Pair], size: int) -> Iterator[Pairs]:
    """Convert pairs to columns, `size` at a time, or fewer if they are large."""
    while batch := some(pairs, size):
        yield pairs_of(batch)


def _from_files(copy: Copy, start: bytes, end: bytes, after: int | None) -> Iterator[tuple[list[Pairs], bytes, bool]]:
    """Like `in_lockstep`, and also yield whether the range has no large value and no range tombstone.

    Raises UnsupportedFormatError.
    """
    if copy.files is None:
        raise UnsupportedFormatError
    tables = [(file, Table(file.path)) for file in copy.files if file.first < end and start <= file.last]
    removed = [span for _, table in tables for span in table.removed()]
    if after is None:
        sources = [(file.first, table.pairs(start, end)) for file, table in tables]
    else:
        sources = [(file.first, versions_unless_older(file, table, start, end, after)) for file, table in tables]
    at = start
    for parts, last in in_lockstep(sources):
        range_end = last + b"\x00"
        has_stubs = bisect_left(copy.large, at) < bisect_left(copy.large, range_end)
        yield parts, last, not has_stubs and not any(low < range_end and at < high for low, high in removed)
        at = range_end


def in_lockstep(sources: Sequence[tuple[bytes, Iterator[Pairs]]]) -> Iterator[tuple[list[Pairs], bytes]]:
    """Advance sorted sources in lockstep. Each step yields all their pairs up to some key, and that key.

    Each source is given with a lower bound on its keys, and is not read until the merge reaches that bound.
    """
    unopened = sorted(sources, key=lambda source: source[0], reverse=True)
    readers: list[_FileReader] = []
    while True:
        readers = [one for one in readers if one.more()]
        last = min((one.last for one in readers), default=None)
        while unopened and (last is None or unopened[-1][0] <= last):
            one = _FileReader(unopened.pop()[1])
            if one.more():
                readers.append(one)
                last = one.last if last is None else min(last, one.last)
        if last is None:
            return
        yield [part for one in readers if (part := one.taken(last)).keys], last


class _FileReader:
    """A buffered reader over the pairs of one file."""

    def __init__(self, source: Iterator[Pairs]) -> None:
        self._source = source
        self._found: Pairs | None = None

    def more(self) -> bool:
        """Whether any pairs remain. Refills the buffer if necessary."""
        if self._found is None or not len(self._found.keys):
            self._found = next(self._source, None)
        return self._found is not None

    @property
    def last(self) -> bytes:
        """The last buffered key."""
        assert self._found is not None, "there is more"
        last: bytes = self._found.keys[-1].as_py()
        return last

    def taken(self, last: bytes) -> Pairs:
        """Remove and return the buffered pairs up to and including `last`."""
        found = self._found
        assert found is not None, "there is more"
        count = len(found.keys) if last == self.last else found.below(last + b"\x00")
        self._found = found.part(count, len(found.keys))
        return found.part(0, count)


def _merged(parts: Sequence[Pairs]) -> Pairs | None:
    """Merge parts of several files. Return None if only the engine can determine which entries are live."""
    if not all(part.plain for part in parts):
        return None
    found = in_order(parts)
    is_repeated = len(parts) > 1 and pc.any(pc.equal(found.keys[:-1], found.keys[1:])).as_py()
    return None if is_repeated else found


def in_order(parts: Sequence[Pairs]) -> Pairs:
    """Merge sorted parts."""
    if len(parts) == 1:
        return parts[0]
    keys, values = pa.concat_arrays([part.keys for part in parts]), joined_rows([part.values for part in parts])
    order = order_of(keys)
    return Pairs(keys, values) if order is None else Pairs(keys.take(pa.array(order)), values.taken(order))
