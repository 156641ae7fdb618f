"""Defines the cursors that read what an access path selects, as undecoded (key, value) pairs.

`entries` reads one index, by point lookups or by scanning spans. The value of a secondary index entry is a row key.
`pairs` also fetches those rows and returns (row key, stored row), which the scan operators filter and decode. For an
inverted index, or a union of access paths (*arms*), it first collects all row keys and then fetches the rows in key
order.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Collection, MutableMapping
from typing import Any, Final

from shardforge.ids import Bounds
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.hashtables import roomy
from shardforge.sql.execute.access import AccessReader, Guesses, Pair, Pairs
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Pace
from shardforge.sql.execute.inverted import InvertedReader, count_up_to
from shardforge.sql.execute.row_finder import NOTED_MAX
from shardforge.sql.plan.accesses import Access
from shardforge.txn.coordinator import RemoteFilter
from shardforge.txn.remote_filter import filter_of_owner

_COMPLEMENT: Final = bytes([255 - byte for byte in range(256)])
MERGED_MAX: Final = 4 * BATCH_ROWS
"""The approximate total number of entries that are buffered while spans are merged."""
_RANGE_FILTER_MIN: Final = 8
"""With fewer row keys than this, fetching them all is faster than filtering them by primary key range (`_to_fetch`)."""


def pairs(
    reader: AccessReader, run: Run, row: Any = (), remote_filter: RemoteFilter | None = None, *, fetches: bool = True
) -> Cursor:
    """Open a cursor over the selected (row key, stored row) pairs. Rows that fail the remote filter can be omitted.

    If `fetches` is false, the cursor can return index entries instead of their rows.
    """
    run.exec.usage.of(reader.used).scans += 1
    if reader.inverted is not None:
        return _Searched(reader, reader.inverted, run, row)
    if reader.arms:
        return _United(reader, run, row)
    if reader.guesses and fetches:
        return _ByPrimaryKey(reader, run, row)
    return Fetched(reader, entries(reader, run, row, remote_filter), run, fetches)


def entries(reader: AccessReader, run: Run, row: Any = (), remote_filter: RemoteFilter | None = None) -> Cursor:
    """Open a cursor over the selected entries of a non-inverted index. The primary index's entries are rows."""
    access = reader.access
    if access.point:
        return Points(run, reader.keys(row, run))
    counted: KeptEntries | None = run.counted
    if counted is not None and counted.access is access:
        run.counted = None
        return counted
    spans, remote_filter = reader.spans(row, run), remote_filter or reader.sieve
    if access.merged and len(spans) > 1:
        return Merged(run, spans, reader.space.order_prefix(), access.reverse, remote_filter)
    return Spans(run, spans, access.reverse, remote_filter)


async def present(keys: list[bytes], run: Run) -> Pairs:
    """Return (key, value) for each of the keys that exists."""
    values = await run.reader.get_many(keys)
    return [(key, value) for key, value in zip(keys, values, strict=False) if value is not None]


async def fetched(reader: AccessReader, found: Pairs, run: Run, fetches: bool) -> Pairs:
    """Fetch (row key, stored row) for these index entries, and count them as read. See `pairs` for `fetches`."""
    run.see(len(found))
    reader.read += len(found)
    owns = reader.owns
    if owns is not None:
        found = [pair for pair in found if owns(pair[0])]
    if fetches and not reader.primary:
        found = await present([pair[1] for pair in found], run)
    run.exec.usage.of(reader.used).rows_read += len(found)
    if fetches:
        note_rows(reader, found, run)
    return found


def note_rows(reader: AccessReader, found: Pairs, run: Run) -> None:
    """Leave hints for rows that were just read, because an application often accesses them by primary key next."""
    finder = reader.finder
    if finder is not None and run.seen <= NOTED_MAX:
        finder.note([pair[0] for pair in found], run.exec.hints)


async def by_primary_key(reader: AccessReader, guesses: Guesses, run: Run) -> dict[bytes, Pair]:
    """Map keys of the global index to (row key, stored row). The index is read only where the guess finds no row."""
    guessed = [(entry, key) for entry, key in guesses.items() if key is not None]
    found: dict[bytes, Pair] = {}
    for (entry, key), value in zip(guessed, await run.reader.get_many([one[1] for one in guessed]), strict=True):
        if value is None:
            reader.discard_guess(key, run.exec.hints, is_found=False)
        else:
            found[entry] = key, value
    others = await present([entry for entry in guesses if entry not in found], run)
    rows = dict(await present([pair[1] for pair in others], run))
    for entry, key in others:
        if key in rows:
            found[entry] = key, rows[key]
    run.see(len(found))
    reader.read += len(found)
    run.exec.usage.of(reader.used).rows_read += len(found)
    note_rows(reader, list(found.values()), run)
    return found


