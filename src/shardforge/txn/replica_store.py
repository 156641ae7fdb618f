"""A node's own replicas, for reads at a timestamp that the leading node has given (`read_index`)."""

from __future__ import annotations

from itertools import islice

from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.shard.host import Host
from shardforge.storage.newest_cache import Entry
from shardforge.txn.coordinator import Isolation
from shardforge.txn.followed import FollowedShard, PastStore
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.standby import FixedOracle, NoGarbage, NoLease, StandbyCoordinator
from shardforge.txn.transaction import Transaction
from shardforge.txn.writes import WriteBuffer


class ReplicaTransaction(Transaction):
    """One statement that reads this node's replicas. It holds nothing, so nobody need end it."""

    __slots__ = ()

    def newest_now(self, key: bytes) -> Entry | None:
        """The version that it sees."""
        own = self.writes.values
        if own and key in own:
            return 0, own[key]
        shard = self._coordinator.router.shard_of(key)
        assert isinstance(shard, FollowedShard), "the router has no others"
        return shard.entry_at(key, self.snapshot)

    def newest_span_now(
        self, start: bytes, end: bytes, limit: int, *, reverse: bool
    ) -> list[tuple[bytes, bytes]] | None:
        """Up to `limit` rows of a span that it sees; None where its transaction has written any of them."""
        if self.writes.touches(start, end):
            return None
        shard, _, high = self._coordinator.router.part(start, end)
        if high < end:
            return None
        found = shard.open_scan(start, end, self.snapshot, reverse=reverse, run_preemptible=True)
        return [(key, value) for key, _, value in islice(found, limit)]


class ReplicaStore(PastStore):
    """Every shard of a node, for reads at timestamps that others give."""

    def __init__(self, host: Host, node: NodeId) -> None:
        """Raises ConsensusError 57P03 when not every shard is here."""
        super().__init__(host, node)
        oracle = FixedOracle(Timestamp(0))
        self.coordinator = StandbyCoordinator(node, self.router, oracle, Snapshots(), NoGarbage(), NoLease())

    def begin(self, timestamp: Timestamp, own: WriteBuffer | None) -> Transaction:
        """Begin a transaction for one statement that reads at `timestamp`, and sees its transaction's own writes."""
        transaction = ReplicaTransaction(self.coordinator, TxnId(0), Isolation.REPEATABLE_READ, read_only=True)
        transaction.snapshot = timestamp
        if own is not None:
            transaction.writes = own
        return transaction
