"""Scans key spans across shards for a transaction, one *part* at a time. A part is the portion of a span in one shard.

A replica on this machine is read with a single iterator (a `Walk`) for all its spans, provided that it has every commit
that the reader must see. Any other part is requested from its leader, together with the later spans in the same shard,
one page of rows per call.

The local replica may be a *mirror*, a read-only view of another process's replica, which holds its most recent versions
in memory. These are overlaid on the stored versions. The transaction's own writes are overlaid last.

Invariant: the iterator shows a state in which no pending commit (one that is prewritten but not yet applied) hid any
row of the part from this reader. Anything prewritten later gets a timestamp above the reader's, so the pending commits
need to be checked only once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, cast

from shardforge import limits
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import takes_long, yield_now, yield_point
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Scanned, ScanPastDamage, ScanSpans
from shardforge.shard.client.client import Shard
from shardforge.shard.leader.local import INTENTS_MAX
from shardforge.shard.replica.reader import VersionReader, overlaid
from shardforge.shard.state.command import KeyValue
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Walk
from shardforge.storage.version_scan import VersionScan
from shardforge.txn.later_spans import LaterSpans
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.scan import CHUNK_MAX, Chunk, Scan
from shardforge.txn.writes import SpanWrites

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.reader import Reader
    from shardforge.txn.transaction import Transaction

SEEK_STEPS: Final = 8
"""When deciding when to yield, starting a span counts as examining this many versions."""
RECENT_KEYS_MIN: Final = limits.declare(__name__, "RECENT_KEYS_MIN", 16, small=1)
"""Minimum number of a mirror's recent keys to read per step, even if fewer rows are wanted. They may be deletions."""


