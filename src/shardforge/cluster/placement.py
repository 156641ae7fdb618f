"""Computes the goal of one shard: the nodes on which its voters and learners should be.

Every shard has `replication.factor` voters, each on a different machine, if there are enough machines. A machine holds
two replicas of a shard only briefly, during a move between two of its processes. The meta shard is placed only on the
first process of each machine. It has five voters if five machines can vote, because nothing can be served without it.

A node's locality lists its failure domains ("places" in the code) from the widest to the narrowest: "zone=a,host=h1".
Two nodes share the domains in the common prefix of their lists, and a node without tags shares none. A shard's
*crowding* counts the pairs of replicas that share a domain, level by level, widest first. Minimizing it means that
losing a widest domain costs as few votes as possible, and a majority only if that is unavoidable.

An existing voter stays unless its node is leaving, or is down and can be replaced. Crowding alone never removes a voter
here. Moves (`rebalance.py`) reduce crowding, a few at a time, because a change of tags affects all shards at once.

Invariant: no goal reduces the number of disks that must acknowledge a commit, unless the operator shrinks the cluster
(`View.fewest_voters`). A shard therefore has an even number of voters while one of its machines is missing. `goal.py`
has further invariants, which its `next_step` maintains for any goal.

PURE. Source: CockroachDB's allocator for the vocabulary. A greedy choice is optimal here, because the domains are
nested.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import copy
from typing import NamedTuple

from shardforge.cluster.goal import Goal, nodes_of, voters_of
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import ACTIVE, Member, machine_count, machines_ever, odd, present
from shardforge.cluster.reserving import reservations_of
from shardforge.cluster.usage import ProcessUse
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.raft.messages import ConfState

META_VOTERS = 5

Crowding = tuple[int, ...]
"""The number of replica pairs that share a failure domain at each level, widest first. Smaller is better."""


class ShardState(NamedTuple):
    """The state of one shard, as its leader reports it."""

    id: ShardId
    members: ConfState
    leader: NodeId | None = None
    size_bytes: int = 0
    load: float = 0.0
    """Requests per second."""
    own_share: float = 0.0
    """The fraction of the requests that come from the leader's own clients."""
    user: NodeId | None = None
    """The node that has consistently sent most of the requests."""
    occupied: bool = False
    """Whether a bulk load or a large transaction is in progress, which a leader change would abort."""
    shunned: frozenset[NodeId] = frozenset()
    """The voters that should not become leader, because they are unhealthy or recently gave up the leadership."""
    arrived: frozenset[NodeId] = frozenset()
    """The voters that recently received their replica, and must keep it for now."""
    copied_bytes: int = 0
    """The bytes received so far of the snapshots that its members are fetching."""


class Move(NamedTuple):
    """A move of a shard's voting replica from one node to another."""

    shard: ShardId
    source: NodeId
    target: NodeId


def places(locality: str) -> tuple[str, ...]:
    """Split a locality into its failure domains, widest first. Each is named by the tags up to its level."""
    tags = [tag.strip() for tag in locality.split(",") if tag.strip()]
    return tuple(",".join(tags[: depth + 1]) for depth in range(len(tags)))


class _FailureDomains(dict[NodeId, tuple[str, ...]]):
    """The failure domains of each node, padded to equal depth.

    Levels that a locality omits are unique to the machine.
    """

    def __init__(self, members: Sequence[Member]) -> None:
        super().__init__()
        named = [places(member.locality) for member in members]
        self.depth = max(map(len, named), default=0) + any(member.machine for member in members)
        for member, known in zip(members, named, strict=True):
            self[member.id] = known + (f"node={member.first}",) * (self.depth - len(known))

    def __missing__(self, node: NodeId) -> tuple[str, ...]:
        return (f"node={node}",) * self.depth