async def entries_up_to(reader: AccessReader, run: Run, limit: int, kept: Pairs | None = None) -> int:
    """Count the entries that an access path selects, stopping once there are more than `limit`.

    The first entries are appended to `kept` if they are small and are counted in the order that a scan would use.
    """
    count = 0
    if reader.arms:
        for arm in reader.arms_for((), run):
            count += await entries_up_to(arm, run, limit - count)
            if count > limit:
                break
    elif reader.inverted is not None:
        count = await reader.inverted.entries_up_to(reader.inverted.question((), run), run, limit)
    elif reader.access.point:
        count = len(reader.keys((), run))
    else:
        keeps = not (reader.primary or reader.access.merged or reader.access.reverse)
        count = await count_up_to(reader.spans((), run), run, limit, kept if keeps else None)
    return count


class KeptEntries(Cursor):
    """All entries of an access path, saved from counting them. The next scan takes them from `Run.counted`."""

    def __init__(self, access: Access, found: Pairs) -> None:
        self.access = access
        self._found = found
        self._at = 0
        self._pace = Pace()

    async def next(self, goal: int) -> list[Row] | None:
        start = self._at
        self._at += self._pace.size(goal)
        some: list[Any] = self._found[start : self._at]
        return some or None

    def close(self) -> None:
        """There is nothing to release."""


class Fetched(Cursor):
    """Fetches the rows that the entries of another cursor point to."""

    def __init__(self, reader: AccessReader, source: Cursor, run: Run, fetches: bool) -> None:
        self._reader = reader
        self._source = source
        self._run = run
        self._fetches = fetches

    async def next(self, goal: int) -> list[Row] | None:
        while (found := await self._source.next(goal)) is not None:
            if kept := await fetched(self._reader, found, self._run, self._fetches):
                return kept
        return None

    def close(self) -> None:
        self._source.close()


class Points(Cursor):
    """Looks up a list of keys."""

    def __init__(self, run: Run, keys: list[bytes]) -> None:
        self._run = run
        self._keys = keys
        self._at = 0
        self._pace = Pace()

    async def next(self, goal: int) -> list[Row] | None:
        while self._at < len(self._keys):
            start = self._at
            self._at += self._pace.size(goal)
            if found := await present(self._keys[start : self._at], self._run):
                return found
        return None

    def close(self) -> None:
        """There is nothing to release."""


class _ByPrimaryKey(Cursor):
    """Looks up the rows of a list of primary keys, in a table with an extended row key."""

    def __init__(self, reader: AccessReader, run: Run, row: Any) -> None:
        self._reader = reader
        self._run = run
        guesses: Guesses = {}
        reader.add_guesses(guesses, row, run, run.exec.hints, b"")
        self._guesses = list(guesses.items())
        self._at = 0
        self._pace = Pace()

    async def next(self, goal: int) -> list[Row] | None:
        while self._at < len(self._guesses):
            start = self._at
            self._at += self._pace.size(goal)
            some = dict(self._guesses[start : self._at])
            if found := await by_primary_key(self._reader, some, self._run):
                rows: list[Any] = [found[entry] for entry in some if entry in found]
                return rows
        return None

    def close(self) -> None:
        """There is nothing to release."""


class Spans(Cursor):
    """Scans spans one after another."""

    def __init__(
        self, run: Run, spans: list[Bounds], reverse: bool = False, remote_filter: RemoteFilter | None = None
    ) -> None:
        self._scan = run.reader.open_scan(spans, reverse=reverse, remote_filter=remote_filter)
        self._pace = Pace()

    async def next(self, goal: int) -> list[Row] | None:
        return await self._scan.next(self._pace.size(goal))

    def close(self) -> None:
        self._scan.close()


