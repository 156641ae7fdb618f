"""Produces the pages that copy a shard into its left neighbour for a merge, while the shard keeps serving.

Each page contains the next key-value pairs of the shard's engine, plus the current state of the engine keys that were
written or removed since the copy started. So the copy depends neither on the timestamps of writes nor on what was
garbage-collected.

Invariant: storing the pages in order, up to one that `is_complete`, reproduces exactly the shard's pairs as of that
page.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import Bounds
from shardforge.ports import Blocking
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Absorb
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Engine, Outline, Pair, Snapshot
from shardforge.storage.files import off_loop

PAGE_BYTES: Final = limits.declare(__name__, "PAGE_BYTES", 1 << 20, small=500)
"""A page contains about this many bytes of new pairs, and up to as many bytes of changed ones."""
KEYS_A_PAGE: Final = 4_000
"""The maximum number of new keys, and of changed keys, in a page. A replica applies a page in one step."""
CHANGED_MAX: Final = 200_000
"""If more keys than this need resending, the writers are outpacing the copy, and it fails."""
LATE_PAGES_MAX: Final = 1_000
"""The copy fails if it has not caught up with the changes this many pages after reading the shard's last pair."""
VALUE_BYTES_MAX: Final = 8 << 20
"""The largest value that can be copied, because a value is logged in one piece."""


class Page(NamedTuple):
    """One page of the copy."""

    part: Absorb
    since: int
    """The applied index when the copy started. A page with a different value belongs to a different copy."""
    is_complete: bool


class _Read(NamedTuple):
    pairs: list[Pair]
    removed: list[bytes]
    changed: int
    """How many of the changed keys were read."""
    unread: list[Bounds]


class MergeCopy:
    """The state of copying one replica during one merge attempt."""

    def __init__(self, shard: ShardDescriptor, attempt: int, applied: int) -> None:
        self.attempt = attempt
        self._shard = shard
        self._since = applied
        self._spans = self._unread = sorted(mvcc.all_spans_of(shard.span.start, shard.span.end))
        self._changed: dict[bytes, None] = {}
        self._cleared: list[Bounds] = []
        self._late_pages = 0
        self._last: Page | None = None
        self._failure: DatabaseError | None = None
        self._reading = asyncio.Lock()

    def fail(self, reason: str) -> None:
        """Abort the copy, so that all further page requests fail."""
        self._end(ConsensusError(f"shard {self._shard.id} is not merged, because {reason}", hint="Try again."))

    def _end(self, error: DatabaseError) -> None:
        self._failure, self._changed, self._last = self._failure or error, {}, None

    def note(self, application: Application) -> None:
        """Record the keys and spans changed by a batch that the engine has written."""
        if application.files:
            self.fail("a bulk load interrupted the copy")
        elif len(self._changed) > CHANGED_MAX:
            self.fail("it is written faster than it is copied")
        if self._failure is not None:
            return
        for start, end in self._spans if application.cleared else ():
            met = [(max(start, low), min(end, high)) for low, high in application.cleared]
            self._cleared += [(low, high) for low, high in met if low < high]
        for part in application.batch:
            if isinstance(part, Versions):
                for key, value in part.writes:
                    self._changed[mvcc.put_version(key, part.timestamp, value)[0]] = None
            elif part[0][:1] in mvcc.KINDS and part[0][1:] in self._shard.span:
                self._changed[part[0]] = None

    async def page(self, number: int, engine: Engine, blocking: Blocking) -> Page:
        """Return the next page, or the previous one again on a retry.

        Pages are numbered from 1. Raises DatabaseError.
        """
        async with self._reading:
            last = self._last
            if last is not None and number == last.part.number:
                return last
            if self._failure is None and number != (1 if last is None else last.part.number + 1):
                raise ConsensusError(f"page {number} of shard {self._shard.id} is not the next one", hint="Try again.")
            try:
                self._check()
                page = await self._next(number, engine, blocking)
                self._check()
            except DatabaseError as error:
                self._end(error)
                raise
            except BaseException:  # the page's changed keys are no longer tracked
                self.fail("its copy was interrupted")
                raise
            self._last = page
            return page

    def _check(self) -> None:
        if self._late_pages > LATE_PAGES_MAX:
            self.fail("it is written faster than it is copied")
        if self._failure is not None:
            raise self._failure

    async def _next(self, number: int, engine: Engine, blocking: Blocking) -> Page:
        changed, cleared, self._cleared = list(islice(self._changed, KEYS_A_PAGE)), self._cleared, []
        for key in changed:
            del self._changed[key]
        is_all, state = not self._changed, engine.snapshot()
        try:
            read = await off_loop(blocking, partial(_read, engine, state, changed, self._unread), "read a shard")
        finally:
            state.close()
        if any(len(value) > VALUE_BYTES_MAX for _, value in read.pairs):
            detail = f"It holds a row of more than {VALUE_BYTES_MAX >> 20} MB."
            raise QueryError(f"shard {self._shard.id} cannot be merged with the one before it", "55000", detail=detail)
        self._changed.update(dict.fromkeys(changed[read.changed :]))
        self._unread = read.unread
        self._late_pages += not read.unread
        part = Absorb(self.attempt, self._shard.span, False, read.pairs, number, read.removed, cleared)
        return Page(part, self._since, is_all and read.changed == len(changed) and not read.unread)


