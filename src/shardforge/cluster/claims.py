"""Which process is a node, when its data directory may have been copied (docs/internals/identity.md). PURE.

A *claim* is a number that grows each time a node's id is taken over at another address. Every member remembers the
highest claim of every other, and speaks with no process that has a lower one. The members that a process asks before it
takes over are its *witnesses*.

Invariant: a process votes under a new claim only after all nodes that vote beside it have made that claim durable.
Source: the promise of Paxos, and the recovery of Viewstamped Replication.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from shardforge.cluster.goal import nodes_of, voters_of
from shardforge.cluster.history import History
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.raft.messages import ConfState
from shardforge.shard.host.floors import Floor

LOT_BITS: Final = 32
"""The low bits of a claim are drawn by lot, so that two copies of one disk do not make the same claim."""


class Claims:
    """The claim of this process, and the highest one that it knows of each other node."""

    def __init__(self, run: str = "") -> None:
        self.run = run
        """A random text of this process. A copy that has the same claim differs by it."""
        self.own = 0
        self.born_us = 0
        """`Record.born_us`, which other clusters may ask for."""
        self.holds = True
        """Whether this process may speak as its node."""
        self.known: dict[NodeId, int] = {}
        self.on_higher: Callable[[NodeId], None] = lambda _node: None
        """Ends all connections with a node's former process."""

    def admit(self, node: NodeId, claim: int) -> bool:
        """Whether a process with this claim may speak as that node. If so, no lower claim may from now on."""
        known = self.known.get(node, 0)
        if claim > known:
            self.known[node] = claim
            self.on_higher(node)
        return claim >= known


class Record(msgspec.Struct, frozen=True):
    """What a data directory keeps about claims."""

    claim: int = 0
    address: str = ""
    """Where the claim was last used. Empty if that is not known."""
    files: str = ""
    """Names the very files with which it was used, as long as their machine runs. A copy has another name."""
    settled: bool = True
    """False while witnesses have yet to accept the claim."""
    floors: Mapping[ShardId, Floor] = {}
    known: Mapping[NodeId, int] = {}
    superseded: str = ""
    """Why the directory never starts again; empty if it may."""
    histories: Mapping[NodeId, History] = {}
    """Those of all members' disks. They wait for cluster version 0.7."""
    founded: bool = False
    """Whether the node has founded its cluster. Its identity says so only until it gives a shard away."""
    born_us: int = 0
    """When the node founded or joined its cluster, by its own clock. 0 if that is not known."""
    born_at: str = ""
    """The address that it was configured to advertise then, or else to listen on."""


class Account(NamedTuple):
    """How far one replica has come."""

    shard: ShardId
    members: ConfState
    applied: int
    term: int
    last: tuple[int, int]
    """The term and the index of its last entry."""
    counted: tuple[int, int] = (0, 0)
    """A leader's: the term and the index of the last entry that the node in question has acknowledged."""


class Inquiry(msgspec.Struct, frozen=True, array_like=True):
    """A process asks a witness about its own node."""

    cluster_id: str
    node: NodeId
    run: str
    address: str
    claim: int
    moves: bool = False
    """Whether it needs the witness's accounts."""
    takes_over: bool = False
    """Whether the witness is to accept the claim. Otherwise the question changes nothing."""


class Testimony(msgspec.Struct, frozen=True, array_like=True):
    """A witness's answer."""

    witness: NodeId
    holds: bool
    """False if the witness is taking over its own id."""
    claim: int
    """The highest claim to the asker's id."""
    address: str
    """Where the witness takes the asker's node to be."""
    rival: str
    """The address at which another process has just answered for that node; empty if none has."""
    members: list[NodeId]
    addresses: list[str]
    """Where further witnesses may be."""
    accounts: list[Account]


def claim_above(claims: Iterable[int], lot: int) -> int:
    """A claim that is higher than all of these."""
    return ((max(claims) >> LOT_BITS) + 1) << LOT_BITS | lot