class Merged(Cursor):
    """Merges the pairs of several spans, ordered by the key suffix after the first `skip` bytes."""

    def __init__(
        self, run: Run, spans: list[Bounds], skip: int, reverse: bool, remote_filter: RemoteFilter | None
    ) -> None:
        self._run = run
        self._skip = skip
        self._reverse = reverse
        self._remote_filter = remote_filter
        self._pace = Pace()
        self._remainders: list[Bounds | None] = list(spans)
        """The unread remainder of each span."""
        self._waiting: list[Pairs] = [[] for _ in spans]
        """The buffered pairs of each span, in reverse order, so that the next one is last."""
        self._drained = list(range(len(spans)))
        """The spans whose buffers must be refilled before the next pair can be chosen."""
        self._heap: list[tuple[bytes, int]] = []
        self._per_span_limit = 0

    async def next(self, goal: int) -> list[Row] | None:
        size, heap = self._pace.size(goal), self._heap
        merged: Pairs = []
        while len(merged) < size:
            if self._drained:
                await self._read(size)
                continue
            if not heap:
                break
            number = heap[0][1]
            buffer = self._waiting[number]
            merged.append(buffer.pop())
            if buffer:
                heapq.heapreplace(heap, (self._place(buffer[-1][0]), number))
            else:
                heapq.heappop(heap)
                if self._remainders[number] is not None:
                    self._drained.append(number)
        return merged or None

    async def _read(self, size: int) -> None:
        count = len(self._remainders)
        self._per_span_limit = max(min(max(size // count + 1, 2 * self._per_span_limit), MERGED_MAX // count), 1)
        numbers, self._drained = self._drained, []
        spans = [rest for rest in [self._remainders[number] for number in numbers] if rest is not None]
        heads = await self._run.reader.spans_many(
            spans, self._per_span_limit, reverse=self._reverse, remote_filter=self._remote_filter
        )
        for number, head in zip(numbers, heads, strict=True):
            self._remainders[number] = head.rest
            if head.pairs:
                self._waiting[number] = head.pairs[::-1]
                heapq.heappush(self._heap, (self._place(head.pairs[0][0]), number))
            elif head.rest is not None:
                self._drained.append(number)

    def _place(self, key: bytes) -> bytes:
        """Return the heap key. No key is a prefix of another, so complementing the bytes reverses the order."""
        return key[self._skip :].translate(_COMPLEMENT) if self._reverse else key[self._skip :]

    def close(self) -> None:
        """No resources are held between reads."""


def _to_fetch(reader: AccessReader, found: Collection[bytes], run: Run, row: Any) -> list[bytes]:
    """Sort the row keys that an access path has collected, and drop those outside its primary index spans."""
    keys: list[bytes] = list(in_order(found))
    if reader.within is None or len(keys) < _RANGE_FILTER_MIN:
        return keys
    in_range: list[bytes] = []
    end_index = 0
    for start, end in sorted(reader.within.spans(row, run)):
        first = bisect_left(keys, start, end_index)
        end_index = bisect_left(keys, end, first)
        in_range += keys[first:end_index]
    return in_range


class _Searched(Cursor):
    """Returns the rows that an inverted index finds, or the whole table if the search constrains no term."""

    def __init__(self, reader: AccessReader, inverted: InvertedReader, run: Run, row: Any) -> None:
        self._reader = reader
        self._counts = run.exec.usage.of(reader.used)
        self._inverted = inverted
        self._run = run
        self._row = row
        self._term_query = inverted.question(row, run)
        self._owns = inverted.rows.owner() if self._term_query is None else None
        self._source: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        source, owns, run = self._source, self._owns, self._run
        if source is None:
            if self._term_query is None:
                source = Spans(run, self._inverted.rows.whole(), False, filter_of_owner(self._inverted.rows))
            else:
                keys = await self._inverted.row_keys(self._term_query, run)
                source = Points(run, _to_fetch(self._reader, keys, run, self._row))
            self._source = source
        while (found := await source.next(goal)) is not None:
            if owns is not None:
                found = [pair for pair in found if owns(pair[0])]
            if found:
                run.see(len(found))
                self._reader.read += len(found)
                self._counts.rows_read += len(found)
                note_rows(self._reader, found, run)
                return found
        return None

    def close(self) -> None:
        if self._source is not None:
            self._source.close()


class _United(Cursor):
    """Returns the rows that any arm of a union finds, in key order."""

    def __init__(self, reader: AccessReader, run: Run, row: Any) -> None:
        self._reader = reader
        self._run = run
        self._row = row
        self._source: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        source = self._source
        if source is None:
            keys: MutableMapping[bytes, None] = {}
            for arm in self._reader.arms_for(self._row, self._run):
                keys = await self._with_arm(keys, arm)
            wanted = _to_fetch(self._reader, keys, self._run, self._row)
            source = self._source = Fetched(self._reader, Points(self._run, wanted), self._run, True)
        return await source.next(goal)

    async def _with_arm(self, keys: MutableMapping[bytes, None], arm: AccessReader) -> MutableMapping[bytes, None]:
        if arm.primary and arm.access.point:
            keys.update(dict.fromkeys(arm.keys(self._row, self._run)))
            return roomy(keys)
        key_position = 0 if arm.primary or arm.inverted is not None else 1  # the position of the row key in a pair
        source = pairs(arm, self._run, self._row, fetches=False)
        try:
            while (found := await source.next(ALL_ROWS)) is not None:
                keys.update({pair[key_position]: None for pair in found})
                keys = roomy(keys)
        finally:
            source.close()
        return keys

    def close(self) -> None:
        """No resources are held between reads."""