async def clear_except_boundary_key(clearing: Absorb, engine: Engine, blocking: Blocking) -> Absorb:
    """Return a command that clears the neighbour's span in the left shard's `engine`, except for one key's versions.

    Releases up to 0.6.0 accepted a shard boundary that has an existing key as its prefix. That key belongs to the left
    shard, but some of its versions sort after the boundary, inside the neighbour's span, and must not be cleared. A
    replica created from a snapshot may lack those versions, so the command also carries one page of the newest of them.
    """
    at = clearing.span.start
    start, end = mvcc.versions_of(at, clearing.span.end)
    found = Outline(engine).first(start, end)
    if found is None or (key := mvcc.key_of(found[0])) == at or not at.startswith(key):
        return clearing
    versions_end, state = mvcc.versions_of(at, key + mvcc.AFTER_OLDEST)[1], engine.snapshot()
    try:
        read = await off_loop(blocking, partial(_read, engine, state, [], [(start, versions_end)]), "read a shard")
    finally:
        state.close()
    cleared = [(versions_end if low == start else low, high) for low, high in mvcc.all_spans_of(*clearing.span.bounds)]
    pairs = [pair for pair in read.pairs if len(pair[1]) <= VALUE_BYTES_MAX]
    spans = [(low, high) for low, high in cleared if low < high]
    return Absorb(clearing.merge_attempt, clearing.span, False, pairs, cleared=spans)


def _read(engine: Engine, state: Snapshot, changed: list[bytes], unread: list[Bounds]) -> _Read:
    """Read one page. Changed keys are read from the live engine, and any newer write to them is sent again later.

    Reading them from the snapshot would step over all the tombstones that follow each key.
    """
    pairs: list[Pair] = []
    removed: list[bytes] = []
    size = 0
    for key in changed:
        value = engine.get(key)
        if value is None:
            removed.append(key)
        else:
            pairs.append((key, value))
        size += len(key) + len(value or b"")
        if size >= PAGE_BYTES:
            break
    count, size = len(pairs) + len(removed), 0
    for place, (start, end) in enumerate(unread):
        for key, value in state.scan(start, end):
            pairs.append((key, value))
            size += len(key) + len(value)
            if size >= PAGE_BYTES or len(pairs) + len(removed) - count >= KEYS_A_PAGE:
                return _Read(pairs, removed, count, [(key + b"\x00", end), *unread[place + 1 :]])
    return _Read(pairs, removed, count, [])
