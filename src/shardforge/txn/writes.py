"""Buffers uncommitted writes in the memory of the node that runs the transaction. All buffers share one limit.

A large transaction *streams* its values out of the buffer before it commits (`bulk`). They are then stored in their
shards as *intents*. The transaction still tracks each key in memory, until escalation replaces the keys with spans
(`escalation`).

A statement or cursor must not see the writes that were made after it started. For these *hidden writes*, the buffer
records each key's earlier state (`hidden`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, islice
from operator import itemgetter
from typing import Final

from sortedcontainers import SortedList

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.chunks import CHUNK, frozen, sorted_keys
from shardforge.scheduler.keytables import KEYS_MAX, KeyTable
from shardforge.scheduler.yielding import each, free_later, free_tree_later, parts, yield_point
from shardforge.storage.spill import SpillSpace
from shardforge.txn.hidden import Before, HiddenWrites
from shardforge.txn.undo_log import Undo, UndoLog

WRITE_BYTES: Final = 850
"""Estimated memory per write, excluding key and value: table slot, lock and commit state (measured: 900)."""
STREAMED_BYTES: Final = 300
"""Measured memory per streamed write, excluding the key: table slot, lock and commit state."""
STREAM_SIZE: Final = 32 << 20
"""Writes are streamed as intents beyond this many bytes. It is the default of `sql.transaction_stream_size`."""
STREAM_DIVISOR: Final = 4
"""Writes are also streamed when they take a quarter of the remaining memory."""
STREAM_SIZE_MAX: Final = limits.declare(__name__, "STREAM_SIZE_MAX", 1 << 50, small=2 * WRITE_BYTES)
"""Upper bound on `sql.transaction_stream_size`. Tests shrink it, as the setting cannot go below one megabyte."""
LOCKS_DIVISOR: Final = 8
"""One transaction's keys may take an eighth of the remaining memory."""
LOCKS_MIN: Final = 10_000
FREE_BYTES: Final = 1 << 16
"""A transaction may use this much memory without reserving it."""
GRANT_BYTES: Final = 1 << 20
"""When a buffer grows, it reserves this much memory beyond its immediate need."""
FIRST_PAGE: Final = limits.declare(__name__, "FIRST_PAGE", 16, small=1)
"""Initial number of own writes that a scan copies from a span, unless it wants more rows than that."""
_KEY: Final = itemgetter(0)


