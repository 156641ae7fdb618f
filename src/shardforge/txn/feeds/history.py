"""Reads the row versions between two timestamps from all shards as raw engine pairs, for backups.

Reading the state at a timestamp T takes three steps:

    protect versions from T onward  ->  wait until all commits up to T are applied  ->  read pages of pairs in key order

After the second step, no pending commit or intent can affect what is visible at T. A page is then a plain scan of
stored versions, regardless of which node leads the shard or serves the request. A read is rejected if no protected
timestamp covers it (`txn/feeds/protected_timestamps.py`). An incremental read scans only the keys that each shard has
recorded as changed (`storage/changes.py`).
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
"""Number of pairs to read between yields, which takes about a millisecond."""
_EVERYTHING: Final = ((KEY_SPACE_START, KEY_SPACE_END),)
LOOK_BYTES: Final = limits.declare(__name__, "LOOK_BYTES", 2 << 20, small=700)
"""A page ends after examining this many bytes, however few match. A worker can then take over the rest of the shard."""


class Wanted(NamedTuple):
    """Selects versions with after < timestamp <= until: each key's newest version up to `since`, and all later ones."""

    after: Timestamp
    """0 selects the whole history."""
    since: Timestamp
    until: Timestamp


class Page(NamedTuple):
    """A page of engine pairs, and the cursor for the next page. The cursor is empty on the last page."""

    pairs: list[Pair]
    cursor: bytes
    passed: float
    """The approximate fraction of all stored data that precedes the cursor."""


class History:
    """Reads the version history of a running store."""

    def __init__(self, coordinator: Coordinator, protected: ProtectedTimestamps) -> None:
        self._coordinator = coordinator
        self._protected = protected
        self._applied = Timestamp(0)
        """Every commit at or below this timestamp has been applied to the engines."""
        self._sizes: list[tuple[Shard, int]] = []
        """The last known size of each shard, used to estimate progress."""

    async def size_bytes(self) -> int:
        """Return the approximate total size of all shards."""
        answers = await self._coordinator.client.ask_over(_EVERYTHING, Describe())
        self._sizes = [(shard, described.size_bytes) for shard, described in answers]
        return sum(size for _, size in self._sizes)

    async def page(self, wanted: Wanted, cursor: bytes, bytes_max: int) -> Page:
        """Return the next page of the wanted versions, in key order.

        Raises: QueryError 55000 if some of them may have been garbage collected.
        """
        after, since, until = wanted
        position = HistoryCursor.of(cursor)
        await self._apply(until)
        found: list[Pair] = []
        size = examined_bytes = 0
        while not position.is_end and size < bytes_max and examined_bytes < LOOK_BYTES:
            try:
                pairs, next_position, deleted = await self._read_portion(position, wanted)
            except MovedError:
                continue
            chosen = [] if after == since else mvcc.newest_pairs(pairs, after, since, position.decided_key(since))
            if since < until:
                chosen = sorted(chosen + mvcc.all_pairs(pairs, since, until))
            if deleted:
                chosen = sorted(chosen + mvcc.deletions(deleted, after, until))
            found += chosen
            read = _size(pairs)
            examined_bytes += read + _size(deleted)
            size += read if len(chosen) == len(pairs) and not deleted else _size(chosen)
            position = next_position
            await yield_now()
        return await self.checked(wanted, found, position)

    async def is_applied(self, until: Timestamp) -> bool:
        """Wait until the leaders have applied every commit up to a timestamp. Return False if it is in the future."""
        await self._apply(until)
        return until <= self._applied

    async def checked(self, wanted: Wanted, found: list[Pair], place: HistoryCursor) -> Page:
        """Build the page for pairs read up to `place`.

        Raises QueryError 55000 if some may have been garbage collected.
        """
        after, since, _ = wanted
        # Check after reading, since another process may remove a protected timestamp at any time.
        protected = await self._protected.rows()
        if not keeps(protected, since, versions=True) or (after and not keeps(protected, after, versions=False)):
            raise QueryError("the row versions at that timestamp are no longer retained", "55000")
        if place.is_end:
            return Page(found, b"", 1.0)
        return Page(found, place.cursor, self._fraction_done(place))

    def _fraction_done(self, place: HistoryCursor) -> float:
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

    async def _read_portion(
        self, place: HistoryCursor, wanted: Wanted
    ) -> tuple[Sequence[Pair], HistoryCursor, Sequence[Pair]]:
        """Read the next versions from `place`.

        Also return the next position, and the deletion records in that range.
        """
        shard = self._coordinator.router.shard_of(place.key)
        end = shard.descriptor.span.end
        found: Portion = await shard.ask(self._call(place.engine_key, HistoryCursor(end).engine_key, wanted))
        pairs = found.pairs
        next_position = HistoryCursor(mvcc.key_of(pairs[-1][0]), pairs[-1][0]) if found.more else HistoryCursor(end)
        deleted: list[Pair] = []
        low, high = mvcc.deletions_span(place.key, next_position.key)
        while wanted.after and low < high:
            found = await shard.ask(self._call(low, high, wanted))
            deleted += found.pairs
            if found.more and (key := deleted[-1][0][1:]) > place.key:  # too many deletions for one portion
                return (
                    [pair for pair in pairs if pair[0] < HistoryCursor(key).engine_key],
                    HistoryCursor(key),
                    deleted[:-1],
                )
            low = deleted[-1][0] + b"\x00" if found.more else high
            await yield_now()
        return pairs, next_position, deleted

    def _call(self, start: bytes, end: bytes, wanted: Wanted) -> ReadPortion | ReadChangedPortion:
        after = min(wanted.after, wanted.since)
        if after:
            return ReadChangedPortion(start, end, PAIRS_A_TURN, after, min(wanted.until, self._applied))
        return ReadPortion(start, end, PAIRS_A_TURN)

    async def _apply(self, until: Timestamp) -> None:
        """Wait until every commit up to a timestamp is in the engines of all current and future leaders."""
        if until > self._applied:
            # `until` comes from a client and leaders do not validate it, so cap it at the present.
            until = min(until, await self._coordinator.oracle.next())
            await self._coordinator.client.ask_over(_EVERYTHING, Close(until, wait=True))
            await self.size_bytes()
            self._applied = max(self._applied, until)


class HistoryCursor(NamedTuple):
    """A position in a scan of all stored versions: either at the start of a key, or just after one of its versions."""

    key: bytes
    version: bytes = b""
    """The engine key of the last version that was examined."""

    @classmethod
    def of(cls, cursor: bytes) -> HistoryCursor:
        """Decode a cursor. Raises QueryError 22023 if it is malformed."""
        if cursor[:1] == b"v" and len(cursor) > 9:
            return cls(mvcc.key_of(cursor), cursor)
        if cursor[:1] not in (b"", b"k"):
            raise QueryError("invalid history cursor", "22023")
        return cls(cursor[1:])

    @property
    def is_end(self) -> bool:
        """Whether this is the end of the key space."""
        return self.key >= KEY_SPACE_END

    @property
    def cursor(self) -> bytes:
        """The position, encoded as a cursor."""
        return self.version or b"k" + self.key

    @property
    def engine_key(self) -> bytes:
        """The smallest engine key that remains to be read."""
        return self.version + b"\x00" if self.version else b"v" + self.key

    def decided_key(self, until: Timestamp) -> bytes:
        """Return the current key if its version as of `until` has already been passed, and b"" otherwise."""
        return self.key if self.version and mvcc.seen_by(self.version, until) else b""


def _size(pairs: Sequence[Pair]) -> int:
    return sum([len(key) + len(value) for key, value in pairs])
