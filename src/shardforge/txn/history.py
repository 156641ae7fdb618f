"""Reads the commits between two timestamps as pairs of the engines, over all shards. Backups are made of these.

    hold versions from T on  ->  every commit at or below T is applied  ->  pages of pairs, in key order

After the second step nothing hides what T sees: no pending commit, no intent. So a page is a plain walk over stored
versions, wherever the shard is led, and whichever node serves by then. Reading is refused when no hold covers it
(`txn.holds`).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from itertools import islice
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.descriptor import KEY_SPACE_END
from shardforge.shard.remote.replica import StaleSpanError
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, Pair
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.holds import Holds
from shardforge.txn.participant import Participant
from shardforge.txn.reads import begun, moved, wait_for

PAIRS_A_TURN: Final = 1000
"""About a millisecond of the event loop."""
_POLL_SECONDS: Final = 0.005
_PAIRS_MIN: Final = 1
"""Read first, as rows may be very large."""
_PORTION_BYTES: Final = 1 << 20
LOOK_BYTES: Final = 32 << 20
"""A page ends after so much was looked at, so that it comes in time also where little has changed."""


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

    def __init__(self, coordinator: Coordinator, holds: Holds, clock: Clock) -> None:
        self._coordinator = coordinator
        self._holds = holds
        self._clock = clock
        self._applied = Timestamp(0)
        """Every commit at or below it is in the engines."""

    async def hold(self, name: str, seconds: float) -> Timestamp:
        """Keep all versions from now on, for so long at first; the timestamp of that moment."""
        coordinator = self._coordinator
        now = await coordinator.oracle.next()
        coordinator.snapshots.pin(now)  # until the hold is there
        try:
            await self._holds.put(coordinator, name, now, seconds, versions=True)
        finally:
            coordinator.snapshots.unpin(now)
        return now

    async def change_hold(self, name: str, timestamp: Timestamp, seconds: float, *, versions: bool) -> None:
        """Let a hold last so long from now on, and keep less. Raises QueryError 55000 when that is gone already."""
        holds = self._holds
        if not (holds.keeps_versions(timestamp) or (not versions and holds.keeps_deletions(timestamp))):
            raise QueryError(
                "what was kept for the backup is not kept any more",
                "55000",
                hint="It was not heard of for too long. Begin another one.",
            )
        await holds.put(self._coordinator, name, timestamp, seconds, versions=versions)

    async def release(self, name: str) -> None:
        """End a hold."""
        await self._holds.remove(self._coordinator, name)

    @property
    def size_bytes(self) -> int:
        """About how much all shards hold."""
        return sum(participant.replica.size_bytes for participant in self._coordinator.router.shards)

    # ---- reading ---------------------------------------------------------------------------------

    async def page(self, wanted: Wanted, cursor: bytes, bytes_max: int) -> Page:
        """Some of the versions that are wanted, in the order of their keys.

        Raises: QueryError 55000 when some of them may be gone.
        """
        after, since, until = wanted
        holds = self._holds
        if not (holds.keeps_versions(since) and (not after or holds.keeps_deletions(after))):
            raise QueryError("the versions of that time are not kept any more", "55000")
        await self._coordinator.wait_serving()  # a node that does not know that it lost its place has an old state
        await self._apply(until)
        place = Place.of(cursor)
        found: list[Pair] = []
        size, looked_at, pairs_max = 0, 0, _PAIRS_MIN
        while place.key < KEY_SPACE_END and size < bytes_max and looked_at < LOOK_BYTES:
            try:
                pairs, following, deleted = await self._portion(place, pairs_max)
            except StaleSpanError:
                await moved(self._coordinator.router.shard_of(place.key))
                continue
            except DamageError as damage:
                await self._coordinator.router.shard_of(place.key).replaced(damage)
                continue
            except EngineClosedError:  # the shard is led by another node by now
                await self._clock.sleep(_POLL_SECONDS)
                continue
            chosen = [] if after == since else mvcc.newest_pairs(pairs, after, since, place.dealt_with(since))
            if since < until:
                chosen = sorted(chosen + mvcc.all_pairs(pairs, since, until))
            if after and deleted:
                chosen = sorted(chosen + mvcc.deletions(deleted, after, until))
            found += chosen
            read = _size(pairs)
            looked_at += read
            size += read if len(chosen) == len(pairs) else _size(chosen)
            pairs_max = min(PAIRS_A_TURN, 8 * pairs_max, max(1, len(pairs) * _PORTION_BYTES // (read + 1)))
            place = following
            await yield_now()
        if place.key >= KEY_SPACE_END:
            return Page(found, b"", 1.0)
        return Page(found, place.cursor, self._passed(place))

    def _passed(self, place: Place) -> float:
        before = total = 0.0
        for participant in self._coordinator.router.shards:
            size, span = participant.replica.size_bytes, participant.descriptor.span
            total += size
            if span.end <= place.key:
                before += size
            elif span.start < place.key:
                here = participant.remote is None and participant.term
                before += size * (participant.replica.engine.share_before(place.engine_key) if here else 0.5)
        return before / (total or 1)

    async def _portion(self, place: Place, pairs_max: int) -> tuple[Sequence[Pair], Place, Sequence[Pair]]:
        """Stored versions from a place on, the place behind them, and what is remembered of deletions between."""
        participant = self._coordinator.router.shard_of(place.key)
        while not participant.term:
            await begun(participant)
            participant = self._coordinator.router.shard_of(place.key)
        start, end = participant.descriptor.span.start, participant.descriptor.span.end
        pairs = await pairs_in(participant, place.engine_key, mvcc.history_span(start, end)[1], pairs_max)
        following = Place(mvcc.key_of(pairs[-1][0]), pairs[-1][0]) if len(pairs) == pairs_max else Place(end)
        if pairs and not (start <= mvcc.key_of(pairs[0][0]) and mvcc.key_of(pairs[-1][0]) < end):
            pairs = [pair for pair in pairs if start <= mvcc.key_of(pair[0]) < end]
        deleted: list[Pair] = []
        low, high = mvcc.deletions_span(place.key, following.key if following.version else end)
        while low < high and (more := await pairs_in(participant, low, high, PAIRS_A_TURN)):
            deleted += more
            await yield_now()
            low = more[-1][0] + b"\x00"
        return pairs, following, deleted

    async def _apply(self, until: Timestamp) -> None:
        """Return when every commit at or below a timestamp, which was given before, is in the engines."""
        router = self._coordinator.router
        while until > self._applied:
            generation, shards = router.generation, list(router.shards)
            terms = [participant.term for participant in shards]
            for participant in shards:
                if participant.term:
                    await self._settled(participant, until)
                else:
                    await begun(participant)
            # Where leadership changed meanwhile, pending commits went with it, and what they stand for may be found
            # again.
            if all(terms) and generation == router.generation and terms == [one.term for one in shards]:
                self._applied = until

    async def _settled(self, participant: Participant, until: Timestamp) -> None:
        """Return when no pending commit of a shard stands for a commit at or below a timestamp."""
        commits = participant.pending.commits
        for txn, commit in list(commits.items()):
            if commit.stranded:
                await wait_for(commit)  # raises
            # One without a timestamp may have been given it already.
            while txn in commits and not commit.timestamp > until:
                await self._clock.sleep(_POLL_SECONDS)
                commit = commits.get(txn, commit)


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


async def pairs_in(participant: Participant, start: bytes, end: bytes, pairs_max: int) -> Sequence[Pair]:
    """The first pairs of an engine's span, wherever the shard is led; fewer than `pairs_max`: all."""
    if participant.remote is None:
        return list(islice(participant.replica.engine.scan(start, end), pairs_max))
    async with aclosing(participant.remote.pages(start, end, pairs_max)) as pages:
        async for page in pages:
            return page
    return []