class WriteMemory:
    """Accounts for the memory of all transactions on a node."""

    __slots__ = ("_locks_max", "budget", "limit", "spill", "stream_size", "used")

    def __init__(self, limit: int, stream_size: int = STREAM_SIZE, locks_max: int = 0) -> None:
        """Create the memory account.

        `limit` is the total in bytes. A transaction streams its writes once they exceed `stream_size`. If `locks_max`
        is 0, it is derived from the available memory.
        """
        self._locks_max = locks_max
        self.limit = limit
        self.stream_size = min(stream_size, STREAM_SIZE_MAX)
        self.used = 0
        self.budget = Budget()
        self.spill = SpillSpace()
        """Temporary files for the values that streamed writes have replaced."""

    @property
    def room(self) -> int:
        """The bytes still available to transactions, under both their own limit and the node's budget."""
        return min(self.limit - self.used, self.budget.room_beside_statements(self.used))

    def is_large(self, size: int) -> bool:
        """Whether a transaction should stream `size` bytes of writes. The threshold drops when memory is short."""
        return size > self.stream_size or (size > GRANT_BYTES and size > self.room // STREAM_DIVISOR)

    @property
    def locks_max(self) -> int:
        """The number of keys that a transaction may currently track. Concurrent large transactions each get fewer."""
        return self._locks_max or max(LOCKS_MIN, self.room // LOCKS_DIVISOR // STREAMED_BYTES)

    def are_many(self, keys: int) -> bool:
        """Whether a transaction that tracks this number of keys must escalate its locks."""
        return keys >= (self._locks_max or LOCKS_MIN) and keys >= self.locks_max

    def take(self, size: int) -> None:
        """Reserve `size` bytes. Raises QueryError 53200 if that would exceed the limit."""
        if self.used + size > self.limit:
            raise QueryError(
                "out of memory",
                "53200",
                detail=f"Uncommitted writes have used all {self.limit} bytes of sql.transaction_memory.",
                hint="Commit in smaller parts, or raise sql.transaction_memory.",
            )
        self.used += size

    def give(self, size: int) -> None:
        """Release `size` bytes."""
        self.used -= size


class WriteBuffer:
    """The writes of a transaction, with an undo log for savepoints."""

    __slots__ = (
        "_around",
        "_granted",
        "_kept",
        "_largest",
        "_memory",
        "_ordered",
        "_scans",
        "_size",
        "_unordered",
        "_views",
        "changes",
        "hidden",
        "rewrites",
        "undo",
        "values",
    )

    def __init__(self, memory: WriteMemory) -> None:
        self.values: KeyTable[bytes | None] = KeyTable()
        self.changes = 0
        """Incremented each time the writes change."""
        self.rewrites = False
        """Whether a deleted key may have been written again. Such a write replaces a version that no lock records."""
        self.hidden: HiddenWrites | None = None
        """The writes that the running statement does not see."""
        self._around: list[HiddenWrites] = []
        """The hidden writes of the enclosing statements, whose function calls run the current statement."""
        self._views: list[HiddenWrites] = []
        """The hidden writes of the open cursors, and of `_scans`."""
        self._scans: list[SpanWrites] = []
        """The scans that have not yet copied all the writes that they need."""
        self._memory = memory
        self._size = 0
        self._largest = 0
        """The size of the largest value. It is updated only when the buffer reserves more memory."""
        self._kept = 0
        self._granted = FREE_BYTES
        self.undo: UndoLog | None = None
        self._ordered: SortedList | None = None
        """The keys in sorted order, built for the first scan. It excludes the keys in `_unordered`."""
        self._unordered: list[bytes] | None = None
        """The keys added since the last scan, if there was one. They are sorted only when the next scan needs them."""

    def set(self, key: bytes, value: bytes | None) -> None:
        """Buffer a write, or a deletion if `value` is None. Raises QueryError 53200."""
        values = self.values
        size = 0 if value is None else len(value)
        known = key in values
        before = values[key] if known else None
        if self.undo is not None or not known:
            size += WRITE_BYTES + len(key)
        else:
            size -= 0 if before is None else len(before)
        size += self._size
        if size > self._granted and self._reserve(size) and value is not None and len(value) > self._largest:
            self._largest = len(value)
        self._size = size
        if self.undo is not None:
            self.undo.recent.append((key, known, before))
        if self._unordered is not None and not known:
            self._unordered.append(key)
        if self._around or self._views or self.hidden is not None:
            self._record_hidden(key)
        if known and before is None:
            del values[key]  # move a reinserted row to the end, which is where scans of own rows return it
            self.rewrites = True
        values[key] = value
        self.changes += 1

    def set_all(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Buffer writes atomically. Raises QueryError 53200."""
        size = largest = 0
        for key, value in writes:
            length = 0 if value is None else len(value)
            size += WRITE_BYTES + len(key) + length
            if length > largest:
                largest = length
        if self._reserve(self._size + size) and largest > self._largest:
            self._largest = largest
        values = self.values
        hides = bool(self._around or self._views) or self.hidden is not None
        keys = [key for key, _ in writes]
        if hides or self.undo is not None or values.has_any(keys):
            for key, value in writes:
                self.set(key, value)
            return
        before = len(values)
        for key, value in writes:
            values[key] = value
        if self._unordered is not None:
            self._unordered += keys if len(values) - before == len(keys) else list(dict.fromkeys(keys))
        self._size += size
        self.changes += 1

    def keep(self, keys: Collection[bytes]) -> None:
        """Account for keys whose values are stored in a file until the commit. Raises QueryError 53200."""
        size = len(keys) * STREAMED_BYTES + sum(map(len, keys))
        self._reserve(self._size + size)
        self._size += size
        self._kept += size
        self.changes += 1

    def keep_only(self, count: int) -> None:
        """Shrink the memory charged for keys without a buffered value to `count` keys, plus the hidden writes."""
        kept = min(self._kept, (count + sum(len(one.recent) for one in self.all_hidden())) * STREAMED_BYTES)
        self._size -= self._kept - kept
        self._kept = kept
        self._release_spare()

    def _reserve(self, size: int) -> bool:
        """Ensure that `size` bytes are reserved in total.

        Return whether more were reserved. Raises QueryError 53200.
        """
        if size <= self._granted:
            return False
        more = size - self._granted + GRANT_BYTES
        self._memory.take(more)
        self._granted += more
        return True

    @property
    def large(self) -> bool:
        """Whether the buffered writes are large enough to be streamed as intents.

        The largest value is not counted, because COMMIT writes it once, whereas an intent is written twice.
        """
        return self._memory.is_large(self._size - self._kept - self._largest)

    def became_intents(self, writes: Sequence[tuple[bytes, bytes | None]], new_keys: Sequence[bytes]) -> None:
        """Drop writes that have become intents. `new_keys` lists the keys that had no intent before."""
        while self._scans:
            self._scans[-1].copy_rest()
        self._forget_order()
        if len(writes) == len(self.values):
            self.values.clear()
        for batch in parts(writes if self.values else ()):
            for key, _ in batch:
                del self.values[key]
        self._largest = 0
        self._kept += len(new_keys) * STREAMED_BYTES + sum(map(len, each(new_keys)))
        self._size = self._kept + sum(WRITE_BYTES + len(key) + len(value or b"") for key, value in self.values.items())
        self._release_spare()

    def _forget_order(self) -> None:
        if self._ordered is not None and len(self._ordered) > KEYS_MAX:
            free_tree_later(vars(self._ordered))
        if self._unordered is not None and len(self._unordered) > KEYS_MAX:
            free_later(self._unordered)
        self._ordered = self._unordered = None

    def _sorted_keys(self) -> SortedList:
        """Return all keys in sorted order. May yield."""
        ordered, unordered = self._ordered, self._unordered
        if ordered is None or unordered is None:
            ordered = self._ordered = _sorted_list(self.values)
            self._unordered = []
            return ordered
        while unordered:
            ordered.add(unordered.pop())
            if unordered and len(unordered) % CHUNK == 0:
                yield_point()
        return ordered

    def _release_spare(self) -> None:
        spare = self._granted - max(FREE_BYTES, self._size)
        if spare > 0:
            self._memory.give(spare)
            self._granted -= spare

    def position(self) -> int:
        """Return the current undo position. The first call starts the undo log."""
        if self.undo is None:
            self.undo = UndoLog()
        return self.undo.spilled + len(self.undo.recent)

    def undo_to(self, position: int) -> None:
        """Undo the writes made after `position`, except those that were already streamed."""
        undo = self.undo
        assert undo is not None, "a position was given"
        while len(undo.recent) > max(0, position - undo.spilled):
            yield_point()
            key, existed, value = undo.recent.pop()
            self._size -= WRITE_BYTES + len(key) + len(self.values[key] or b"")  # matches the accounting in `set`
            self._revert(key, existed, value)
        self._largest = min(self._largest, self._size)
        self._release_spare()

    def restore(self, entry: Undo) -> None:
        """Apply a spilled undo entry. An earlier value returns to the buffer. Raises QueryError 53200."""
        key, existed, value = entry
        if existed:
            size = self._size + WRITE_BYTES + len(key) + len(value or b"")
            self._reserve(size)
            self._size = size
        self._revert(key, existed, value)

    def _revert(self, key: bytes, existed: bool, value: bytes | None) -> None:
        self.changes += 1
        ordered, unordered = self._ordered, self._unordered
        if ordered is not None and unordered is not None and existed != (key in self.values):
            if existed:
                unordered.append(key)
            elif not unordered:
                ordered.remove(key)
            elif unordered.pop() != key:  # keys are normally undone newest first; otherwise the order must be rebuilt
                self._forget_order()
        if existed:
            self.values[key] = value
        else:
            self.values.pop(key)

    def in_span(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        """Iterate in key order over the writes in [start, end) that the statement sees.

        Do not write while iterating.
        """
        if not self.values:
            return
        for key in self._sorted_keys().irange(start, end, (True, False)):
            seen, value = self.seen(key)
            if seen:
                yield key, value

    def touches(self, start: bytes, end: bytes) -> bool:
        """Whether the statement sees any write in [start, end)."""
        return bool(self.values) and next(self.in_span(start, end), None) is not None

    # ---- visibility of own writes ----------------------------------------------------------------

    def seen(self, key: bytes) -> Before:
        """Return the write to `key` that the running statement sees."""
        before = None if self.hidden is None else self.hidden.get(key)
        if before is not None:
            return before
        return (True, self.values[key]) if key in self.values else (None, None)

    def seen_intents(self, intents: dict[bytes, bytes | None]) -> None:
        """Modify `intents` in place, reverting the writes that the running statement must not see."""
        hidden = self.hidden
        if hidden:
            for key in list(intents):
                existed, value = hidden.get(key) or (None, None)
                if existed:
                    intents[key] = value
                elif existed is not None:
                    del intents[key]

    def all_hidden(self) -> list[HiddenWrites]:
        """Return the non-empty hidden writes of the running statement, the enclosing statements, and open cursors."""
        return [hidden for hidden in (*self._around, *self._views, self.hidden) if hidden]

    def open_view(self) -> HiddenWrites:
        """Return a `HiddenWrites` that records all writes from now until `close_view`, for use as `hidden`."""
        view = HiddenWrites() if self.hidden is None else self.hidden  # a cursor starts with the statement's visibility
        self._views.append(view)
        return view

    def close_view(self, view: HiddenWrites) -> None:
        """Stop recording writes in a view that is no longer used."""
        self._views.remove(view)

    def hide(self) -> None:
        """Hide later writes from the running statement. Statements in the functions that it calls still see them."""
        if self.hidden is None:
            self.hidden = HiddenWrites()

    def enter(self) -> None:
        """Enter a level of nested statements. Each of them sees all earlier writes."""
        self._around.append(HiddenWrites() if self.hidden is None else self.hidden)
        self.hidden = None

    @property
    def is_nested(self) -> bool:
        """Whether the running statement was started by another statement."""
        return bool(self._around)

    def leave(self) -> None:
        """Return to the enclosing statement, which sees the same writes as before."""
        self.hidden = self._around.pop()

    def _record_hidden(self, key: bytes) -> None:
        before: Before = (True, self.values[key]) if key in self.values else (None, None)
        for hidden in chain(self._around, self._views):
            hidden.note(key, before)
        if self.hidden is not None:
            self.hidden.note(key, before)

    def forget(self) -> None:
        """Release the buffer's memory reservation when the transaction ends."""
        self._memory.give(self._granted - FREE_BYTES)
        self._granted, self.hidden = FREE_BYTES, None
        self._forget_order()


class SpanWrites:
    """The own writes in a span, as the running statement saw them when its scan started. It must be closed.

    The writes are copied in growing pages, so that a scan that stops early does not pay for all of them.
    """

    def __init__(self, buffer: WriteBuffer, start: bytes, end: bytes, goal: int, *, reverse: bool) -> None:
        """Copy the first page of writes. May yield."""
        self._buffer = buffer
        self._start = start
        self._end = end
        self._reverse = reverse
        self._hidden = buffer.hidden
        self._later_writes: HiddenWrites | None = None
        """The writes made since the scan started. None once the rest of the span has been copied."""
        self._page = max(goal, FIRST_PAGE)
        self._copied: Sequence[tuple[bytes, bytes | None]] = ()
        if self._copy_page():
            self._later_writes = HiddenWrites()
            buffer._views.append(self._later_writes)
            buffer._scans.append(self)

    def next_part(self, start: bytes, end: bytes, limit: int) -> Bounds:
        """Return the leading part of the unread range [start, end) that contains at most `limit` writes. May yield."""
        if not self._copied:
            return start, end
        self._start, self._end = start, end
        if self._later_writes:  # the buffer has changed; copying the rest now ends the cost of tracking its writes
            self.copy_rest()
        elif self._later_writes is not None and self._place(end) - self._place(start) <= 1:
            self._page *= 4
            if not self._copy_page():
                self.close()
        first, stop = self._place(start), self._place(end)
        if self._later_writes is not None:
            limit = min(limit, stop - first - 1)  # the last write of a page only marks the page's end
        if stop - first <= limit:
            return start, end
        return (self._copied[stop - limit][0], end) if self._reverse else (start, self._copied[first + limit][0])

    def within(self, low: bytes, high: bytes) -> Sequence[tuple[bytes, bytes | None]]:
        """Return the writes within the current part, in order."""
        return self._copied[self._place(low) : self._place(high)] if self._copied else ()

    def copy_rest(self) -> None:
        """Copy all remaining writes, so that the scan no longer depends on the buffer. May yield."""
        self._copied = frozen(self._unread(reverse=False))
        self.close()

    def close(self) -> None:
        """Stop tracking the buffer's changes."""
        if self._later_writes is not None:
            self._buffer.close_view(self._later_writes)
            self._buffer._scans.remove(self)
            self._later_writes = None

    def _copy_page(self) -> bool:
        """Copy the next writes, and return whether more may follow."""
        page = frozen(islice(self._unread(reverse=self._reverse), self._page + 1))
        self._copied = frozen(reversed(page)) if self._reverse else page
        return len(page) > self._page

    def _unread(self, *, reverse: bool) -> Iterator[tuple[bytes, bytes | None]]:
        hidden, later, values = self._hidden, self._later_writes, self._buffer.values
        for key in self._buffer._sorted_keys().irange(self._start, self._end, (True, False), reverse):
            before = None if hidden is None else hidden.get(key)
            if before is None and later is not None:
                before = later.get(key)
            if before is None:
                yield key, values[key]
            elif before[0]:
                yield key, before[1]

    def _place(self, key: bytes) -> int:
        return bisect_left(self._copied, key, key=_KEY)


def _sorted_list(keys: Collection[bytes]) -> SortedList:
    remaining = iter(sorted_keys(keys))
    ordered = SortedList(islice(remaining, KEYS_MAX))
    for key in remaining:  # `update` would re-sort all keys without yielding
        ordered.add(key)
    return ordered