def objection(node: NodeId, claim: int, testimonies: Iterable[Testimony], restored_at: str = "") -> str:
    """Why a process with this claim must stop for good; empty if it need not.

    A directory that is `restored_at` the address of a higher claim has replaced that claim's directory, and may go on.
    """
    for one in testimonies:
        if one.claim > claim and not (restored_at and one.address == restored_at):
            return f"a copy of this data directory has taken over as node {node}{one.rival and f', at {one.rival}'}"
        if one.rival:
            return runs_elsewhere(node, one.rival)
    return ""


def runs_elsewhere(node: NodeId, address: str) -> str:
    """The objection to a process whose node has answered at another's address."""
    return f"another process answers as node {node} at {address}, with a copy or the original of this data directory"


def lost_commits(node: NodeId, own: Iterable[Account], testimonies: Collection[Testimony]) -> str:
    """The objection to a copy that lacks commits of a shard whose only voter it is. It would elect itself."""
    ends = {one.shard: one.last[1] for one in own if voters_of(one.members) == {node}}
    for account in (account for one in testimonies for account in one.accounts):
        if account.applied > ends.get(account.shard, account.applied):
            return f"this data directory is an old copy of node {node}, and lacks commits of shard {account.shard}"
    return ""


def awaited(
    node: NodeId,
    own: Iterable[Account],
    testimonies: Collection[Testimony],
    members: Collection[NodeId],
    observers: Collection[NodeId] = (),
) -> set[NodeId]:
    """The witnesses without which a process cannot take over. `members` are those that its own disk names.

    It needs every voter of its shards: one that has not heard of the claim could form a majority with the original.
    The original may have joined a shard that only silent members know, so too few for one may stay silent.
    It needs some witness in any case, unless it is the cluster's only voter.
    """
    groups = _groups(own, testimonies)
    if not testimonies and groups.get(META_SHARD, ConfState()).voters != (node,):
        return set(members) - {node}
    if node in observers:
        return set()
    present = {member for one in testimonies for member in one.members} or set(members)  # a copy may name former ones
    silent = present - {node} - {one.witness for one in testimonies}
    beside = {voter for group in groups.values() if node in nodes_of(group) for voter in voters_of(group)}
    unknown = silent.difference(observers)
    if any(0 < len(group.voters) - 1 <= len(unknown) for group in groups.values()):
        beside |= unknown
    return beside & silent


def floors_of(
    node: NodeId,
    own: Collection[Account],
    testimonies: Collection[Testimony],
    has_entry: Callable[[ShardId, int, int], bool],
) -> dict[ShardId, Floor]:
    """The floors of a node's replicas, by witnesses that have accepted its claim.

    Each vote went to a voter, and each entry came from one or has to reach one. Where a leader counts on an entry that
    the copy lacks, the floor is a term higher. That ends the leader's term, and with it what it knows of its followers.
    """
    groups = _groups(own, testimonies)
    held = {one.shard for one in own} | {shard for shard, group in groups.items() if node in nodes_of(group)}
    floors: dict[ShardId, Floor] = {}
    for witness, account in ((one.witness, account) for one in testimonies for account in one.accounts):
        if (shard := account.shard) in held:
            before = floors.get(shard, Floor(0, 0, 0))
            misled = account.counted[1] > 0 and not has_entry(shard, *account.counted)
            last = account.last if witness in voters_of(groups[shard]) else (0, 0)  # no voter may have a learner's end
            floors[shard] = Floor(max(before.term, account.term + misled), *max(before[1:], last))
    return floors


def _groups(own: Iterable[Account], testimonies: Iterable[Testimony]) -> dict[ShardId, ConfState]:
    """The members of each shard, by the replica that has applied most."""
    accounts = [*own, *(account for one in testimonies for account in one.accounts)]
    return {account.shard: account.members for account in sorted(accounts, key=lambda account: account.applied)}
