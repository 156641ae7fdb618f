"""Answers other nodes that fetch the state of a replica here: one that a snapshot has announced, or the present one."""

from __future__ import annotations

from collections.abc import Callable

from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Network
from shardforge.rpc.calls import unpack
from shardforge.shard.replica.replica import Replica
from shardforge.shard.snapshot.transfer import METHOD, PRESENT, Pull, SnapshotCounters


class States:
    """Serves the states of one node's replicas."""

    def __init__(self, network: Network, find: Callable[[ShardId], Replica | None], counters: SnapshotCounters) -> None:
        self._find = find
        self._counters = counters
        network.serve(METHOD, self._on_pull)
        network.serve(PRESENT, self._on_present)

    def _found(self, shard: ShardId) -> Replica:
        replica = self._find(shard)
        if replica is None:
            raise StorageError(f"shard {shard} is not here", "55000")
        return replica

    async def _on_pull(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, Pull)
        piece, last = await self._found(pull.shard).machine.snapshot_piece(pull.pin, pull.after, sender)
        self._counters.sent_bytes += len(piece)
        self._counters.sent += last
        return piece

    async def _on_present(self, _sender: NodeId, body: bytes) -> bytes:
        replica = self._found(ShardId(int(body)))
        if not replica.is_whole:
            raise StorageError(f"shard {replica.id} is not whole here", "55000")
        return replica.machine.pin_state()
