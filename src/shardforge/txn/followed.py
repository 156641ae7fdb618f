"""A shard for stale reads, on a replica that goes on applying: what is read is all there, or refused.

Its leader removes versions (`Collect`, `Clear`) that are of no use to readers from the replica's `kept_from` on. So a
reader below that is refused (72000) when it opens something, and goes on with what it has open. A replica that was
split, merged, replaced or removed is another one (57P03).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import NodeId, ShardId, Timestamp
from shardforge.shard.application import Prepared, nothing_prepared
from shardforge.shard.command import Command, Outcome
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.host import Host
from shardforge.shard.pending import PendingCommit
from shardforge.shard.proposals import Done
from shardforge.shard.replica import Replica
from shardforge.shard.router import Router
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import ABSENT, CacheMemory, Entry, NewestCache
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.locks import LockTable
from shardforge.txn.participant import Participant
from shardforge.txn.shards.shardmap import load_rows, sticky_of

CACHE_BYTES = 4 << 20

T = TypeVar("T")


def holds_all(host: Host) -> bool:
    """Whether every key's shard has a replica here, with a state in it that can be read."""
    return host.whole and all(replica.applied and replica.damage is None for replica in host.live)


def too_old() -> QueryError:
    """72000: what a reader at its timestamp needs may have been removed."""
    return QueryError(
        "snapshot too old",
        "72000",
        detail="Row versions of that time may have been removed.",
        hint="Run the transaction again. Old row versions are kept for storage.gc_retention_sec.",
    )


def being_replaced(shard: ShardId) -> ConsensusError:
    """57P03: this node is about to have another replica of the shard."""
    return ConsensusError(f"shard {shard} is being replaced on this node", hint="Try again in a moment.")


class FrozenReplica:
    """A replica as its readers at one timestamp see it: nothing is under way, and nothing is taken."""

    def __init__(self, replica: Replica) -> None:
        self.id = replica.id
        self.descriptor: ShardDescriptor = replica.descriptor
        self.engine = replica.engine
        self.cache = NewestCache(CacheMemory(CACHE_BYTES))
        self.gaps = Gaps()
        self.prepared: Prepared = nothing_prepared
        self.lead: NodeId | None = None
        self.members = replica.members
        self.size_bytes = replica.size_bytes
        self.led_term = 1
        self.index = replica.applied
        self.failure: Exception | None = None

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Refuse."""
        done(Outcome.REFUSED)

    def defer(self, command: Command, done: Done) -> None:
        """Refuse."""
        done(Outcome.REFUSED)


class FollowedShard(Participant):
    """A shard as readers at closed timestamps see it on a replica that goes on applying."""

    __slots__ = ("_descriptor", "_host", "_source")

    def __init__(self, host: Host, replica: Replica, locks: LockTable) -> None:
        frozen = FrozenReplica(replica)
        frozen.lead = replica.lead
        super().__init__(frozen, locks)
        self._host = host
        self._source = replica
        self._descriptor = replica.descriptor

    @property
    def current(self) -> bool:
        """Whether the replica still is what it was when this was made: not split, merged, replaced or removed since."""
        source = self._source
        return source.descriptor is self._descriptor and not source.installing and self._host.find(source.id) is source

    @property
    def kept_from(self) -> Timestamp:
        """Readers below it may miss what was removed."""
        return self._source.kept_from

    @property
    def applied(self) -> int:
        """The last entry that the replica applied."""
        return self._source.applied

    def engine_at(self, timestamp: Timestamp) -> Engine:
        """The engine, for what a reader at `timestamp` opens before it yields. Raises 57P03, 72000."""
        if not self.current:
            raise being_replaced(self._source.id)
        if timestamp < self.kept_from:
            raise too_old()
        return self._source.engine

    def whole(self, rows: Iterator[T]) -> Iterator[T]:
        """The rows; where files are damaged, 57P03: another node answers."""
        try:
            yield from rows
        except DamageError as error:
            raise being_replaced(self._source.id) from error

    def entry_at(self, key: bytes, timestamp: Timestamp) -> Entry:
        """The newest version at or before `timestamp`; (0, None) if there is none."""
        engine, cache = self.engine_at(timestamp), self._source.cache
        found = cache.get(key)
        try:
            if found is None:
                newest = mvcc.newest(engine, key)
                found = ABSENT if newest is None else (newest.timestamp, newest.value)
                cache.fill(key, found, cache.writes)
            if found[0] > timestamp:
                version = mvcc.version_at(engine, key, timestamp)
                found = ABSENT if version is None else (version.timestamp, version.value)
        except DamageError as error:
            raise being_replaced(self._source.id) from error
        return found

    def read_now(self, key: bytes, timestamp: Timestamp) -> bytes | None:
        """The value as of `timestamp`."""
        return self.entry_at(key, timestamp)[1]

    def visible(self, key: bytes, timestamp: Timestamp) -> PendingCommit | None:
        """No commit under way is of any interest below a closed timestamp."""
        return None

    @property
    def gaps(self) -> Gaps:
        """Those of the replica, which keeps them true."""
        return self._source.gaps

    def open_scan(self, start: bytes, end: bytes, timestamp: Timestamp, *, reverse: bool) -> Iterator[Pair]:
        """(key, value) in key order, or against it, of the state at this call."""
        return self.whole(super().open_scan(start, end, timestamp, reverse=reverse))

    async def replaced(self, damage: DamageError) -> None:
        """Raise 57P03: another node answers."""
        raise being_replaced(self._source.id) from damage

    def open_keys(self, start: bytes, end: bytes, timestamp: Timestamp) -> Iterator[bytes]:
        """The engine's keys of a span of versions, of the state at this call."""
        return self.whole(self.engine_at(timestamp).keys(start, end))


