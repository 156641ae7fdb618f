"""The nodes of a cluster as rows of the meta shard, and who may become one or cease to be.

A node's id is given once and never again, also when the node has left: its record stays, as `left`. A newcomer is known
by the token of its request, so that a request that is repeated, because its answer was lost, gets the same id. Nobody
goes unless those that stay, and answer now, are a majority of the voters that there will be then. Voters
are counted by machines.
PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from shardforge.cluster.liveness import Sight
from shardforge.encoding.keys import meta_key
from shardforge.errors import ConsensusError, QueryError, StorageError
from shardforge.ids import NodeId
from shardforge.versions import OLDEST, ClusterVersion, knows

ACTIVE = "active"
DRAINING = "draining"
"""The node's replicas are being moved away; then it has left."""
LEFT = "left"


class Member(msgspec.Struct, frozen=True):
    """One node. `address` is where the others reach it, as "host:port"."""

    id: NodeId
    address: str
    state: str = ACTIVE
    token: str = ""
    version: str = ""
    joined_us: int = 0
    observer: bool = False
    """An observer's replicas never vote."""
    locality: str = ""
    """Where it stands, as tags from the widest place to the narrowest: "zone=a,host=h1"."""
    machine: NodeId | None = None
    """The first process of its machine, if it is a further one (`processes.py`)."""
    process: int = 1
    """The number of the process on its machine."""
    left_of: int = 0
    """How many machines the cluster had when this node was taken out."""
    name: str = ""
    """See `names.py`."""

    @property
    def first(self) -> NodeId:
        """The first process of its machine, which may be this node."""
        return self.machine or self.id

    @property
    def may_vote(self) -> bool:
        """Whether replicas that vote belong on it."""
        return self.state == ACTIVE and not self.observer


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Member)

MEMBERS_START = meta_key("node")
"""The common beginning of all members' keys."""


def member_key(node: NodeId) -> bytes:
    """Where a member's row is."""
    return meta_key("node", node)


def encode_member(member: Member) -> bytes:
    """A member as its row's value."""
    return _encoder.encode(member)


def decode_member(value: bytes) -> Member:
    """A row's value as a member."""
    return _decoder.decode(value)


def present(members: Iterable[Member]) -> list[Member]:
    """The members that have not left, by id."""
    return sorted((m for m in members if m.state != LEFT), key=lambda member: member.id)


def machine_count(members: Iterable[Member]) -> int:
    """The number of machines that these members run on, without observers."""
    return len({member.first for member in members if not member.observer})


def machines_ever(members: Collection[Member]) -> int:
    """The most machines that the cluster has had at a time. It is not healthy with fewer copies than it had then."""
    staying = machine_count(member for member in members if member.state == ACTIVE)
    return max([staying, *(member.left_of for member in members)])


def taken_out(members: Collection[Member], member: Member) -> list[Member]:
    """The records of a node that is to leave, and of its machine's further processes."""
    most = machines_ever(members)
    return [replace(one, state=DRAINING, left_of=most) for one in (member, *further(members, member.id))]


def like_its_machine(member: Member, members: Iterable[Member]) -> Member:
    """A further process is an observer exactly if its first one is. Rows of earlier versions say that all are."""
    first = next((one for one in members if one.id == member.machine), member)
    return replace(member, observer=first.observer)


def further(members: Iterable[Member], machine: NodeId) -> list[Member]:
    """The further processes of the machine whose first one is this node."""
    return [member for member in present(members) if member.machine == machine]


def superseded(members: Iterable[Member], newcomer: Member) -> list[Member]:
    """The members whose place a new process of their machine takes: it has their number, so their folder is gone.

    They are drained like any node. So one that has the only replica of a shard stays a member until its folder is back.
    """
    others = further(members, newcomer.machine) if newcomer.machine else []
    return [member for member in others if member.process == newcomer.process and member.id != newcomer.id]


