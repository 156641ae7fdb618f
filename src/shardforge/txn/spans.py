"""A transaction's scan of spans, part by part: a part is what one shard holds of a span.

Over the versions of a part lie the transaction's own writes, and what is committed but not resolved yet. A shard that
is led here is read with one iterator for all its spans, and without waiting unless a commit is under way in the part.
The spans of a remote shard are asked for together, a page of rows a message.

Invariant: the iterator shows a moment at which no open pending commit hid anything of the part from this reader.
Whatever is marked later draws a timestamp above the reader's, so one look at the pending commits is enough.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, takes_long, yield_now, yield_point
from shardforge.shard.command import KeyValue
from shardforge.shard.remote.calls import Scanned
from shardforge.shard.remote.replica import RemoteReplica, StaleSpanError
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, EngineClosedError, Walk
from shardforge.storage.past_damage import Gap, read_past
from shardforge.storage.version_scan import VersionScan
from shardforge.txn.participant import Participant
from shardforge.txn.reads import CHUNK_MAX, INTENTS_MAX, Chunk, moved, settled_part
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.scan import Scan, Span

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

_KEY: Final = itemgetter(0)
SEEK_STEPS: Final = 8
"""A span counts as so many versions that were looked at."""


class SpanScan(Scan):
    """See `Scan`. It reads at the snapshot that its transaction has when it is first asked."""

    def __init__(
        self,
        transaction: Transaction,
        coordinator: Coordinator,
        spans: list[Span],
        most: int,
        reverse: bool,
        remote_filter: RemoteFilter | None,
    ) -> None:
        super().__init__(spans, most, reverse)
        self._transaction = transaction
        self._coordinator = coordinator
        self._remote_filter = remote_filter
        self._timestamp = Timestamp(0)
        self._begun: VersionScan | None = None
        self._number = -1
        """The place of the current span. `_first` and `_last` bound the rest of it, of which `_left` rows may come."""
        self._first = b""
        self._last = b""
        self._left = 0
        self._own: Sequence[KeyValue] = ()
        self._latest: tuple[bytes, bytes] | None = None
        """The last row of the span so far, by which a gap behind it is named."""
        self._noted: list[bytes] | None = None
        """The span in the read set."""
        self._shard: Participant | None = None
        """The shard of the current part, once that is settled. `_low` and `_high` bound the rest of the part."""
        self._low = b""
        self._high = b""
        self._overlay: list[KeyValue] = []
        """What lies over the rest of the part, the next key last."""
        self._walk: Walk | None = None
        self._walked: Participant | None = None
        self._generation = 0
        """The map by which the walk was taken: a merge puts more into a shard."""
        self._quiet = False
        """Whether no commit was under way in the shard when the walk was taken, so that it serves all spans."""
        self._page = 0
        self._together = True
        """Whether a remote shard is asked for several spans at once."""

    async def next(self, goal: int) -> Chunk | None:
        versions = self._begun
        if versions is None:
            self._timestamp = self._transaction.snapshot or await self._transaction.read_timestamp()
            self._coordinator.snapshots.pin(self._timestamp)
            versions = self._begun = VersionScan(self._timestamp, self.reverse)
        found: Chunk = []
        self.numbers = []
        while len(found) < goal and (self._first < self._last or self._number + 1 < len(self.spans)):
            if versions.is_due:
                if found:
                    break
                versions.looked = versions.size = 0
                yield_point()
                await yield_now()
            if self._first >= self._last:
                self._next_span()
                versions.looked += SEEK_STEPS
                continue
            shard = self._shard or self._settle_now()
            if shard is None or shard.remote is not None:
                if found:
                    break
                takes_long()
                shard = shard or await self._settle()
            if shard.remote is not None:
                await self._read_remote(shard, shard.remote, found, goal)
            elif (damage := self._read_here(shard, versions, found, goal)) is not None:
                await self._get_past(damage, shard, found)
        return found or None

    def close(self) -> None:
        self._drop_walk()
        if self._begun is not None:
            self._begun = None
            self._coordinator.snapshots.unpin(self._timestamp)

    def _next_span(self) -> None:
        self._number += 1
        start, end = self.spans[self._number]
        self._first, self._last, self._left, self._shard = start, end, self.most, None
        self._latest = None
        transaction = self._transaction
        if transaction.reads is not None:
            self._noted = transaction.reads.open_span(start, end, reverse=self.reverse)
        # It may yield, so it comes before any look at shards.
        self._own = frozen(transaction.writes.in_span(start, end)) if transaction.writes.values else ()

    # ---- the next part ---------------------------------------------------------------------------

    def _settle_now(self) -> Participant | None:
        """Begin the next part, if nothing of others lies over it."""
        if self._transaction.streamed is not None:
            return None
        start, end = self._with_few_own()
        shard, low, high = self._coordinator.router.part(start, end, reverse=self.reverse)
        if not (self._quiet and self._has_walk_of(shard)):
            pending = shard.pending
            if not shard.term or (pending.commits and pending.visible_in(low, high, self._timestamp)):
                return None
        return self._begin_part(shard, low, high, None)

    async def _settle(self) -> Participant:
        """Begin the next part, whatever that takes."""
        transaction, router = self._transaction, self._coordinator.router
        start, end = self._with_few_own()
        streamed = None if transaction.streamed is None else transaction.id
        overlay: dict[bytes, bytes | None] = {}
        try:
            shard, low, high, overlay = await settled_part(
                router, start, end, self._timestamp, reverse=self.reverse, own=streamed
            )
        except DamageError:  # what is committed there, and not resolved yet, is lost
            if transaction.passes_gap is None:
                raise
            shard, low, high = router.part(start, end, reverse=self.reverse)
            transaction.passes_gap(Gap(low, None, None))
        if streamed is not None:
            transaction.writes.seen_intents(overlay)
        self._drop_walk()
        return self._begin_part(shard, low, high, overlay)

    def _with_few_own(self) -> Span:
        """The next part of the span with no more own writes than one time slice can take."""
        own, start, end = self._own, self._first, self._last
        if len(own) > INTENTS_MAX:
            first, behind = _place(own, start), _place(own, end)
            if behind - first > INTENTS_MAX:
                return (own[behind - INTENTS_MAX][0], end) if self.reverse else (start, own[first + INTENTS_MAX][0])
        return start, end

    def _begin_part(
        self, shard: Participant, low: bytes, high: bytes, overlay: dict[bytes, bytes | None] | None
    ) -> Participant:
        own = self._own
        if own:
            overlay = overlay or {}
            overlay.update(own[_place(own, low) : _place(own, high)])
        if overlay or self._overlay:
            self._overlay = sorted(overlay.items(), reverse=not self.reverse) if overlay else []
        walk = self._walk
        if walk is not None and not (self._has_walk_of(shard) and (self._quiet or walk.is_current())):
            self._drop_walk()
        self._shard, self._low, self._high = shard, low, high
        return shard

    def _has_walk_of(self, shard: Participant) -> bool:
        walk = self._walk
        same = shard is self._walked and self._generation == self._coordinator.router.generation
        return same and walk is not None and walk.bound is None

    def _drop_walk(self) -> None:
        if self._walk is not None:
            self._walk.close()
            self._walk = None

    def _take(self, found: Chunk, rows: Chunk, reached: bytes) -> None:
        """Add the shard's rows of the part up to a bound, with what lies over them, and go on behind them."""
        if self._overlay:
            rows = _merged(rows, self._overlay, reached, self.reverse)
        ends = len(rows) >= self._left
        if ends:
            del rows[self._left :]
            reached = rows[-1][0] if self.reverse else rows[-1][0] + b"\x00"
        self._left -= len(rows)
        if rows:
            self._latest = rows[-1]
        found += rows
        self.numbers += [self._number] * len(rows)
        if self._noted is not None:
            self._noted[0 if self.reverse else 1] = reached
        if self.reverse:
            self._last = self._high = reached
        else:
            self._first = self._low = reached
        if ends:
            self._first = self._last
        if self._low >= self._high:
            self._shard = None

    # ---- a shard that is led here ----------------------------------------------------------------

    def _read_here(self, shard: Participant, versions: VersionScan, found: Chunk, goal: int) -> DamageError | None:
        """Read on in the part, unless files are damaged."""
        count = min(goal - len(found), self._left)
        low, high = self._low, self._high
        if len(self._overlay) > count:  # or all that lies over the part might come at once
            if self.reverse:
                low = self._overlay[-count][0]
            else:
                high = self._overlay[-count - 1][0]
        try:
            walk = self._walk
            if walk is None:
                end = mvcc.history_span(self._low, self._high)[1]
                walk = self._walk = shard.engine_at(self._timestamp).walk(end, thorough=versions.stuck)
                self._walked, self._generation = shard, self._coordinator.router.generation
                self._quiet = not shard.pending.commits
            versions.aim(low, high)
            rows = versions.read(walk, shard.gaps, count)
        except DamageError as damage:
            self._leave_part()
            return damage
        except EngineClosedError:  # it was led here
            if shard in self._coordinator.router.shards:
                raise
            self._leave_part()
            return None
        # Amid many deleted rows, only a walk over the present state can note their gap.
        outdated = not rows and versions.is_due and not walk.is_current() and self._timestamp >= shard.kept_from
        self._take(found, rows, versions.end if self.reverse else versions.start)
        if versions.stuck or outdated:
            versions.stuck = versions.stuck and self._first < self._last
            self._leave_part()
        return None

    def _leave_part(self) -> None:
        """Have the rest of the part settled again, with another walk."""
        self._drop_walk()
        self._shard = None

    async def _get_past(self, damage: DamageError, shard: Participant, found: Chunk) -> None:
        passes_gap = self._transaction.passes_gap
        if passes_gap is None or self.reverse:
            takes_long()
            await shard.replaced(damage)
            return
        rows_from = partial(_rows, shard.engine_at(self._timestamp), self._high, self._timestamp)
        rows, gap, reached = read_past(rows_from, self._low, self._high, CHUNK_MAX)
        if gap is not None:
            takes_long()
            passes_gap(gap._replace(before=gap.before or self._latest))
        self._take(found, rows, reached)

    # ---- a remote shard --------------------------------------------------------------------------

    async def _read_remote(self, shard: Participant, remote: RemoteReplica, found: Chunk, goal: int) -> None:
        asked = [(self._low, self._high), *self._following(shard)]
        data = b"" if self._remote_filter is None else self._remote_filter.data
        # A message costs as much as many rows, so pages grow faster than goals do.
        size = min(max(goal, self._page), CHUNK_MAX, self._left + self.most * (len(asked) - 1))
        self._page = 4 * size
        page: Scanned | None = None
        try:
            page = await remote.scan(asked, self._timestamp, size, reverse=self.reverse, remote_filter=data)
        except StaleSpanError:
            self._shard = None
        if page is None:
            await moved(shard)
            return
        at, last = 0, len(asked) - 1 if page.position < 0 else page.position
        for place in range(last + 1):
            low, high = asked[place]
            if place:
                self._next_span()
                self._low, self._high = low, high
            reached = low if self.reverse else high
            if place == page.position:
                reached = page.bound if self.reverse else page.bound + b"\x00"
            # A row that is not behind the last one in this span is the first of a later span.
            rows: Chunk = []
            while at < len(page.rows) and low <= page.rows[at][0] < high:
                key, _, value = page.rows[at]
                rows.append((key, value))
                low, high, at = (low, key, at + 1) if self.reverse else (key + b"\x00", high, at + 1)
            if not place and not last and len(rows) > self._left:  # long spans leave no room for the others
                self._together = False
            self._take(found, rows, reached)

    def _following(self, shard: Participant) -> list[Span]:
        """The spans behind the current one that a remote shard can be asked for with it."""
        transaction, router = self._transaction, self._coordinator.router
        following: list[Span] = []
        if not self._together or self._overlay or transaction.streamed is not None:
            return following
        if (self._low, self._high) != (self._first, self._last):
            return following
        for start, end in self.spans[self._number + 1 : self._number + CHUNK_MAX]:
            if len(following) % ROWS == ROWS - 1:
                yield_point()
            if start >= end or transaction.writes.touches(start, end):
                break
            holder, _, high = router.part(start, end)
            if holder is not shard or high < end or not shard.term:
                break
            if shard.pending.commits and shard.pending.visible_in(start, end, self._timestamp):
                break
            following.append((start, end))
        return following


def _place(writes: Sequence[KeyValue], key: bytes) -> int:
    return bisect_left(writes, key, key=_KEY)


def _rows(engine: Engine, end: bytes, timestamp: Timestamp, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    for key, _, value in mvcc.scan(engine, start, end, timestamp):
        yield key, value


def _merged(rows: Chunk, overlay: list[KeyValue], reached: bytes, reverse: bool) -> Chunk:
    """The rows with what lies over them up to a bound, which is taken off the overlay. A None there hides a row."""
    merged: Chunk = []
    at = 0
    while overlay and (overlay[-1][0] >= reached if reverse else overlay[-1][0] < reached):
        key, value = overlay.pop()
        while at < len(rows) and (rows[at][0] > key if reverse else rows[at][0] < key):
            merged.append(rows[at])
            at += 1
        if at < len(rows) and rows[at][0] == key:
            at += 1
        if value is not None:
            merged.append((key, value))
    return merged + rows[at:]
