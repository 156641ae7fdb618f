"""Reads the commits between two timestamps as pairs of the engines, over all shards. Backups are made of these.

    protect versions from T on  ->  every commit at or below T is applied  ->  pages of pairs, in key order

After the second step nothing hides what T sees: no pending commit, no intent. So a page is a plain walk over stored
versions, wherever the shard is led, and whichever node is asked. Reading is refused when no protected timestamp covers
it (`txn/feeds/protected_timestamps.py`). A page of changes walks only over the keys that each shard has noted as
changed (`storage/changes.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Close
from shardforge.shard.calls.stored import Describe, Portion, ReadChangedPortion, ReadPortion
from shardforge.shard.client.client import Shard
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.protected_timestamps import ProtectedTimestamps, keeps

PAIRS_A_TURN: Final = limits.declare(__name__, "PAIRS_A_TURN", 1000, small=7)
"""About a millisecond of the event loop."""
_EVERYTHING: Final = ((KEY_SPACE_START, KEY_SPACE_END),)
LOOK_BYTES: Final = limits.declare(__name__, "LOOK_BYTES", 2 << 20, small=700)
"""A page ends after so much was looked at. Then a worker can take the rest of the shard, however little is wanted."""


class Wanted(NamedTuple):
    """Versions with after < timestamp <= until: of each key the newest one up to `since`, and all that are later."""

    after: Timestamp
    """0: from the beginning."""
    since: Timestamp
    until: Timestamp


class Page(NamedTuple):
    """Pairs of the engines, and the cursor from which to go on; empty: this was the last page."""

    pairs: list[Pair]
    cursor: bytes
    passed: float
    """About which part of all that is stored lies before the cursor."""


class History:
    """The history of a running store."""

    def __init__(self, coordinator: Coordinator, protected: ProtectedTimestamps) -> None:
        self._coordinator = coordinator
        self._protected = protected
        self._applied = Timestamp(0)
        """Every commit at or below it is in the engines."""
        self._sizes: list[tuple[Shard, int]] = []
        """The bytes of each shard when they were last asked for, by which progress is told."""

    async def size_bytes(self) -> int:
        """About how much all shards hold."""
        answers = await self._coordinator.client.ask_over(_EVERYTHING, Describe())
        self._sizes = [(shard, described.size_bytes) for shard, described in answers]
        return sum(size for _, size in self._sizes)

    async def page(self, wanted: Wanted, cursor: bytes, bytes_max: int) -> Page:
        """Some of the versions that are wanted, in the order of their keys.

        Raises: QueryError 55000 when some of them may be gone.
        """
        after, since, until = wanted
        place = Place.of(cursor)
        await self._apply(until)
        found: list[Pair] = []
        size = looked_at = 0
        while not place.is_end and size < bytes_max and looked_at < LOOK_BYTES:
            try:
                pairs, behind, deleted = await self._portion(place, wanted)
            except MovedError:
                continue
            chosen = [] if after == since else mvcc.newest_pairs(pairs, after, since, place.dealt_with(since))
            if since < until:
                chosen = sorted(chosen + mvcc.all_pairs(pairs, since, until))
            if deleted:
                chosen = sorted(chosen + mvcc.deletions(deleted, after, until))
            found += chosen
            read = _size(pairs)
            looked_at += read + _size(deleted)
            size += read if len(chosen) == len(pairs) and not deleted else _size(chosen)
            place = behind
            await yield_now()
        return await self.checked(wanted, found, place)

    async def is_applied(self, until: Timestamp) -> bool:
        """Wait until the leaders have every commit up to a timestamp. Return False for one that lies in the future."""
        await self._apply(until)
        return until <= self._applied

    async def checked(self, wanted: Wanted, found: list[Pair], place: Place) -> Page:
        """The page of pairs that were read up to a place. Raises: QueryError 55000 when some may have been gone."""
        after, since, _ = wanted
        protected = await self._protected.rows()  # afterwards, since another process may remove one at any time
        if not keeps(protected, since, versions=True) or (after and not keeps(protected, after, versions=False)):
            raise QueryError("the versions of that time are not kept any more", "55000")
        if place.is_end:
            return Page(found, b"", 1.0)
        return Page(found, place.cursor, self._passed(place))

    def _passed(self, place: Place) -> float:
        before = total = 0.0
        for shard, size in self._sizes:
            span = shard.descriptor.span
            total += size
            if span.end <= place.key:
                before += size
            elif span.start < place.key:
                replica = self._coordinator.client.host.find(shard.id)
                here = replica.machine.engine if replica is not None and replica.is_whole else None
                before += size * (0.5 if here is None else here.share_before(place.engine_key))
        return before / (total or 1)

    async def _portion(self, place: Place, wanted: Wanted) -> tuple[Sequence[Pair], Place, Sequence[Pair]]:
        """Stored versions from a place on, the place behind them, and what is remembered of deletions between."""
        shard = self._coordinator.router.shard_of(place.key)
        end = shard.descriptor.span.end
        found: Portion = await shard.ask(self._call(place.engine_key, Place(end).engine_key, wanted))
        pairs = found.pairs
        behind = Place(mvcc.key_of(pairs[-1][0]), pairs[-1][0]) if found.more else Place(end)
        deleted: list[Pair] = []
        low, high = mvcc.deletions_span(place.key, behind.key)
        while wanted.after and low < high:
            found = await shard.ask(self._call(low, high, wanted))
            deleted += found.pairs
            if found.more and (key := deleted[-1][0][1:]) > place.key:  # all rows of a shard may have been deleted
                return [pair for pair in pairs if pair[0] < Place(key).engine_key], Place(key), deleted[:-1]
            low = deleted[-1][0] + b"\x00" if found.more else high
            await yield_now()
        return pairs, behind, deleted

    def _call(self, start: bytes, end: bytes, wanted: Wanted) -> ReadPortion | ReadChangedPortion:
        after = min(wanted.after, wanted.since)
        if after:
            return ReadChangedPortion(start, end, PAIRS_A_TURN, after, min(wanted.until, self._applied))
        return ReadPortion(start, end, PAIRS_A_TURN)

    async def _apply(self, until: Timestamp) -> None:
        """Return when every commit at or below a timestamp is in the engines of all present and future leaders."""
        if until > self._applied:
            until = min(until, await self._coordinator.oracle.next())  # a client names it, and leaders believe it
            await self._coordinator.client.ask_over(_EVERYTHING, Close(until, wait=True))
            await self.size_bytes()
            self._applied = max(self._applied, until)


class Place(NamedTuple):
    """Where a walk over all stored versions goes on: at a key, or behind one of its versions."""

    key: bytes
    version: bytes = b""
    """The engine's key of the last version that was looked at."""

    @classmethod
    def of(cls, cursor: bytes) -> Place:
        """The place of a cursor. Raises QueryError 22023 for bytes that are none."""
        if cursor[:1] == b"v" and len(cursor) > 9:
            return cls(mvcc.key_of(cursor), cursor)
        if cursor[:1] not in (b"", b"k"):
            raise QueryError("not a cursor of the history", "22023")
        return cls(cursor[1:])

    @property
    def is_end(self) -> bool:
        """Whether no key follows."""
        return self.key >= KEY_SPACE_END

    @property
    def cursor(self) -> bytes:
        """The place as bytes."""
        return self.version or b"k" + self.key

    @property
    def engine_key(self) -> bytes:
        """The engine's first key from there on."""
        return self.version + b"\x00" if self.version else b"v" + self.key

    def dealt_with(self, until: Timestamp) -> bytes:
        """The key of which a reader at a timestamp has seen its version already; b"": none."""
        return self.key if self.version and mvcc.seen_by(self.version, until) else b""


def _size(pairs: Sequence[Pair]) -> int:
    return sum([len(key) + len(value) for key, value in pairs])
