"""Reads the visible rows of a span in batches, from an iterator (`Walk`) over the engine's versions (`mvcc`). PURE.

Transactions scan this way. Stepping over every version would be slow, so the scan seeks wherever that is cheaper:

- It seeks past a row's versions that the reader does not need.
- It skips *gaps*, the runs of deleted rows that earlier scans have recorded in the shard's `Gaps`, and records new
  gaps.
- In reverse, it seeks directly to rows that are known to have many versions (`HotRows`).
- If several tables' rows are interleaved in the span, it seeks past the rows of the other tables. Going forwards, it
  also skips the tenants in which its own table has no rows (`vacancies`).

Each read starts with a seek, so many scans can share one iterator. An iterator may *give up* (stop early) after
skipping many of the engine's own tombstones. The scan is then `stuck`, and its caller must continue with a *thorough*
iterator, which never gives up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from shardforge import limits
from shardforge.encoding.colocated_indexes import ColocatedIndex
from shardforge.scheduler.yielding import unbroken, yield_point
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Pair, Walk, Write
from shardforge.storage.gaps import Gaps
from shardforge.storage.hot_rows import HotRows
from shardforge.storage.rocksdb.large_values import STUB_BYTES, is_stub
from shardforge.storage.vacancy_search import VacancySearch

STEPS: Final = limits.declare(__name__, "STEPS", 8, small=2)
"""After this many consecutive useless pairs, a seek is faster than further steps."""
SEEKS_MAX: Final = 15
"""When consecutive keys each need a seek, the scan stops trying steps first for up to this many further keys."""
PASSED_MIN: Final = limits.declare(__name__, "PASSED_MIN", 32, small=2)
"""Minimum number of versions between two rows for the gap to be worth recording."""
LOOKED_MAX: Final = limits.declare(__name__, "LOOKED_MAX", 1024, small=8)
"""A read stops at the end of a key once it has examined this many versions, which takes under a millisecond."""
PROBE_ROWS: Final = 2
"""Rows to read after a seek among interleaved tables. This doubles until a long run of unwanted rows is found."""

type Onward = Callable[[bytes, bool], bytes | None]
"""Returns None for a key that the scan wants. For any other key, returns a later bound to which the scan can skip.

