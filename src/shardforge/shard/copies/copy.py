"""A follower can be read at a timestamp once it has applied the read index that the leader has named for it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from typing import Final

from shardforge.ids import NodeId
from shardforge.shard.calls.copies import ReadIndex
from shardforge.shard.copies.pending_keys import PendingKeys
from shardforge.shard.replica.reader import ShardReader, VersionReader
from shardforge.shard.replica.replica import Replica
from shardforge.storage.engine import Readable
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import Entry, NewestCache

OFFERS_MAX: Final = 4
"""A follower under load never has the newest read index, so it keeps some older ones."""
HIDING_NS: Final = 100_000_000
"""A read index with pending commits is fetched again after readers have had to do without the copy for this long."""


class Copy(VersionReader):
    """A replica on this machine, for as long as its shard has one tenure."""

    def __init__(self, owner: NodeId, readable: Readable, cache: NewestCache, gaps: Gaps) -> None:
        super().__init__(readable, cache, gaps)
        self.owner = owner
        """The node that has the replica."""
        self.reads = 0
        """How often the copy was read."""
        self.reached: ReadIndex | None = None
        """The newest read index that the replica is known to have applied."""
        self._proven = 0
        """The replica has every commit up to this timestamp, except for those of `_pending`."""
        self._pending = PendingKeys((), {})
        self._missed_since_ns = 0
        """When a reader first had to do without the copy under the present read index, or 0."""
        self._offers: list[ReadIndex] = []
        """Later read indexes, the oldest first."""

    @property
    @abstractmethod
    def is_usable(self) -> bool:
        """Whether the copy can be read at all."""

    @property
    def needs_read_index(self) -> bool:
        """Whether a message has to say when the copy can be read."""
        return True

    @abstractmethod
    def _applied(self) -> int:
        """Return the last entry that the replica has applied."""

    @abstractmethod
    def _collected(self) -> int:
        """Return the timestamp below which versions may be missing."""

    def reads_at(self, timestamp: int) -> bool:
        """Whether the copy has every commit up to an allocated timestamp, on each key that it `knows`."""
        if timestamp > self._proven or self._offers:
            self._prove()
        if timestamp > self._proven or timestamp < self._collected() or not self.is_usable:
            return False
        self.reads += 1
        return True

    def _prove(self) -> None:
        """Take the newest read index that the replica has applied."""
        offers, applied = self._offers, self._applied()
        count = len(offers)
        while count and offers[count - 1].index > applied:
            count -= 1
        if count:
            reached = self.reached = offers[count - 1]
            self._proven, self._pending = reached.timestamp, PendingKeys(reached.running, reached.footprints)
            self._missed_since_ns = 0
            del offers[:count]

    def note_miss(self, now_ns: int) -> None:
        """Forget a read index whose commits have long hidden keys. They may have ended, though the timestamp stays."""
        if self._pending.is_empty or not self.needs_read_index:
            return
        self._missed_since_ns = self._missed_since_ns or now_ns
        if now_ns - self._missed_since_ns >= HIDING_NS:
            self._proven, self.reached, self._missed_since_ns = 0, None, 0

    def offer(self, index: ReadIndex, hear: Callable[[int], None]) -> None:
        """Note a read index, if it tells more than the last one. While nobody commits, the timestamp stays.

        `hear` is that of the process's oracle.
        """
        hear(index.timestamp)  # a query without a snapshot scans just above the last one heard, and must fail here
        offers = self._offers
        last = offers[-1] if offers else self.reached
        if last is None or (index.timestamp, len(last.running)) > (last.timestamp, len(index.running)):
            offers.append(index)
            if len(offers) > OFFERS_MAX:
                del offers[0]

    def offer_for(self, timestamp: int) -> ReadIndex | None:
        """Return the oldest read index that would serve a timestamp once the replica has applied it."""
        for offer in self._offers:
            if offer.timestamp >= timestamp:
                return offer
        return None

    def lacks_proof(self, timestamp: int) -> bool:
        """Whether a read index, or the wait for one, would let the copy be read at a timestamp."""
        if timestamp <= self._proven or not self.needs_read_index:
            return False
        self._prove()
        return timestamp > self._proven and self.is_usable

    def try_newest(self, key: bytes) -> Entry | None:
        """Return the newest committed version of a key, if that is known without a timestamp. A follower never does."""
        return None

    @property
    def is_quiet(self) -> bool:
        return self._pending.is_empty

    def knows(self, key: bytes, timestamp: int) -> bool:
        return not self._pending.hides(key, timestamp)

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        return not self._pending.hides_span(start, end, timestamp)


class OwnCopy(Copy):
    """A follower in this process."""

    def __init__(self, node: NodeId, replica: Replica) -> None:
        machine = replica.machine
        super().__init__(node, machine.engine, machine.cache, machine.gaps)
        self.machine = machine
        self._state = ShardReader(replica)

    @property
    def is_usable(self) -> bool:
        return self._state.is_current()

    def _applied(self) -> int:
        return self.machine.applied

    def _collected(self) -> int:
        return self.machine.collected