class PastStore:
    """Every shard of a node for stale reads; the map follows its splits and merges."""

    coordinator: Coordinator

    def __init__(self, host: Host, node: NodeId) -> None:
        """Raises ConsensusError 57P03 when not every shard is here."""
        if not holds_all(host):
            raise ConsensusError(f"node {node} does not hold all shards")
        self._host = host
        self._locks = LockTable()
        self.router: Router[Participant] = Router(self._shards())
        host.listen_to_splits(self._on_reshaping)
        host.listen_to_merges(self._on_reshaping)

    def _shards(self) -> Iterable[FollowedShard]:
        return [FollowedShard(self._host, replica, self._locks) for replica in self._host.live]

    def _followed(self) -> Iterator[FollowedShard]:
        for shard in self.router.shards:
            assert isinstance(shard, FollowedShard), "the router has no others"
            yield shard

    @property
    def whole(self) -> bool:
        """Whether this node still holds every shard."""
        return holds_all(self._host)

    def readable(self) -> bool:
        """Whether the router leads to replicas as they are; it is made again where they have changed."""
        if all(shard.current for shard in self._followed()):
            return True
        if not self.whole or any(replica.installing for replica in self._host.live):
            return False
        self.router.replace(self._shards())
        return True

    def _on_reshaping(self, *_replicas: Replica) -> None:
        """A split or a merge: what was found in one shard is another's from here on, at every earlier timestamp too."""
        if self._host.whole:
            self.router.replace(self._shards())

    @property
    def sticky(self) -> set[ShardId]:
        """The shards that begin where somebody wanted it, as far as it is written down here."""
        return sticky_of(load_rows(self._host.meta.engine).values())

    def metrics(self) -> dict[str, int | float | dict[ShardId, int]]:
        """Metrics for monitoring."""
        return {"transactions_active": self.coordinator.active}

    async def end(self) -> None:
        """Stop to follow the shards."""
        self._host.unlisten_to_splits(self._on_reshaping)
        self._host.unlisten_to_merges(self._on_reshaping)