If the second argument is true, the scan is in reverse. The bound is then at most that key, and no key between the two
is wanted.
"""


class Interleaved:
    """Describes the keys that a scan wants, in a span in which several tables are interleaved."""

    def __init__(self, onward: Onward, index: ColocatedIndex | None) -> None:
        self.onward = onward
        self.index = index
        """The index that has exactly these keys. If None, the scan visits every tenant."""


class VersionScan:
    """A scan at one timestamp. `start` and `end` bound the part that it has not read yet."""

    def __init__(self, timestamp: int, reverse: bool, interleaved: Interleaved | None = None) -> None:
        """With `interleaved`, the scan skips the keys that are not wanted."""
        self._skip_to: Onward | None = None
        self._search: VacancySearch | None = None
        if interleaved is not None:
            self._skip_to = interleaved.onward
            if interleaved.index is not None and not reverse:
                self._search = VacancySearch(interleaved.index, timestamp)
        self._probe = PROBE_ROWS
        self.left_out = 0
        """The number of unwanted rows read or sought since the caller last reset this to zero."""
        self._timestamp = timestamp
        self._seen = mvcc.newest_suffix(timestamp)
        self._reverse = reverse
        self.start = b""
        self.end = b""
        self.stuck = False
        """Whether an iterator gave up here because of too many tombstones. Only a thorough one can continue."""
        self.looked = 0
        """The versions examined (`looked`) and bytes returned (`size`) since the caller last reset them."""
        self.size = 0
        self._skipped_gap = False
        self._seeks = 0
        """The number of further keys for which a forward scan seeks past old versions without trying steps first."""
        self._next_seeks = 0
        """The next value of `_seeks` if steps fail again. It grows until steps are enough for some key."""

    def aim(self, start: bytes, end: bytes) -> None:
        """Set the span to read next."""
        self.start, self.end = start, end

    @property
    def is_due(self) -> bool:
        """Whether the scan has read enough that it should yield to the event loop."""
        return self.looked >= LOOKED_MAX or self.size > mvcc.PORTION_BYTES

    def read(self, walk: Walk, gaps: Gaps, count: int) -> list[Pair]:
        """Return the next `count` rows, or fewer if the scan ends, `is_due` or is `stuck`. Raises StorageError."""
        examined_before, skip_to = self.looked, self._skip_to
        found = self._read(walk, gaps, count) if skip_to is None else self._read_wanted(walk, gaps, count, skip_to)
        walk.end_read(self.looked - examined_before)
        return found

    def wanted(self, writes: list[Write]) -> list[Write]:
        """Return those writes whose keys `read` would not skip."""
        skip_to = self._skip_to
        return writes if skip_to is None else [write for write in writes if skip_to(write[0], self._reverse) is None]

    def _read_wanted(self, walk: Walk, gaps: Gaps, count: int, skip_to: Onward) -> list[Pair]:
        found: list[Pair] = []
        search, missed_from = self._search, self.start
        while True:
            if search is not None:
                if not self._skip_vacancies(search, walk, gaps, missed_from):
                    return found
                if search.seeks or not search.misses:
                    missed_from = self.start
            rows = self._read(walk, gaps, min(self._probe, count - len(found)))
            bounds = [skip_to(row[0], self._reverse) for row in rows]
            wanted = [rows[index] for index in range(len(rows)) if bounds[index] is None]
            found += wanted
            self.left_out += len(rows) - len(wanted)
            if search is not None:
                search.misses = 0 if wanted else search.misses + 1
            bound = bounds[-1] if bounds else None
            if bound is not None and self._reverse:
                self.end = max(min(self.end, bound), self.start)
            elif bound is not None:
                self.start = min(max(self.start, bound), self.end)
            # If the tables alternate every row or two, stepping is faster than a seek for each run.
            is_long_run = bound is not None and bounds[len(bounds) // 2 - 1] == bound
            self._probe = PROBE_ROWS if is_long_run else min(2 * self._probe, LOOKED_MAX)
            if self.start >= self.end or len(found) >= count or self.stuck or self.is_due:
                return found

    def _skip_vacancies(self, search: VacancySearch, walk: Walk, gaps: Gaps, missed_from: bytes) -> bool:
        """Move `start` past the hashes without wanted rows. Return whether the current read can continue."""
        start = search.skip(walk, gaps, self.start, self.end, missed_from, max(1, LOOKED_MAX - self.looked))
        self.looked += search.seeks
        has_moved = start != self.start
        if has_moved:
            self.start, self._probe = start, PROBE_ROWS
            self.left_out += search.seeks
        if search.seeks:
            self.stuck = search.gave_up
        return start < self.end and not search.gave_up and not (has_moved and self.is_due)

    def _read(self, walk: Walk, gaps: Gaps, count: int) -> list[Pair]:
        found: list[Pair] = []
        while True:
            if self._reverse:
                end = gaps.before(self.end, self._timestamp)
                self._skipped_gap, self.end = end is not self.end, max(end, self.start)
            else:
                start = gaps.after(self.start, self._timestamp)
                self._skipped_gap, self.start = start is not self.start, min(start, self.end)
            dead_count, self.stuck = PASSED_MIN if self.stuck else 0, False
            if self.start < self.end:
                if not self._reverse:
                    self._forwards(walk, gaps, found, count, dead_count)
                elif not self._try_hot_row(walk, gaps.hot_rows, found):
                    self._backwards(walk, gaps, found, count, dead_count)
            if self.start >= self.end or len(found) >= count or self.stuck or self.is_due:
                return found

    def _note(self, walk: Walk, gaps: Gaps, start: bytes, end: bytes) -> None:
        if walk.is_current():
            gaps.note(start, end, self._timestamp)

    def _forwards(self, walk: Walk, gaps: Gaps, found: list[Pair], count: int, passed: int) -> None:
        """Read forwards, at most up to the next known gap. `passed` counts the deleted keys since the last live row."""
        start, end, visible_suffix = self.start, self.end, self._seen
        low, high = mvcc.history_span(start, end)
        walk.seek(low, high, False)
        current_key, current_value, step = walk.key, walk.value, walk.next
        decided = last_live = b""
        repeats, begun = 0, False
        while True:
            self.looked += 1
            engine_key: bytes | None = current_key()
            if engine_key is None and walk.gave_up():
                reached = max(decided + b"\x00", start)
                gap_start = last_live + b"\x00" if last_live else start
                self.stuck = gaps.after(reached, self._timestamp) is reached
                if not self.stuck and (passed >= PASSED_MIN or (self._skipped_gap and not last_live)):
                    self._note(walk, gaps, gap_start, reached)
                self.start = gap_start if self.stuck and decided >= last_live else reached
                return
            key = end if engine_key is None or engine_key >= high else engine_key[1:-8]
            if engine_key is None or key >= end:
                if passed >= PASSED_MIN:
                    self._note(walk, gaps, last_live + b"\x00" if last_live else start, end)
                self.start = end
                return
            if not begun:  # a key's versions sort after the bound key + NUL, so skip them
                begun = key >= start
                if not begun:
                    decided = key
            if key == decided or engine_key[-8:] < visible_suffix:
                if key != decided and key != last_live:
                    if passed >= PASSED_MIN:
                        self._note(walk, gaps, last_live + b"\x00" if last_live else start, key)
                    last_live, passed = key, 0
                repeats += 1
                if repeats > STEPS or (self._seeks > 0 and key == decided):
                    self._count_seek(repeats)
                    walk.seek(b"v" + key + (mvcc.AFTER_OLDEST if key == decided else visible_suffix), high, False)
                    repeats = 0
                elif self.looked < LOOKED_MAX or not begun or decided < start:
                    step()
                else:
                    self.start = decided + b"\x00"
                    if passed >= PASSED_MIN or (self._skipped_gap and not last_live):
                        self._note(walk, gaps, last_live + b"\x00" if last_live else start, self.start)
                    return
                continue
            if repeats:
                self._next_seeks = 0
            decided, repeats = key, 0
            if engine_key[-1] & 1:  # the suffix is complemented, so even means tombstone
                if passed >= PASSED_MIN:
                    self._note(walk, gaps, last_live + b"\x00" if last_live else start, key)
                last_live, passed = key, 0
                if self._add(walk, found, key, engine_key, current_value()) or len(found) >= count or self.is_due:
                    self.start = key + b"\x00"
                    return
            elif key != last_live:
                passed += 1
                in_gap = passed % STEPS == 1 and gaps.after(key, self._timestamp) is not key
                if in_gap or self.looked >= LOOKED_MAX:
                    self.start = key + b"\x00"
                    if passed >= PASSED_MIN or (self._skipped_gap and not last_live):
                        self._note(walk, gaps, last_live + b"\x00" if last_live else start, self.start)
                    return
            step()

    def _count_seek(self, repeats: int) -> None:
        """Record a seek past a key's versions.

        Rows that are written together tend to have similar numbers of versions.
        """
        if repeats > STEPS:
            self._seeks, self._next_seeks = self._next_seeks, min(2 * self._next_seeks + 1, SEEKS_MAX)
        else:
            self._seeks -= 1

    def _add(self, walk: Walk, found: list[Pair], key: bytes, engine_key: bytes, value: bytes) -> bool:
        """Append a row. Return whether it had a large value, in which case reading it has moved the iterator."""
        large = len(value) == STUB_BYTES and is_stub(value)
        if large:
            value = walk.whole(engine_key, value)
        found.append((key, value))
        self.size += len(value)
        return large

    def _backwards(self, walk: Walk, gaps: Gaps, found: list[Pair], count: int, dead_count: int) -> None:
        """Like `_forwards`, in reverse.

        Versions come oldest first, so a key is decided only when the next key appears.
        """
        start, end, visible_suffix = self.start, self.end, self._seen
        low, high = mvcc.history_span(start, end)
        walk.seek(low, high, True)
        current_key, current_value, step = walk.key, walk.value, walk.previous
        gap_end, current, version = end, b"", b""
        value: bytes | None = None
        repeats, has_newer = 0, False
        while True:
            self.looked += 1
            engine_key: bytes | None = current_key()
            if engine_key is None and walk.gave_up():
                # The current key may have newer versions beyond the tombstones. If a gap follows, check with a seek.
                in_gap = bool(current) and current < end and gaps.before(current, self._timestamp) is not current
                reached, self.stuck = self.end, not in_gap
                if in_gap and self._seek_key_is_deleted(walk, found, current):
                    reached = current
                if dead_count >= PASSED_MIN or (self._skipped_gap and gap_end is end):
                    self._note(walk, gaps, reached, gap_end)
                return
            key = b"" if engine_key is None or engine_key < low else engine_key[1:-8]
            if key != current and current and current < end:
                self.end = current
                if value is None and not has_newer:
                    dead_count += 1
                    in_gap = dead_count % STEPS == 1 and gaps.before(current, self._timestamp) is not current
                    if in_gap or self.looked >= LOOKED_MAX:
                        if dead_count >= PASSED_MIN or (self._skipped_gap and gap_end is end):
                            self._note(walk, gaps, current, gap_end)
                        return
                else:
                    if dead_count >= PASSED_MIN:
                        self._note(walk, gaps, current + b"\x00", gap_end)
                    gap_end, dead_count = current, 0
                    large = value is not None and self._add(walk, found, current, version, value)
                    if large or len(found) >= count or self.is_due:
                        return
            if engine_key is None or not key or key < start:
                if dead_count >= PASSED_MIN:
                    self._note(walk, gaps, start, gap_end)
                self.end = start
                return
            if key != current:
                current, value, repeats, has_newer = key, None, 0, False
            repeats += 1
            if repeats > STEPS:
                if key < end:
                    gaps.hot_rows.note(key, self.end)
                    if not self._seek_key_is_deleted(walk, found, key):
                        if dead_count >= PASSED_MIN:
                            self._note(walk, gaps, key + b"\x00", gap_end)
                        return
                    # The key is deleted, and lengthens the gap by the steps it took.
                    value, dead_count = None, dead_count + STEPS
                walk.seek(low, b"v" + key, True)
                continue
            if engine_key[-8:] < visible_suffix:
                has_newer = True
            else:
                version, value = engine_key, current_value() if engine_key[-1] & 1 else None
            step()

    def _try_hot_row(self, walk: Walk, hot_rows: HotRows, found: list[Pair]) -> bool:
        """In reverse, read the next key with forward seeks if `hot_rows` lists it.

        Return whether the key was handled.
        """
        end, count = self.end, len(found)
        key = hot_rows.before(end)
        if key is None or key < self.start:
            return False
        self.looked += 2
        high = mvcc.history_span(key, end)[1]
        walk.seek(b"v" + key + mvcc.AFTER_OLDEST, high, False)
        engine_key: bytes | None = walk.key()
        is_next = not walk.gave_up() if engine_key is None else engine_key >= high or engine_key[1:-8] >= end
        if is_next:
            self._seek_key_is_deleted(walk, found, key)
        if len(found) == count:  # deleted rows must be stepped over to find their gap
            hot_rows.forget(end)
        return is_next

    def _seek_key_is_deleted(self, walk: Walk, found: list[Pair], key: bytes) -> bool:
        """In a reverse scan, read one key with a forward seek, and append its row if it has a visible one.

        Returns whether the key is deleted and so belongs to a gap. Sets `stuck` if the iterator gives up.
        """
        prefix = b"v" + key
        walk.seek(prefix + self._seen, prefix + mvcc.AFTER_OLDEST, False)
        engine_key: bytes | None = walk.key()
        if engine_key is None and walk.gave_up():
            self.stuck = True
            return False
        self.end = key
        if engine_key is not None and engine_key[:-8] == prefix and engine_key[-1] & 1:
            self._add(walk, found, key, engine_key, walk.value())
            return False
        return self._is_dead(walk, key)

    def _is_dead(self, walk: Walk, key: bytes) -> bool:
        """Whether a key's newest version is a tombstone that is visible to this reader."""
        prefix = b"v" + key
        walk.seek(prefix, prefix + mvcc.AFTER_OLDEST, False)
        here: bytes | None = walk.key()
        return here is not None and here[:-8] == prefix and here[-8:] >= self._seen and not here[-1] & 1


def rows_of(
    engine: Engine, gaps: Gaps, start: bytes, end: bytes, timestamp: int, *, reverse: bool = False
) -> Iterator[Pair]:
    """Iterate over a span's rows as of the time of this call. Yields only while skipping many versions."""
    scan = VersionScan(timestamp, reverse)
    scan.aim(start, end)
    return _rows(scan, engine.walk(mvcc.history_span(start, end)[1], thorough=True), gaps)


def _rows(scan: VersionScan, walk: Walk, gaps: Gaps) -> Iterator[Pair]:
    count = 1
    while scan.start < scan.end:
        scan.looked = scan.size = 0
        found: list[Pair] = unbroken(scan.read, walk, gaps, count)
        yield from found
        if scan.looked >= LOOKED_MAX:
            yield_point()
        count = min(4 * count, LOOKED_MAX)
