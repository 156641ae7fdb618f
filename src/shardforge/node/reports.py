"""The report that a node gives the leading node, and the other messages of the cluster's controller.

Every message is a msgspec array with room to grow at its end; what cannot be read is refused, never guessed.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import ConfState
from shardforge.shard.host import Host
from shardforge.storage.space import Pressure, Space
from shardforge.txn.shards.shardmap import NOBODY


class ShardReport(msgspec.Struct, frozen=True, array_like=True):
    """One replica, as its node sees it."""

    shard: ShardId
    term: int
    lead: NodeId
    """0: none is known."""
    applied: int
    last: int
    members: ConfState
    bytes: int = 0
    failure: str = ""
    match: dict[NodeId, int] = {}
    """A leader's: what each other member has acknowledged."""
    changing: bool = False
    """A leader's: whether a membership change may be under way."""


class NodeReport(msgspec.Struct, frozen=True, array_like=True):
    """One node, as it sees itself."""

    node: NodeId
    address: str
    version: str
    serving: bool
    shards: list[ShardReport]
    lag_ms: float = 0.0
    locality: str = ""
    damaged: dict[ShardId, str] = {}
    """Shards whose replicas there are damaged, also those that could not be opened and are not in `shards`."""
    pressure: int = 0
    """How full the disk is, as a `Pressure`."""
    free_bytes: int = 0
    disk_bytes: int = 0
    repaired: list[str] = []
    """Damage on its disk that cost nothing, since it started."""

    @property
    def space(self) -> Space:
        """The room on the disk."""
        return Space(Pressure(self.pressure), self.free_bytes, self.disk_bytes)


class AddressBook(msgspec.Struct, frozen=True, array_like=True):
    """The members and their addresses, as the leading node has them. The version grows within a meta shard's term."""

    version: int
    serving: NodeId
    nodes: list[tuple[NodeId, str]]
    observers: list[NodeId] = []
    """The nodes that never vote."""
    term: int = 0
    """The term in which the leading node leads the meta shard. A book of an older term is out of date."""

    @property
    def age(self) -> tuple[int, int]:
        """The larger, the newer."""
        return self.term, self.version


class Drop(msgspec.Struct, frozen=True, array_like=True):
    """A replica that its group removed by the entry at `index`; one that has applied more was added again."""

    shard: ShardId
    index: int
    heir: ShardId = NOBODY
    """The shard that it became a part of, whatever it has applied."""


T = TypeVar("T")

_encoder = msgspec.msgpack.Encoder()


def pack(value: object) -> bytes:
    """A message as a call's body or answer."""
    return _encoder.encode(value)


def unpack(data: bytes, kind: type[T]) -> T:
    """A body or answer as a message. Raises NetworkError 08P01."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message between nodes cannot be read: {error}") from error


def report_of(host: Host, address: str, version: str, *, serving: bool, locality: str = "") -> NodeReport:
    """A node's present report."""
    shards = [
        ShardReport(
            replica.id,
            replica.term,
            replica.lead or NodeId(0),
            replica.applied,
            replica.last_index,
            replica.members,
            replica.size_bytes,
            str(replica.failure or replica.room.missing or ""),
            replica.followers() if replica.is_leader else {},
            replica.changing_members,
        )
        for replica in host.replicas
    ]
    damaged = {shard: damage.message for shard, damage in host.damaged().items()}
    lag_ms, repaired = host.lag_ms, list(host.repaired)
    return NodeReport(host.node, address, version, serving, shards, lag_ms, locality, damaged, *host.space, repaired)
