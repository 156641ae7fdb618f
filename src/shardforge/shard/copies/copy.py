"""Defines the base class of local copies, and the reader for a follower in this process.

A *copy* is a replica on this machine that serves reads instead of the leader. To read a follower at a timestamp, the
process asks the leader for a *read index*: a log index that covers all commits up to that timestamp, plus the commits
that are still pending. The follower can serve the read once it has applied that index. Keys with pending commits must
still be read from the leader (rule R10).
"""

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
"""The number of unapplied read indexes to keep.

Under load a follower never reaches the newest read index, so it needs the older ones too.
"""
REFETCH_AFTER_NS: Final = 100_000_000
"""A read index is fetched again once its pending commits have kept readers from using the copy for this long."""


class Copy(VersionReader):
    """A reader for a replica on this machine. It is valid for one tenure of the shard."""

    def __init__(self, owner: NodeId, readable: Readable, cache: NewestCache, gaps: Gaps) -> None:
        super().__init__(readable, cache, gaps)
        self.owner = owner
        """The node that has the replica."""
        self.reads = 0
        """The number of reads served."""
        self.reached: ReadIndex | None = None
        """The newest read index that the replica is known to have applied."""
        self._proven = 0
        """The replica has every commit up to this timestamp, except for those of `_pending`."""
        self._pending = PendingKeys((), {})
        self._missed_since_ns = 0
        """When a reader first could not use the copy under the current read index, or 0."""
        self._read_indexes: list[ReadIndex] = []
        """Later read indexes that the replica is not yet known to have applied, oldest first."""

    @property
    @abstractmethod
    def is_usable(self) -> bool:
        """Whether the copy can be read at all."""

    @property
    def needs_read_index(self) -> bool:
        """Whether the copy needs a read index from the leader before it can be read."""
        return True

    @abstractmethod
    def _applied(self) -> int:
        """Return the last entry that the replica has applied."""

    @abstractmethod
    def _collected(self) -> int:
        """Return the timestamp below which versions may be missing."""

    def reads_at(self, timestamp: int) -> bool:
        """Whether the copy has every commit up to an allocated timestamp, for each key that `knows` accepts."""
        if timestamp > self._proven or self._read_indexes:
            self._prove()
        if timestamp > self._proven or timestamp < self._collected() or not self.is_usable:
            return False
        self.reads += 1
        return True

    def _prove(self) -> None:
        """Advance to the newest read index that the replica has applied."""
        offers, applied = self._read_indexes, self._applied()
        count = len(offers)
        while count and offers[count - 1].index > applied:
            count -= 1
        if count:
            reached = self.reached = offers[count - 1]
            self._proven, self._pending = reached.timestamp, PendingKeys(reached.running, reached.footprints)
            self._missed_since_ns = 0
            del offers[:count]

    def note_miss(self, now_ns: int) -> None:
        """Record a read that could not use the copy. Drop the read index if such misses have lasted `REFETCH_AFTER_NS`.

        The pending commits that the index lists may have ended by now. Ending a commit allocates no timestamp, so
        nothing else would cause a new index to be fetched.
        """
        if self._pending.is_empty or not self.needs_read_index:
            return
        self._missed_since_ns = self._missed_since_ns or now_ns
        if now_ns - self._missed_since_ns >= REFETCH_AFTER_NS:
            self._proven, self.reached, self._missed_since_ns = 0, None, 0

    def offer(self, index: ReadIndex, hear: Callable[[int], None]) -> None:
        """Record a read index if it has a later timestamp than the previous one, or the same with fewer pending
        commits.

        The second case matters because the timestamp does not advance while nothing commits. `hear` reports the
        timestamp to this process's oracle.
        """
        # A query without a snapshot scans just above the newest timestamp that this process has seen. This copy must
        # refuse such a scan, so the process has to see the index's timestamp first.
        hear(index.timestamp)
        offers = self._read_indexes
        last = offers[-1] if offers else self.reached
        if last is None or (index.timestamp, len(last.running)) > (last.timestamp, len(index.running)):
            offers.append(index)
            if len(offers) > OFFERS_MAX:
                del offers[0]

    def read_index_for(self, timestamp: int) -> ReadIndex | None:
        """Return the oldest read index that would serve a timestamp once the replica has applied it."""
        for offer in self._read_indexes:
            if offer.timestamp >= timestamp:
                return offer
        return None

    def is_behind_read_index(self, timestamp: int) -> bool:
        """Whether the copy could serve `timestamp` only after fetching a read index or waiting to apply one."""
        if timestamp <= self._proven or not self.needs_read_index:
            return False
        self._prove()
        return timestamp > self._proven and self.is_usable

    def try_newest(self, key: bytes) -> Entry | None:
        """Return a key's newest committed version if it is known without a timestamp.

        A follower always returns None.
        """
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
