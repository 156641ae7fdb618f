"""Decides which process owns a node id when the node's data directory may have been copied. PURE.

If a directory and its copy both ran as the same node, that node could vote twice in one Raft term. A *claim* prevents
this. It is a fencing number that increases each time a node's id is taken over at another address. Every member
remembers the highest claim of every other, and rejects any process with a lower one.

The members that a process consults before a takeover are its *witnesses*. Each responds with a `Testimony`, which holds
an `Account` (the Raft progress) of each of its replicas. These yield a *floor* for each of the process's replicas: the
highest term and log position that the previous process may have voted in or acknowledged. See
docs/internals/identity.md.

Invariant: a process votes under a new claim only after all other voters of its shards have persisted that claim.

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

RANDOM_BITS: Final = 32
"""The number of random low bits in a claim, which keep two copies of one disk from making the same claim."""


class Claims:
    """The claim of this process, and the highest known claim of each other node."""

    def __init__(self, run: str = "") -> None:
        self.run = run
        """A random id of this process, which distinguishes it from a copy with the same claim."""
        self.own = 0
        self.born_us = 0
        """`Record.born_us`, which nodes of other clusters may request."""
        self.holds = True
        """Whether this process currently owns its node id."""
        self.known: dict[NodeId, int] = {}
        self.on_higher: Callable[[NodeId], None] = lambda _node: None
        """A callback that closes all connections to a node's previous process."""

    def admit(self, node: NodeId, claim: int) -> bool:
        """Whether a process with this claim may act as `node`. If so, lower claims are rejected from now on."""
        known = self.known.get(node, 0)
        if claim > known:
            self.known[node] = claim
            self.on_higher(node)
        return claim >= known


class Record(msgspec.Struct, frozen=True):
    """The claim state that is persisted in a data directory."""

    claim: int = 0
    address: str = ""
    """The address at which the claim was last used. Empty if unknown."""
    files: str = ""
    """Identifies the physical files with which the claim was used, until the machine reboots. A copy has another id."""
    settled: bool = True
    """False until the witnesses have accepted the claim."""
    floors: Mapping[ShardId, Floor] = {}
    known: Mapping[NodeId, int] = {}
    superseded: str = ""
    """The reason why this directory must never start again, or empty if it may."""
    histories: Mapping[NodeId, History] = {}
    """The disk histories of all members. They require cluster version 0.7."""
    founded: bool = False
    """Whether the node founded its cluster. `NodeIdentity.founder` is cleared once the node gives up a shard."""
    born_us: int = 0
    """When the node founded or joined its cluster, by its own clock. 0 if unknown."""
    born_at: str = ""
    """The advertised address that it was configured with at that time, or else its listen address."""


class Account(NamedTuple):
    """The Raft progress of one replica, as reported during a takeover."""

    shard: ShardId
    members: ConfState
    applied: int
    term: int
    last: tuple[int, int]
    """The term and the index of its last entry."""
    counted: tuple[int, int] = (0, 0)
    """On a leader, the term and index of the last entry that the inquiring node has acknowledged."""


class Inquiry(msgspec.Struct, frozen=True, array_like=True):
    """A process's request to a witness about its own node id."""

    cluster_id: str
    node: NodeId
    run: str
    address: str
    claim: int
    moves: bool = False
    """Whether the process needs the witness's accounts."""
    takes_over: bool = False
    """Whether the witness should accept the claim. Otherwise the request has no side effects."""


class Testimony(msgspec.Struct, frozen=True, array_like=True):
    """A witness's response to an `Inquiry`."""

    witness: NodeId
    holds: bool
    """False if the witness is taking over its own id."""
    claim: int
    """The highest known claim to the inquiring node's id."""
    address: str
    """The address that the witness has on record for the inquiring node."""
    rival: str
    """The address at which another process has just responded as that node, or empty if none has."""
    members: list[NodeId]
    addresses: list[str]
    """Addresses at which more witnesses may be found."""
    accounts: list[Account]


def claim_above(claims: Iterable[int], random_bits: int) -> int:
    """Return a claim that is higher than all of these, with `random_bits` as its random bits."""
    return ((max(claims) >> RANDOM_BITS) + 1) << RANDOM_BITS | random_bits


def objection(node: NodeId, claim: int, testimonies: Iterable[Testimony], restored_at: str = "") -> str:
    """The reason why a process with this claim must stop permanently, or empty if there is none.

    If the directory was restored at the address of a higher claim (`restored_at`), it has replaced that claim's
    directory and may continue.
    """
    for one in testimonies:
        if one.claim > claim and not (restored_at and one.address == restored_at):
            return f"a copy of this data directory has taken over as node {node}{one.rival and f', at {one.rival}'}"
        if one.rival:
            return runs_elsewhere(node, one.rival)
    return ""


def runs_elsewhere(node: NodeId, address: str) -> str:
    """The reason to stop when another process has responded as the same node."""
    return f"another process answers as node {node} at {address}, with a copy or the original of this data directory"


def lost_commits(node: NodeId, own_accounts: Iterable[Account], testimonies: Collection[Testimony]) -> str:
    """Return the reason to stop if this copy is a shard's only voter but lacks some of its commits, otherwise "".

    Such a copy would elect itself, and the commits would be lost.
    """
    ends = {one.shard: one.last[1] for one in own_accounts if voters_of(one.members) == {node}}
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
    """Return the witnesses that must still respond before a takeover. `members` comes from the process's own disk.

    Every voter of the node's shards is required, because a voter that has not seen the claim could form a majority with
    the original process. Since the copy was made, the original may also have joined a shard that no response mentions,
    because all its other voters are silent. If there are enough silent members for that, they are required too. At
    least one witness is always required, unless the node is the cluster's only voter.
    """
    groups = _groups(own, testimonies)
    if not testimonies and groups.get(META_SHARD, ConfState()).voters != (node,):
        return set(members) - {node}
    if node in observers:
        return set()
    # Prefer the witnesses' member lists, because an old copy of the directory may list former members.
    present = {member for one in testimonies for member in one.members} or set(members)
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
    """Compute the floors of a node's replicas from the witnesses that have accepted its claim.

    The voters' accounts suffice, because every vote went to a voter, and every entry came from a voter or must reach
    one. If a leader has this node's acknowledgement of an entry that the copy lacks, the floor is one term higher. That
    ends the leader's term, and so discards its record of its followers' progress.
    """
    groups = _groups(own, testimonies)
    replica_shards = {one.shard for one in own} | {shard for shard, group in groups.items() if node in nodes_of(group)}
    floors: dict[ShardId, Floor] = {}
    for witness, account in ((one.witness, account) for one in testimonies for account in one.accounts):
        if (shard := account.shard) in replica_shards:
            before = floors.get(shard, Floor(0, 0, 0))
            lacks_acked_entry = account.counted[1] > 0 and not has_entry(shard, *account.counted)
            # A learner's last entry may be on no voter.
            last = account.last if witness in voters_of(groups[shard]) else (0, 0)
            floors[shard] = Floor(max(before.term, account.term + lacks_acked_entry), *max(before[1:], last))
    return floors


def _groups(own_accounts: Iterable[Account], testimonies: Iterable[Testimony]) -> dict[ShardId, ConfState]:
    """The membership of each shard, according to the replica with the highest applied index."""
    accounts = [*own_accounts, *(account for one in testimonies for account in one.accounts)]
    return {account.shard: account.members for account in sorted(accounts, key=lambda account: account.applied)}