class View:
    """A snapshot of the cluster's nodes, with everything that placement needs to know about them."""

    def __init__(
        self,
        members: Iterable[Member],
        sight: LivenessSnapshot,
        factor: int,
        full: Collection[NodeId] = frozenset(),
        use: Mapping[NodeId, ProcessUse] | None = None,
        excluded: Collection[NodeId] = frozenset(),
        roomless: Collection[NodeId] = frozenset(),
        meta_voters: Collection[int] = (),
    ) -> None:
        """Classify the members for placement.

        `full` lists the nodes whose disks are full. They receive no new replicas, and lead no shard that another node
        can lead.

        `excluded` lists the nodes that are sick or behind cut links. They receive no new replicas either, and transfer
        their leaderships on their own.

        `roomless` lists the nodes that cannot open more files. They receive no new replicas, but keep leading.

        `meta_voters` is passed on to `reservations_of`.
        """
        members = list(members)
        known = present(members)
        active = [member for member in known if member.state == ACTIVE]
        self.known = frozenset(member.id for member in known)
        self.sight = sight
        self.use = use or {}
        self._copies = max(1, min(factor, machine_count(active)))
        self._expected_voters = odd(min(factor, machines_ever(members)))
        """The number of voters that shards have had, and should have again once missing machines are replaced."""
        self.factor = factor = odd(self._copies)
        """The number of voters of a new shard.

        With too few machines and an even count, the extra replica is a learner.
        """
        self._further = {member.id: member.machine for member in known if member.machine}
        self.able = frozenset(member.id for member in active if not member.observer)
        """The nodes that are eligible to hold voters."""
        self._first_processes = self.able.difference(self._further)
        self.up = self.able - sight.down
        self.excluded = frozenset(excluded)
        self.roomless = frozenset(roomless)
        self.ready = (self.able & sight.alive) - frozenset(full) - self.excluded
        """The nodes that a replica may be moved to."""
        self.reserved = self.able.intersection(reservations_of(members, meta_voters, self._copies).reserved)
        """The first processes that hold no data shards (`reserving.py`)."""
        self.carriers = self.ready - self.reserved or self.ready
        """The nodes over which data shards are spread."""
        self.observers = frozenset(member.id for member in active if member.observer)
        self.places = _FailureDomains(active)
        self._depth = self.places.depth
        self._wanted = frozenset(self.observers - sight.down)
        most = min(META_VOTERS, len(self._first_processes)) if machines_ever(members) >= META_VOTERS else factor
        self._meta_is_wider = 1 < factor < most and self._bears_loss(most) >= self._bears_loss(factor)
        """Whether the meta shard should have more than `factor` voters: five, or four while a machine is missing.

        It should if they survive the loss of every failure domain that `factor` voters survive.
        """
        self._meta_voters = most if self._meta_is_wider and most == META_VOTERS else factor
        counts = {factor, self._meta_voters, self._copies, most if self._meta_is_wider else factor}
        self.best = {count: self.crowding(choose(self, (), self.ready, count, {})) for count in counts}
        """The lowest achievable crowding for each number of voters."""

    def _bears_loss(self, count: int) -> list[bool]:
        """For each domain level, widest first: whether `count` optimally placed voters survive losing any one
        domain.
        """
        chosen: list[NodeId] = []
        for _ in range(count):  # not `choose`: the number of voters must not depend on which nodes respond
            chosen.append(min(self._first_processes - {*chosen}, key=lambda node: (self.crowd(node, chosen), node)))
        crowds = [self.crowd(node, chosen) for node in chosen]
        return [all(2 * (others + 1) < count for others in width) for width in zip(*crowds, strict=True)]

    def without_domains(self) -> View:
        """Return the view that placement would have if no two nodes shared a failure domain."""
        other = copy(self)
        other.places, other._depth, other.best = _FailureDomains(()), 0, dict.fromkeys(self.best, ())
        return other

    def voters_wanted(self, shard: ShardState) -> int:
        """The target number of voters. The meta shard grows to five only while five machines respond."""
        may_grow = len(self.ready & self._first_processes) >= META_VOTERS or len(shard.members.voters) > self.factor
        usual = self._meta_voters if shard.id == META_SHARD and may_grow else self.factor
        if len(shard.members.voters) <= usual:
            return usual
        return max(usual, min(self.fewest_voters(shard), len(self._first_processes)))

    def fewest_voters(self, shard: ShardState) -> int:
        """Return the fewest voters that the shard may shrink to without a smaller quorum.

        Three voters may shrink to two, as both need two acknowledgements. Likewise, five may shrink to four. An
        operator can go below that by lowering the factor, or by removing a running machine without replacing it.
        """
        machines = {self.machine_of(NodeId(node)) for node in shard.members.voters}
        expected = max(self._expected_voters, META_VOTERS if shard.id == META_SHARD and self._meta_is_wider else 0)
        fewest = min(len(machines), expected) // 2 * 2
        if (machines - self.able) & self.sight.alive:
            fewest = min(fewest, len(self._first_processes))
        return max(1, fewest)

    def can_spare_a_voter(self, shard: ShardState) -> bool:
        """Whether a corrupt voter can be removed now. If not, the shard must first add a voter or wait for a machine.

        A meta shard with four voters need not wait if no machine is missing, because it would wait forever.
        """
        count = len(shard.members.voters)
        return count > self.fewest_voters(shard) or count >= max(self._expected_voters, self.voters_wanted(shard))

    def copies_wanted(self, shard: ShardState) -> int:
        """The target number of replicas, excluding those on observers."""
        return max(self._copies, self.voters_wanted(shard))

    def machine_of(self, node: NodeId) -> NodeId:
        """The first process of a node's machine."""
        return self._further.get(node, node)

    def homes(self, shard: ShardState) -> frozenset[NodeId]:
        """Return the nodes that may vote in a shard.

        Only a machine's first process can hold the meta shard, because its other processes need that shard to join and
        to leave.
        """
        return self._first_processes if shard.id == META_SHARD else self.able

    def apart(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Keep only the first of these nodes from each machine, preserving their order."""
        found: dict[NodeId, NodeId] = {}
        for node in nodes:
            found.setdefault(self.machine_of(node), node)
        return list(found.values())

    def allows(self, shard: ShardState, source: NodeId, target: NodeId) -> bool:
        """Whether a move is legal: the target is eligible and has room, and its machine has no other replica."""
        if target in self.roomless:
            return False
        taken = {self.machine_of(node) for node in nodes_of(shard.members) - {source}}
        return target != source and target in self.homes(shard) and self.machine_of(target) not in taken

    def suits(self, shard: ShardState, source: NodeId, target: NodeId) -> bool:
        """Whether a move is legal and does not increase the shard's crowding."""
        rest = [NodeId(node) for node in shard.members.voters if node != source]
        return self.allows(shard, source, target) and self.crowd(target, rest) <= self.crowd(source, rest)

    def willing(self, holders: Collection[NodeId]) -> frozenset[NodeId]:
        """The nodes that respond and either hold the shard already or have room for it."""
        return frozenset(self.sight.alive) - self.roomless.difference(holders) if self.roomless else self.sight.alive

    def use_of(self, node: NodeId) -> ProcessUse:
        """How busy a node is."""
        return self.use.get(node, ProcessUse())

    def crowd(self, node: NodeId, others: Iterable[NodeId]) -> Crowding:
        """For each of the node's failure domains, the number of `others` that share it."""
        rows = [self.places[other] for other in others if other != node]
        counts = []
        for depth, domain in enumerate(self.places[node]):
            rows = [row for row in rows if row[depth] == domain]  # domains are nested
            counts.append(len(rows))
        return tuple(counts)

    def crowding(self, nodes: Collection[NodeId]) -> Crowding:
        """The crowding of replicas on these nodes."""
        totals = [0] * self._depth
        for depth in range(self._depth):
            column = [self.places[node][depth] for node in nodes]
            distinct = set(column)
            if len(distinct) == len(column):
                break  # then they share no narrower domain either
            counts = [column.count(domain) for domain in distinct]
            totals[depth] = sum(count * (count - 1) // 2 for count in counts)
        return tuple(totals)

    def is_fully_placed(self, shard: ShardState) -> bool:
        """Whether the shard needs no repair: all its voters and observers are present and up."""
        members = shard.members
        holders = nodes_of(members) - self.observers
        return (
            not members.voters_outgoing
            and len(members.voters) == self.voters_wanted(shard)
            and self.up.issuperset(members.voters)
            and self._wanted.issubset(members.learners)
            and len(holders) == len(self.apart(holders)) == self.copies_wanted(shard)
            and holders <= self.up
            and holders <= self.homes(shard)
        )


def choose(
    view: View,
    taken: Sequence[NodeId],
    candidates: Iterable[NodeId],
    count: int,
    node_bytes: Mapping[NodeId, int],
    holders: Collection[NodeId] = (),
    deprioritized: Collection[NodeId] = (),
) -> list[NodeId]:
    """Choose up to `count` nodes on distinct unused machines: least crowded, then least full, then lowest id.

    At equal crowding, a node that already holds the shard is preferred. A node that does not hold it, and is silent,
    sick or without room, ranks last. A `deprioritized` node ranks after fuller ones.
    """
    chosen = list(taken)
    machines = {view.machine_of(node) for node in taken}
    remaining = [node for node in candidates if view.machine_of(node) not in machines]

    def preference(node: NodeId) -> tuple[bool, Crowding, bool, bool, int, NodeId]:
        holds = node in holders
        is_unavailable = not holds and (node not in view.sight.alive or node in view.roomless | view.excluded)
        return is_unavailable, view.crowd(node, chosen), not holds, node in deprioritized, node_bytes.get(node, 0), node

    while remaining and len(chosen) < len(taken) + count:
        best = min(remaining, key=preference)
        remaining = [node for node in remaining if view.machine_of(node) != view.machine_of(best)]
        chosen.append(best)
    return chosen[len(taken) :]


def shard_goal(view: View, shard: ShardState, held: Mapping[NodeId, int], move: Move | None = None) -> Goal:
    """Compute one shard's goal. `held` has the bytes on each node after all changes in progress have finished.

    - `move` is honored only while the shard has all its voters, not counting the move's target.
    - A voter that is down keeps its vote until it can be replaced, because fewer voters would tolerate fewer failures.
      This applies only while the voters that are up outnumber those that are down.
    - Even a leaving voter keeps its vote if the quorum would be smaller without it.
    - A shard whose voters are all down gets an empty goal, because only they have its data.
    """
    members, factor, eligible = shard.members, view.copies_wanted(shard), view.homes(shard)
    voters, holders = voters_of(members), nodes_of(members)
    retained = _retained_voters(view, shard, factor, held)
    deprioritized = () if shard.id == META_SHARD else view.reserved
    up = retained + choose(view, retained, view.up & eligible, factor - len(retained), held, holders, deprioritized)
    lost = sorted(eligible & view.sight.down & holders, key=lambda n: (n not in voters, n))
    lost = view.apart(up + lost)[len(up) : factor]
    voting = up + [node for node in lost if node in voters]
    chosen = voting[: min(odd(len(voting)), max(0, 2 * len(up) - 1))]
    if not chosen or (voters and voters <= view.sight.down):
        return Goal(frozenset(), frozenset())
    if len(chosen) < (fewest := view.fewest_voters(shard)):
        chosen = view.apart(up + sorted(voters, key=lambda node: (node not in view.sight.alive, node)))[:fewest]
    complete = len(retained) == view.voters_wanted(shard)
    if complete and move is not None and move.source in chosen and move.target in view.up & eligible:
        moved = [node for node in up if node != move.source] + [move.target]
        if view.apart(moved) == moved:
            chosen, up = [node for node in chosen if node != move.source] + [move.target], moved
    observers = {node for node in view.observers if node not in view.sight.down or node in holders}
    return Goal(frozenset(chosen), frozenset(up + lost) - frozenset(chosen) | observers)


def _retained_voters(view: View, shard: ShardState, factor: int, node_bytes: Mapping[NodeId, int]) -> list[NodeId]:
    """The voters that can stay, preferring the incoming half of a joint configuration, and the leader within it."""
    members, leader = shard.members, shard.leader

    def preference(node: NodeId) -> tuple[bool, bool, NodeId]:
        return node not in view.sight.alive, node != leader, node

    up = view.up & view.homes(shard)
    incoming = view.apart(sorted(up & {NodeId(node) for node in members.voters}, key=preference))
    outgoing = sorted(up & voters_of(members) - set(incoming), key=preference)
    if len(incoming) <= factor:
        return view.apart(incoming + outgoing)[:factor]
    kept = [node for node in incoming if node == leader]
    for candidates in (view.sight.alive.intersection(incoming), incoming):
        kept += choose(view, kept, candidates, factor - len(kept), node_bytes, incoming)
    return kept
