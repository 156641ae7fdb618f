"""The pages by which a shard is copied into its left neighbour, while it goes on serving.

Each page has the next pairs of the shard's engine, and the present state of the engine's keys that batches have written
or removed since the copy began. So it does not matter at which timestamp something was written, or what was collected.

Invariant: once the pages up to one that `is_complete` are stored in their order, they hold exactly the shard's pairs
as of that page.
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
"""A page has about this much of the next pairs, and up to as much of changed ones."""
KEYS_A_PAGE: Final = 4_000
"""It has at most so many of each, because a replica applies a page in one piece."""
CHANGED_MAX: Final = 200_000
"""With more keys to send again, the writers are faster than the copy."""
LATE_PAGES_MAX: Final = 1_000
"""So many pages may follow the shard's last pair until one has all that has changed."""
VALUE_BYTES_MAX: Final = 8 << 20
"""A value goes through the log in one piece."""


class Page(NamedTuple):
    """A part of the copy."""

    part: Absorb
    since: int
    """The entry after which the copy began. A page with another one is of another copy."""
    is_complete: bool


class _Read(NamedTuple):
    pairs: list[Pair]
    removed: list[bytes]
    changed: int
    """How many of the changed keys were read."""
    unread: list[Bounds]


class MergeCopy:
    """The copy of one replica in one attempt to merge."""

    def __init__(self, shard: ShardDescriptor, attempt: int, applied: int) -> None:
        self.attempt = attempt
        self._shard = shard
        self._since = applied
        self._spans = self._unread = sorted(mvcc.everything_of(shard.span.start, shard.span.end))
        self._changed: dict[bytes, None] = {}
        self._cleared: list[Bounds] = []
        self._late_pages = 0
        self._last: Page | None = None
        self._failure: DatabaseError | None = None
        self._reading = asyncio.Lock()

    def fail(self, reason: str) -> None:
        """Give no more pages."""
        self._end(ConsensusError(f"shard {self._shard.id} is not merged, because {reason}", hint="Try again."))

    def _end(self, error: DatabaseError) -> None:
        self._failure, self._changed, self._last = self._failure or error, {}, None

    def note(self, application: Application) -> None:
        """Note a batch that the engine has taken."""
        if application.files:
            self.fail("a load has come between")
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
        """Return the next page, or the last one again. They are numbered from 1 on. Raises DatabaseError."""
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
            except BaseException:  # the changed keys of the page are forgotten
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


async def sparing_cut_key(clearing: Absorb, engine: Engine, blocking: Blocking) -> Absorb:
    """The command that clears the neighbour's span in the left shard's `engine`, but for versions of its own.

    Releases up to 0.6.0 accepted a boundary that continues a key. The left shard has then stored that key's later
    versions inside the neighbour's span. A replica that was made from a snapshot may lack them, so the command also
    carries a page of the newest ones.
    """
    at = clearing.span.start
    start, end = mvcc.versions_of(at, clearing.span.end)
    found = Outline(engine).first(start, end)
    if found is None or (key := mvcc.key_of(found[0])) == at or not at.startswith(key):
        return clearing
    behind, state = mvcc.versions_of(at, key + mvcc.AFTER_OLDEST)[1], engine.snapshot()
    try:
        read = await off_loop(blocking, partial(_read, engine, state, [], [(start, behind)]), "read a shard")
    finally:
        state.close()
    cleared = [(behind if low == start else low, high) for low, high in mvcc.everything_of(*clearing.span.bounds)]
    pairs = [pair for pair in read.pairs if len(pair[1]) <= VALUE_BYTES_MAX]
    spans = [(low, high) for low, high in cleared if low < high]
    return Absorb(clearing.merge_attempt, clearing.span, False, pairs, cleared=spans)


def _read(engine: Engine, state: Snapshot, changed: list[bytes], unread: list[Bounds]) -> _Read:
    """A snapshot would step over all removed keys behind each one. What the engine has got since is sent again."""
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