def former_selves(members: Iterable[Member], newcomer: Member) -> list[Member]:
    """The members at whose address a new machine was found: it has lost its disk."""
    there = [one for one in present(members) if one.address == newcomer.address and one.id != newcomer.id]
    return [] if newcomer.machine else [one for one in there if not one.machine]


def odd(count: int) -> int:
    """The largest odd number up to this one; 0 below 1."""
    return max(0, count - (count % 2 == 0))


def admit(
    members: Sequence[Member],
    token: str,
    address: str,
    version: str,
    wanted: int,
    now_us: int,
    *,
    observer: bool = False,
    locality: str = "",
    machine: NodeId | None = None,
    process: int = 1,
    needed: ClusterVersion = OLDEST,
) -> Member:
    """The record of a node that asks to join; an earlier one when the request was repeated.

    Raises: StorageError F0000 when the node has left or the id that it wants was given before, ConsensusError 55000
    when its release does not know the cluster version that is `needed`.
    """
    if not knows(version, needed):
        raise ConsensusError(
            f"the node's release is too old for this cluster, which has version {needed.label}",
            "55000",
            hint=f"Install release {needed.label} or newer.",
        )
    for member in members:
        if token and member.token == token:
            if member.state == LEFT:
                raise StorageError(
                    f"node {member.id} has left the cluster",
                    "F0000",
                    hint="Join again with an empty data directory.",
                )
            return replace(member, address=address, version=version, locality=locality)
    taken = {member.id for member in members}
    if wanted in taken:
        raise StorageError(
            f"node id {wanted} was given to another node",
            "F0000",
            hint="Leave cluster.node_id at 0, and the cluster chooses one.",
        )
    chosen = wanted or max(taken, default=0) + 1
    # A process that starts while its machine leaves would get replicas, and then stop with the machine.
    state = DRAINING if any(one.id == machine and one.state != ACTIVE for one in members) else ACTIVE
    member = Member(NodeId(chosen), address, state, token, version, now_us, observer, locality, machine, process)
    return like_its_machine(member, members)


def drained(members: Sequence[Member], node: NodeId, factor: int, alive: Collection[NodeId]) -> Member:
    """The record of a node that is to leave. A first process takes its machine along.

    Raises: QueryError 42704, ConsensusError 55000.
    """
    member = _existing(members, node)
    if member.state != ACTIVE:
        return member
    rest = [m.id for m in members if m.id != node and m.may_vote and not m.machine]
    if not rest:
        raise ConsensusError(
            f"node {node} is the last one of the cluster that may vote",
            "55000",
            hint="Stop it instead; its data directory is the cluster.",
        )
    # The shards of a running node keep an even number of voters, so that their majority stays as large.
    wanted = min(len(rest), odd(min(factor, len(rest) + (node in alive))))
    answering = sum(other in alive for other in rest)
    if member.may_vote and 2 * answering <= wanted:
        raise ConsensusError(
            f"without node {node} too few nodes would answer: {answering} of {wanted} voters",
            "55000",
            hint="Start the nodes that are down, or add others, and try again.",
        )
    return replace(member, state=DRAINING)


def decommissioned(members: Sequence[Member], node: NodeId, factor: int, sight: Sight) -> Member:
    """The record of a node that will not come back.

    Raises: QueryError 42704, ConsensusError 55006 unless it is known to be silent, 55000 as for one that leaves.
    """
    member = _existing(members, node)
    if node not in sight.silent:
        raise ConsensusError(
            f"node {node} is alive, or was a moment ago",
            "55006",
            hint=f"Use: shardforge cluster leave --node {node}",
        )
    return drained(members, member.id, factor, sight.alive)


def _existing(members: Sequence[Member], node: NodeId) -> Member:
    for member in members:
        if member.id == node and member.state != LEFT:
            return member
    raise QueryError(f"there is no node {node} in the cluster", "42704")