class SpanScan(Scan):
    """A scan across shards. It reads at the snapshot that its reader has when `next` is first called."""

    def __init__(
        self,
        view: Reader,
        coordinator: Coordinator,
        spans: list[Bounds],
        most: int,
        reverse: bool,
        remote_filter: RemoteFilter | None,
    ) -> None:
        super().__init__(spans, most, reverse)
        self._view = view
        self._coordinator = coordinator
        self._remote_filter = remote_filter
        self._interleaved = None if remote_filter is None else remote_filter.interleaved
        self._timestamp = Timestamp(0)
        self._versions: VersionScan | None = None
        self._number = -1
        """The index of the current span.

        `_first` and `_last` bound its unread part, and `_rows_left` is its remaining row limit.
        """
        self._first = b""
        self._last = b""
        self._rows_left = 0
        self._own: SpanWrites | None = None
        self._last_row: tuple[bytes, bytes] | None = None
        """The last row returned from the span, which identifies the position of any corrupt range that follows it."""
        self._read_span: list[bytes] | None = None
        """The current span's entry in the read set."""
        self._shard: Shard | None = None
        """The shard of the current part, once that has started.

        `_low` and `_high` bound the part's unread remainder.
        """
        self._low = b""
        self._high = b""
        self._overlay: list[KeyValue] = []
        """The own writes that overlay the rest of the part, ordered so that the next key is last."""
        self._walk: Walk | None = None
        self._walk_reader: VersionReader | None = None
        self._quiet = False
        """Whether the shard had no pending commit when the iterator was opened.

        If so, the iterator serves all spans.
        """
        self._page_size = 0
        self._later_spans: LaterSpans | None = None

    async def next(self, goal: int) -> Chunk | None:
        versions = self._versions
        if versions is None:
            self._timestamp = self._view.snapshot or await self._view.read_timestamp()
            self._coordinator.snapshots.pin(self._timestamp)
            versions = self._versions = VersionScan(self._timestamp, self.reverse, self._interleaved)
        found: Chunk = []
        self.numbers = []
        waited: Shard | None = None
        while len(found) < goal and (self._first < self._last or self._number + 1 < len(self.spans)):
            if versions.is_due:
                if found:
                    break
                versions.looked = versions.size = 0
                yield_point()
                await yield_now()
            if self._first >= self._last:
                self._next_span(goal)
                versions.looked += SEEK_STEPS
                continue
            shard = self._shard or self._begin_part()
            if self._later_spans is not None and self._take_prefetched(self._later_spans, found):
                continue
            if shard is not None and self._read_without_call(shard, versions, found, goal):
                continue
            if found:
                break
            self._view.missing = shard
            takes_long()
            if shard is not None and shard is not waited:
                waited, prepared = shard, self._coordinator.copies.prepare(shard, self._timestamp)
                if prepared is not None:
                    self._prefetch(shard, goal)
                    await prepared.wait()
                    continue
            try:
                await (self._begin_streamed() if shard is None else self._ask(shard, found, goal))
            except MovedError:
                self._shard = None
        self._drop_walk()  # a cursor may stay idle for a long time, and its iterator would pin obsolete files
        return found or None

    def close(self) -> None:
        self._drop_walk()
        self._close_own_writes()
        if self._versions is not None:
            self._versions = None
            self._coordinator.snapshots.unpin(self._timestamp)

    def _next_span(self, goal: int) -> None:
        self._number += 1
        start, end = self.spans[self._number]
        self._first, self._last, self._rows_left, self._shard = start, end, self.most, None
        self._last_row = None
        view = self._view
        if view.reads is not None:
            index = None if self._interleaved is None else self._interleaved.index
            self._read_span = view.reads.open_span(end if self.reverse else start, index)
        self._close_own_writes()
        if view.writes.values:  # this may yield, so it must precede any shard lookup
            self._own = SpanWrites(view.writes, start, end, min(goal, self.most), reverse=self.reverse)

    def _close_own_writes(self) -> None:
        if self._own is not None:
            self._own.close()
            self._own = None

    # ---- the next part ---------------------------------------------------------------------------

    def _begin_part(self) -> Shard | None:
        """Start the next part and return its shard. Return None if the transaction's intents must be fetched first."""
        if self._view.streamed is not None:
            return None
        start, end = self._next_part_bounds()
        shard, low, high = self._coordinator.router.part(start, end, reverse=self.reverse)
        self._enter(shard, low, high, None)
        return shard

    async def _begin_streamed(self) -> None:
        transaction, (start, end) = cast("Transaction", self._view), self._next_part_bounds()
        assert transaction.streamed is not None, "else the part has begun"
        shard, low, high = self._coordinator.router.part(start, end, reverse=self.reverse)
        intents = await transaction.streamed.values_in(transaction, shard, low, high, reverse=self.reverse)
        transaction.writes.seen_intents(intents.values)
        self._enter(shard, intents.start, intents.end, intents.values)

    def _next_part_bounds(self) -> Bounds:
        """Return the next part of the span, limited to as many own writes as one time slice can process."""
        own_writes, start, end = self._own, self._first, self._last
        return (start, end) if own_writes is None else own_writes.next_part(start, end, INTENTS_MAX)

    def _enter(self, shard: Shard, low: bytes, high: bytes, overlay: dict[bytes, bytes | None] | None) -> None:
        own_writes = () if self._own is None else self._own.within(low, high)
        if own_writes:
            overlay = overlay or {}
            overlay.update(own_writes)
        if overlay or self._overlay:
            self._overlay = sorted(overlay.items(), reverse=not self.reverse) if overlay else []
        if self._walk is not None and self._walk.bound is not None:
            self._drop_walk()
        self._shard, self._low, self._high = shard, low, high

    def _drop_walk(self) -> None:
        if self._walk is not None:
            self._walk.close()
            self._walk = None
            self._walk_reader = None

    def _take(self, found: Chunk, rows: Chunk, reached: bytes) -> None:
        """Merge the shard's rows up to the bound `reached` with the overlay, append them to `found`, and advance."""
        if self._overlay:
            rows = overlaid(rows, self._overlay, reached, self.reverse)
        hits_limit = len(rows) >= self._rows_left
        if hits_limit:
            del rows[self._rows_left :]
            reached = rows[-1][0] if self.reverse else rows[-1][0] + b"\x00"
        self._coordinator.client.note_scan(self._low, rows)
        self._rows_left -= len(rows)
        if rows:
            self._last_row = rows[-1]
        found += rows
        self.numbers += [self._number] * len(rows)
        if self._read_span is not None:
            self._read_span[0 if self.reverse else 1] = reached
        if self.reverse:
            self._last = self._high = reached
        else:
            self._first = self._low = reached
        if hits_limit:
            self._first = self._last
        if self._low >= self._high:
            self._shard = None

    # ---- rows on this machine --------------------------------------------------------------------

    def _read_without_call(self, shard: Shard, versions: VersionScan, found: Chunk, goal: int) -> bool:
        """Continue reading the part from the cache of replicated tables, or else from a local replica, if possible."""
        count = min(goal - len(found), self._rows_left)
        cached = self._coordinator.replicated.try_rows(self._low, self._high, self._timestamp, count, self.reverse)
        if cached is not None:
            versions.looked += 1 + len(cached[0])
            versions.size += sum([len(row[1]) for row in cached[0]])
            self._take(found, cached[0], cached[1])
            return True
        reader = self._reader(shard)
        return reader is not None and self._read_here(reader, versions, found, goal)

    def _reader(self, shard: Shard) -> VersionReader | None:
        """Return the local replica if no pending commit affects the part. Drop the iterator if it may be outdated."""
        reader, walk = shard.reader(self._timestamp), self._walk
        if reader is None or (walk is not None and reader is self._walk_reader and self._quiet):
            return reader
        if not reader.knows_span(self._low, self._high, self._timestamp):
            return None
        if walk is not None and not (reader is self._walk_reader and walk.is_current()):
            self._drop_walk()
        return reader

    def _read_here(self, reader: VersionReader, versions: VersionScan, found: Chunk, goal: int) -> bool:
        """Continue reading the part from a local replica. Return False if its files are corrupt."""
        count = min(goal - len(found), self._rows_left)
        low, high = self._low, self._high
        if len(self._overlay) > count:  # otherwise the whole overlay might be returned at once
            if self.reverse:
                low = self._overlay[-count][0]
            else:
                high = self._overlay[-count - 1][0]
        recent: list[KeyValue] | None = None
        if reader.recent is not None and reader.recent.count:
            low, high = reader.recent.narrowed(low, high, max(count, RECENT_KEYS_MIN), self.reverse)
            recent = reader.recent.overlay(low, high, self._timestamp, self.reverse)
        try:
            walk = self._walk
            if walk is None:
                end = mvcc.history_span(self._low, self._high)[1]
                walk = self._walk = reader.readable.walk(end, thorough=versions.stuck)
                self._walk_reader, self._quiet = reader, reader.is_quiet
            versions.aim(low, high)
            rows = versions.read(walk, reader.gaps, count)
        except DamageError:
            self._drop_walk()
            return False
        # Reopen an outdated iterator in a long run of deleted rows: only a current one can cache the run as a gap.
        outdated = not rows and versions.is_due and not walk.is_current()
        reached = versions.end if self.reverse else versions.start
        if recent:
            rows = overlaid(rows, versions.wanted(recent), reached, self.reverse)
        self._take(found, rows, reached)
        if versions.stuck or outdated:
            versions.stuck = versions.stuck and self._first < self._last
            self._drop_walk()
        return True

    # ---- calls to the leader ---------------------------------------------------------------------

    async def _ask(self, shard: Shard, found: Chunk, goal: int) -> None:
        passes_gap = self._view.passes_gap
        if passes_gap is not None and not self.reverse:
            past = await shard.ask(ScanPastDamage(self._low, self._high, self._timestamp))
            if past.gap is not None:
                passes_gap(past.gap._replace(before=past.gap.before or self._last_row))
            self._take(found, past.rows, past.reached)
            return
        if self._later_spans is not None and await self._later_spans.arrive(shard):
            return
        numbers = self._prefetch(shard, goal)
        spans = [(self._low, self._high), *[self.spans[number] for number in numbers]]
        call = self._call_for(spans, goal, remote=shard.local is None)
        page: Scanned = await shard.ask(call)
        self._page_size = 4 * call.rows_max
        if self._later_spans is not None:
            self._later_spans.fetched.update(zip(numbers, page.parts[1:], strict=False))
        self._count_filtered(page.filtered)
        self._take(found, *page.parts[0])

    def _count_filtered(self, rows: int) -> None:
        if rows and self._remote_filter is not None and self._remote_filter.on_filtered is not None:
            self._remote_filter.on_filtered(rows)

    def _call_for(self, spans: Sequence[Bounds], goal: int, *, remote: bool) -> ScanSpans:
        # Each round trip is expensive compared with a row, so `_ask` grows the page size faster than `goal` grows.
        size = min(max(goal, self._page_size), CHUNK_MAX)
        remote_filter = self._remote_filter
        data = b""
        if remote_filter is not None and (remote or remote_filter.interleaved is not None):
            data = remote_filter.data
        return ScanSpans(spans, self._timestamp, self.reverse, self.most, size, data, self._view.passes_gap is not None)

    def _prefetch(self, shard: Shard, goal: int) -> list[int]:
        """Prefetch from the other shards before waiting for `shard`.

        Return the indexes of the later spans in `shard`.
        """
        if shard.local is not None or self._view.streamed is not None or self._number + 1 >= len(self.spans):
            return []
        coordinator = self._coordinator
        later = self._later_spans or LaterSpans(self.spans, coordinator.router, coordinator.copies, self._timestamp)
        self._later_spans, numbers = later, later.of(shard, self._number)
        if goal > 1 or self._page_size:  # a scan that wants a single row will probably find it in the first shard
            later.ask_others(shard, self._number, self._call_for((), goal, remote=True))
        return numbers

    def _take_prefetched(self, later: LaterSpans, found: Chunk) -> bool:
        """Consume the rows of the current span if they were prefetched with an earlier span."""
        part = later.fetched.pop(self._number, None)
        if part is None or self._shard is None or (self._low, self._high) != self.spans[self._number]:
            return False
        self._count_filtered(later.filtered)
        later.filtered = 0
        self._take(found, part[0], part[1])
        return True
