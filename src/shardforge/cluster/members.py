"""Defines the membership rows in the meta shard, and the rules for joining and leaving.

A node id is never reused: the row of a node that has left remains, in state `left`. A joining node is identified by the
token in its request, so a retry after a lost response gets the same id. A node may leave only if the remaining nodes
that currently respond form a majority of the resulting voters. Voters are counted per machine.

A machine may run several processes, each of which is a node. All but its first are called "further" processes.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.encoding.keys import meta_key
from shardforge.errors import ConsensusError, QueryError, StorageError
from shardforge.ids import STAND_IN, NodeId
from shardforge.versions import OLDEST, ClusterVersion, knows

ACTIVE = "active"
DRAINING = "draining"
"""The node's replicas are being moved away. Its state then becomes `left`."""
LEFT = "left"


class Member(msgspec.Struct, frozen=True):
    """One node. `address` is the "host:port" at which other nodes reach it."""

    id: NodeId
    address: str
    state: str = ACTIVE
    token: str = ""
    version: str = ""
    joined_us: int = 0
    observer: bool = False
    """An observer's replicas never vote."""
    locality: str = ""
    """Its location, as tags from the widest failure domain to the narrowest: "zone=a,host=h1"."""
    machine: NodeId | None = None
    """For a further process, the first process of its machine (`processes.py`)."""
    process: int = 1
    """The number of the process on its machine, or `STAND_IN`."""
    left_of: int = 0
    """The peak number of machines in the cluster, as of this node's removal."""
    name: str = ""
    """See `names.py`."""

    @property
    def first(self) -> NodeId:
        """The first process of its machine, which may be this node."""
        return self.machine or self.id

    @property
    def is_stand_in(self) -> bool:
        """Whether it runs in the place of its machine's first process (`reserving.py`)."""
        return self.process == STAND_IN

    @property
    def may_vote(self) -> bool:
        """Whether the node is eligible to hold voting replicas."""
        return self.state == ACTIVE and not self.observer


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Member)

MEMBERS_START = meta_key("node")
"""The common prefix of all members' keys."""


def member_key(node: NodeId) -> bytes:
    """The key of a member's row."""
    return meta_key("node", node)


def encode_member(member: Member) -> bytes:
    """Encode a member as its row's value."""
    return _encoder.encode(member)


def decode_member(value: bytes) -> Member:
    """Decode a member from its row's value."""
    return _decoder.decode(value)


def present(members: Iterable[Member]) -> list[Member]:
    """The members that have not left, sorted by id."""
    return sorted((m for m in members if m.state != LEFT), key=lambda member: member.id)


def machine_count(members: Iterable[Member]) -> int:
    """The number of machines that these members run on, excluding observers."""
    return len({member.first for member in members if not member.observer})


def machines_ever(members: Collection[Member]) -> int:
    """The peak number of machines in the cluster.

    The health check expects as many copies of each shard as the cluster could hold at that size.
    """
    staying = machine_count(member for member in members if member.state == ACTIVE)
    return max([staying, *(member.left_of for member in members)])


def taken_out(members: Collection[Member], member: Member) -> list[Member]:
    """Return the rows that mark a node, and its machine's further processes, as draining."""
    peak = machines_ever(members)
    return [replace(one, state=DRAINING, left_of=peak) for one in (member, *further(members, member.id))]


def with_machine_observer_flag(member: Member, members: Iterable[Member]) -> Member:
    """Return the member with the observer flag of its machine's first process.

    The stored flag may be wrong, because earlier releases marked every further process as an observer.
    """
    first = next((one for one in members if one.id == member.machine), member)
    return replace(member, observer=first.observer)


def further(members: Iterable[Member], machine: NodeId) -> list[Member]:
    """The further processes of the machine whose first process is `machine`."""
    return [member for member in present(members) if member.machine == machine]


def superseded(members: Iterable[Member], newcomer: Member) -> list[Member]:
    """Return the members that a new process replaces: those on its machine that have the same process number.

    If their data directory still existed, the new process would have reused it instead of joining. They are drained
    like any node, so a member that has a shard's only replica stays until its directory is restored.
    """
    others = further(members, newcomer.machine) if newcomer.machine else []
    return [member for member in others if member.process == newcomer.process and member.id != newcomer.id]


def previous_at_address(members: Iterable[Member], newcomer: Member) -> list[Member]:
    """The members that had the same address as a newly joining machine, which has therefore lost its disk."""
    same_address = [one for one in present(members) if one.address == newcomer.address and one.id != newcomer.id]
    return [] if newcomer.machine else [one for one in same_address if not one.machine]


def odd(count: int) -> int:
    """The largest odd number that is at most `count`, or 0 if `count` is below 1."""
    return max(0, count - (count % 2 == 0))


def admit(
    members: Sequence[Member],
    token: str,
    address: str,
    version: str,
    requested_id: int,
    now_us: int,
    *,
    observer: bool = False,
    locality: str = "",
    machine: NodeId | None = None,
    process: int = 1,
    needed: ClusterVersion = OLDEST,
) -> Member:
    """Return the row for a node that requests to join. A retried request gets its existing row.

    Raises: StorageError F0000 if the node has left or its requested id was already assigned; ConsensusError 55000 if
    its release does not support the `needed` cluster version.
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
    if requested_id in taken:
        raise StorageError(
            f"node id {requested_id} was given to another node",
            "F0000",
            hint="Leave cluster.node_id at 0, and the cluster chooses one.",
        )
    chosen = requested_id or max(taken, default=0) + 1
    # Otherwise a process that starts while its machine is leaving would get replicas, then stop with the machine.
    state = DRAINING if any(one.id == machine and one.state != ACTIVE for one in members) else ACTIVE
    member = Member(NodeId(chosen), address, state, token, version, now_us, observer, locality, machine, process)
    return with_machine_observer_flag(member, members)


def drained(members: Sequence[Member], node: NodeId, factor: int, alive: Collection[NodeId]) -> Member:
    """Return the row of a node that starts to leave. Removing a first process removes its whole machine.

    Raises: QueryError 42704, ConsensusError 55000.
    """
    member = _existing(members, node)
    if member.state != ACTIVE:
        return member
    other_voters = [m.id for m in members if m.id != node and m.may_vote and not m.machine]
    if not other_voters:
        raise ConsensusError(
            f"node {node} is the last one of the cluster that may vote",
            "55000",
            hint="Stop it instead; its data directory is the cluster.",
        )
    # When a running node leaves, its shards may keep an even number of voters so that the quorum does not shrink.
    voter_count = min(len(other_voters), odd(min(factor, len(other_voters) + (node in alive))))
    responsive = sum(other in alive for other in other_voters)
    if member.may_vote and 2 * responsive <= voter_count:
        raise ConsensusError(
            f"without node {node} too few nodes would answer: {responsive} of {voter_count} voters",
            "55000",
            hint="Start the nodes that are down, or add others, and try again.",
        )
    return replace(member, state=DRAINING)


def decommissioned(members: Sequence[Member], node: NodeId, factor: int, sight: LivenessSnapshot) -> Member:
    """Return the row of a node that is permanently lost.

    Raises: QueryError 42704; ConsensusError 55006 unless the node is known to be silent, 55000 as in `drained`.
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
