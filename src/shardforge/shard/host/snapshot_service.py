"""Serves a replica's state to other nodes, so that they can build or repair their own replica.

The receiver pulls the data (`shard/snapshot/fetch.py`), either as key-value pairs or as files. Each request names a
*pin*: a fixed state of the engine that this node retains for the transfer. The pin comes from a snapshot that Raft has
announced, or from a `PRESENT` request, which pins the current state.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Clock, Network
from shardforge.rpc.calls import pack, unpack
from shardforge.shard.replica.replica import Replica
from shardforge.shard.snapshot.transfer import (
    FILE_PIECE,
    LIST_FILES,
    METHOD,
    PLACE,
    PRESENT,
    TAKEN,
    Pull,
    PullFile,
    PullFiles,
    SnapshotCounters,
)


class SnapshotService:
    """Handles the snapshot transfer requests for one node's replicas."""

    def __init__(
        self, network: Network, clock: Clock, find: Callable[[ShardId], Replica | None], counters: SnapshotCounters
    ) -> None:
        self._clock = clock
        self._find = find
        self._counters = counters
        network.serve(METHOD, self._on_pull)
        network.serve(LIST_FILES, self._on_list)
        network.serve(PLACE, self._on_place)
        network.serve(FILE_PIECE, self._on_file_piece)
        network.serve(TAKEN, self._on_taken)
        network.serve(PRESENT, self._on_present)

    def _found(self, shard: ShardId) -> Replica:
        replica = self._find(shard)
        if replica is None:
            raise StorageError(f"this node has no replica of shard {shard}", "55000")
        return replica

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9

    async def _on_pull(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, Pull)
        piece, last = await self._found(pull.shard).machine.pins.piece(pull.pin, pull.after, sender, self._now())
        self._counters.sent_bytes += len(piece)
        self._counters.sent += last
        return piece

    async def _on_list(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, PullFiles)
        listed = pack(await self._found(pull.shard).machine.pins.files(pull.pin, pull.kind, sender, self._now()))
        self._counters.sent_bytes += len(listed)
        return listed

    async def _on_place(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, PullFiles)
        return os.fsencode(self._found(pull.shard).machine.pins.place(pull.pin, sender, self._now()))

    async def _on_file_piece(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, PullFile)
        pins = self._found(pull.shard).machine.pins
        piece = await pins.file_piece(pull.pin, pull.name, pull.offset, sender, self._now())
        self._counters.sent_bytes += len(piece)
        return piece

    async def _on_taken(self, sender: NodeId, body: bytes) -> bytes:
        pull = unpack(body, PullFiles)
        self._found(pull.shard).machine.pins.taken(pull.pin, sender, self._now())
        self._counters.sent += 1
        return b""

    async def _on_present(self, _sender: NodeId, body: bytes) -> bytes:
        replica = self._found(ShardId(int(body)))
        if not replica.is_whole:
            raise StorageError(f"this node has no healthy replica of shard {replica.id}", "55000")
        return replica.machine.pin_state()
