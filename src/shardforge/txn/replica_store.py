"""A node's own replicas, for reads at a timestamp that the leading node has given (`read_index`)."""

from __future__ import annotations

from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.shard.host import Host
from shardforge.txn.coordinator import Isolation
from shardforge.txn.followed import PastStore
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.standby import FixedOracle, NoGarbage, NoLease, StandbyCoordinator
from shardforge.txn.transaction import Transaction
from shardforge.txn.writes import WriteBuffer


class ReplicaStore(PastStore):
    """Every shard of a node, for reads at timestamps that others give."""

    def __init__(self, host: Host, node: NodeId) -> None:
        """Raises ConsensusError 57P03 when not every shard is here."""
        super().__init__(host, node)
        oracle = FixedOracle(Timestamp(0))
        self.coordinator = StandbyCoordinator(node, self.router, oracle, Snapshots(), NoGarbage(), NoLease())

    def begin(self, timestamp: Timestamp, own: WriteBuffer | None) -> Transaction:
        """Begin a transaction for one statement that reads at `timestamp`, and sees its transaction's own writes.

        It holds nothing, so nobody need end it.
        """
        transaction = Transaction(self.coordinator, TxnId(0), Isolation.REPEATABLE_READ, read_only=True)
        transaction.snapshot = timestamp
        if own is not None:
            transaction.writes = own
        return transaction
