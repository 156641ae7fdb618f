"""Where the replicas of one shard belong: what breaks a rule, what is better, and the goal that follows.

Every shard has `replication.factor` voters, each on another machine, as far as there are machines. Only a move between
two processes of a machine has two replicas there for a moment. The meta shard stays with first processes, and has five
voters where five machines can vote, because nothing is served without it.
A node's locality is a list of tags from the widest to the narrowest place
("zone=a,host=h1"); two nodes share as much as their lists begin alike, and a node without tags shares nothing.
Replicas are *crowded* where pairs of them share a place, counted place by place, the widest first: so losing the
widest place costs as few votes as possible, and a majority only where nothing else is possible.
Who votes already goes on, unless it leaves, or is down and another can take its place. Being crowded is no reason to
drop a voter here: that is repaired by moves (`rebalance.py`), a few at a time, because new tags concern all shards.
Invariant: no goal lets fewer disks acknowledge a commit than do now, unless the operator shrinks the cluster
(`View.fewest_voters`). So a shard has an even number of voters while one of its machines is missing.
Further invariants are in `goal.py`, whose `next_step` carries out one goal as well as another.
PURE. Source: CockroachDB's allocator for the vocabulary; greedy choice is best here, as places are nested.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from shardforge.cluster.goal import Goal, nodes_of, voters_of
from shardforge.cluster.liveness import Sight
from shardforge.cluster.members import ACTIVE, Member, machine_count, machines_ever, odd, present
from shardforge.cluster.processes import RESERVING_PROCESSES
from shardforge.cluster.usage import ProcessUse
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.raft.messages import ConfState

META_VOTERS = 5

Crowding = tuple[int, ...]
"""Pairs that share a place of each width, the widest first; the smaller the better."""


class ShardState(NamedTuple):
    """One shard, as its leader knows it."""

    id: ShardId
    members: ConfState
    leader: NodeId | None = None
    size_bytes: int = 0
    load: float = 0.0
    """Requests a second."""
    own_share: float = 0.0
    """The share of them that the leader's own clients send."""
    user: NodeId | None = None
    """The node that has sent most of them for a while."""
    occupied: bool = False
    """Whether a load or a large transaction is under way, which a change of the leader would end."""
    shunned: frozenset[NodeId] = frozenset()
    """The voters that should not become its leader: their replica has a problem, or they gave it away lately."""
    arrived: frozenset[NodeId] = frozenset()
    """The voters that got their replica lately, and keep it for now."""
    copied_bytes: int = 0
    """The bytes that have arrived of the snapshots that its members are pulling."""


class Move(NamedTuple):
    """A shard's vote goes from one node to another."""

    shard: ShardId
    source: NodeId
    target: NodeId


def places(locality: str) -> tuple[str, ...]:
    """The places of a locality, from the widest to the narrowest: each as the tags up to there."""
    tags = [tag.strip() for tag in locality.split(",") if tag.strip()]
    return tuple(",".join(tags[: depth + 1]) for depth in range(len(tags)))


class _Places(dict[NodeId, tuple[str, ...]]):
    """Where each node stands, as many places for each; what a locality does not name is the machine's own."""

    def __init__(self, members: Sequence[Member]) -> None:
        super().__init__()
        named = [places(member.locality) for member in members]
        self.depth = max(map(len, named), default=0) + any(member.machine for member in members)
        for member, known in zip(members, named, strict=True):
            self[member.id] = known + (f"node={member.first}",) * (self.depth - len(known))

    def __missing__(self, node: NodeId) -> tuple[str, ...]:
        return (f"node={node}",) * self.depth


class View:
    """The nodes at one moment, as far as placement asks."""

    def __init__(
        self,
        members: Iterable[Member],
        sight: Sight,
        factor: int,
        full: Collection[NodeId] = frozenset(),
        use: Mapping[NodeId, ProcessUse] | None = None,
        excluded: Collection[NodeId] = frozenset(),
        roomless: Collection[NodeId] = frozenset(),
    ) -> None:
        """`full`: nodes whose disks are: they get nothing more, and lead nothing that another can lead.

        `excluded`: nodes that are sick, or behind cut links. They get nothing either, and hand over by themselves.
        `roomless`: nodes that can open no more files. They get no new replica, and lead as before.
        """
        members = list(members)
        known = present(members)
        active = [member for member in known if member.state == ACTIVE]
        self.known = frozenset(member.id for member in known)
        self.sight = sight
        self.use = use or {}
        self._copies = max(1, min(factor, machine_count(active)))
        self._promised = odd(min(factor, machines_ever(members)))
        """The voters that shards have had, and are to have again when missing machines are replaced."""
        self.factor = factor = odd(self._copies)
        """The voters of a new shard. Where an even number of machines is too few, one more replica only learns."""
        self._further = {member.id: member.machine for member in known if member.machine}
        self.able = frozenset(member.id for member in active if not member.observer)
        """The nodes on which voters belong."""
        self._firsts = self.able.difference(self._further)
        self.up = self.able - sight.down
        self.excluded = frozenset(excluded)
        self.roomless = frozenset(roomless)
        self.ready = (self.able & sight.alive) - frozenset(full) - self.excluded
        """The nodes that a replica may be moved to."""
        sizes = Counter(map(self.machine_of, self.able))
        self.reserved = frozenset(node for node in self._firsts if sizes[node] >= RESERVING_PROCESSES)
        """The first processes of large machines. Any of them may become the controller, so all are kept free of data.

        They depend on the members alone. So no shard moves because the controller changes or a process starts again.
        """
        self.carriers = self.ready - self.reserved or self.ready
        """The nodes over which data shards are spread."""
        self.observers = frozenset(member.id for member in active if member.observer)
        self.places = _Places(active)
        self._depth = self.places.depth
        self._wanted = frozenset(self.observers - sight.down)
        most = min(META_VOTERS, len(self._firsts)) if machines_ever(members) >= META_VOTERS else factor
        self._meta_is_wider = 1 < factor < most and self._bears_loss(most) >= self._bears_loss(factor)
        """Whether five voters, or four of them, bear the loss of each place that `factor` voters would bear."""
        self._meta_voters = most if self._meta_is_wider and most == META_VOTERS else factor
        counts = {factor, self._meta_voters, self._copies, most if self._meta_is_wider else factor}
        self.best = {count: self.crowding(choose(self, (), self.ready, count, {})) for count in counts}
        """For each number of voters, how crowded they have to be."""

    def _bears_loss(self, count: int) -> list[bool]:
        """For each width of places, the widest first: whether the best voters keep a majority without any one."""
        chosen: list[NodeId] = []
        for _ in range(count):  # not by `choose`: the number of voters must not change with who answers
            chosen.append(min(self._firsts - {*chosen}, key=lambda node: (self.crowd(node, chosen), node)))
        crowds = [self.crowd(node, chosen) for node in chosen]
        return [all(2 * (others + 1) < count for others in width) for width in zip(*crowds, strict=True)]

    def voters_wanted(self, shard: ShardState) -> int:
        """How many voters a shard is to have. The meta shard grows to five only while five machines answer."""
        may_grow = len(self.ready & self._firsts) >= META_VOTERS or len(shard.members.voters) > self.factor
        usual = self._meta_voters if shard.id == META_SHARD and may_grow else self.factor
        if len(shard.members.voters) <= usual:
            return usual
        return max(usual, min(self.fewest_voters(shard), len(self._firsts)))

    def fewest_voters(self, shard: ShardState) -> int:
        """The fewest voters whose majority is as large as the shard's is now: two for three, and four for five.

        An operator gets below that by a lower factor, or by letting a running machine leave that no other replaces.
        """
        machines = {self.machine_of(NodeId(node)) for node in shard.members.voters}
        promised = max(self._promised, META_VOTERS if shard.id == META_SHARD and self._meta_is_wider else 0)
        fewest = min(len(machines), promised) // 2 * 2
        if (machines - self.able) & self.sight.alive:
            fewest = min(fewest, len(self._firsts))
        return max(1, fewest)

    def can_spare_a_voter(self, shard: ShardState) -> bool:
        """Whether a damaged voter may go now. If not, the shard first gets another one, or waits for a machine.

        The four voters of a meta shard whose cluster misses no machine would wait for ever.
        """
        count = len(shard.members.voters)
        return count > self.fewest_voters(shard) or count >= max(self._promised, self.voters_wanted(shard))

    def copies_wanted(self, shard: ShardState) -> int:
        """How many replicas a shard is to have besides those of observers."""
        return max(self._copies, self.voters_wanted(shard))

    def machine_of(self, node: NodeId) -> NodeId:
        """The first process of a node's machine."""
        return self._further.get(node, node)

    def homes(self, shard: ShardState) -> frozenset[NodeId]:
        """The nodes that may vote in a shard. Further processes come and go, and need the meta shard for both."""
        return self._firsts if shard.id == META_SHARD else self.able

    def apart(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """The nodes in their order, without those that share a machine with an earlier one."""
        found: dict[NodeId, NodeId] = {}
        for node in nodes:
            found.setdefault(self.machine_of(node), node)
        return list(found.values())

    def allows(self, shard: ShardState, source: NodeId, target: NodeId) -> bool:
        """Whether a shard's replica may move: the target has room, and no other one is on its machine."""
        if target in self.roomless:
            return False
        taken = {self.machine_of(node) for node in nodes_of(shard.members) - {source}}
        return target != source and target in self.homes(shard) and self.machine_of(target) not in taken

    def suits(self, shard: ShardState, source: NodeId, target: NodeId) -> bool:
        """Whether a replica may move, and its shard is no more crowded then."""
        rest = [NodeId(node) for node in shard.members.voters if node != source]
        return self.allows(shard, source, target) and self.crowd(target, rest) <= self.crowd(source, rest)

    def willing(self, holders: Collection[NodeId]) -> frozenset[NodeId]:
        """The nodes that answer, and hold a shard already or have room for it."""
        return frozenset(self.sight.alive) - self.roomless.difference(holders) if self.roomless else self.sight.alive

    def use_of(self, node: NodeId) -> ProcessUse:
        """How busy a node is."""
        return self.use.get(node, ProcessUse())

    def crowd(self, node: NodeId, others: Iterable[NodeId]) -> Crowding:
        """How many of the others share each of a node's places."""
        rows = [self.places[other] for other in others if other != node]
        counts = []
        for depth, place in enumerate(self.places[node]):
            rows = [row for row in rows if row[depth] == place]  # places are nested
            counts.append(len(rows))
        return tuple(counts)

    def crowding(self, nodes: Collection[NodeId]) -> Crowding:
        """How crowded replicas on these nodes are."""
        totals = [0] * self._depth
        for depth in range(self._depth):
            column = [self.places[node][depth] for node in nodes]
            distinct = set(column)
            if len(distinct) == len(column):
                break  # nor do they share narrower places
            counts = [column.count(place) for place in distinct]
            totals[depth] = sum(count * (count - 1) // 2 for count in counts)
        return tuple(totals)

    def is_fully_placed(self, shard: ShardState) -> bool:
        """Whether nothing but moves is to be done: all its voters are there and up, as are the observers."""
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
    held: Mapping[NodeId, int],
    holders: Collection[NodeId] = (),
    spared: Collection[NodeId] = (),
) -> list[NodeId]:
    """The best nodes of other machines, best first: least crowded, then least full, then the lowest id.

    A node that holds the shard already is preferred to one as little crowded; one that does not hold it, and is silent,
    sick or has no room, comes last. A `spared` node comes after fuller ones.
    """
    chosen = list(taken)
    machines = {view.machine_of(node) for node in taken}
    left = [node for node in candidates if view.machine_of(node) not in machines]

    def preference(node: NodeId) -> tuple[bool, Crowding, bool, bool, int, NodeId]:
        holds = node in holders
        hopeless = not holds and (node not in view.sight.alive or node in view.roomless | view.excluded)
        return hopeless, view.crowd(node, chosen), not holds, node in spared, held.get(node, 0), node

    while left and len(chosen) < len(taken) + count:
        best = min(left, key=preference)
        left = [node for node in left if view.machine_of(node) != view.machine_of(best)]
        chosen.append(best)
    return chosen[len(taken) :]


def shard_goal(view: View, shard: ShardState, held: Mapping[NodeId, int], move: Move | None = None) -> Goal:
    """Where one shard's replicas belong. `held` are the bytes on each node, once all that is under way has ended.

    A move counts as long as the shard has all its voters without it. A voter that is down keeps its vote unless another
    takes its place, because fewer voters would bear fewer losses, but only as long as those that are not down
    outnumber it. Even one that is to leave keeps it, if commits would need fewer disks without it.
    A shard whose voters are all down has no goal: only they have its data.
    """
    members, factor, homes = shard.members, view.copies_wanted(shard), view.homes(shard)
    voters, holders = voters_of(members), nodes_of(members)
    stay = _stay(view, shard, factor, held)
    spared = () if shard.id == META_SHARD else view.reserved
    up = stay + choose(view, stay, view.up & homes, factor - len(stay), held, holders, spared)
    lost = sorted(homes & view.sight.down & holders, key=lambda n: (n not in voters, n))
    lost = view.apart(up + lost)[len(up) : factor]
    voting = up + [node for node in lost if node in voters]
    chosen = voting[: min(odd(len(voting)), max(0, 2 * len(up) - 1))]
    if not chosen or (voters and voters <= view.sight.down):
        return Goal(frozenset(), frozenset())
    if len(chosen) < (fewest := view.fewest_voters(shard)):
        chosen = view.apart(up + sorted(voters, key=lambda node: (node not in view.sight.alive, node)))[:fewest]
    complete = len(stay) == view.voters_wanted(shard)
    if complete and move is not None and move.source in chosen and move.target in view.up & homes:
        moved = [node for node in up if node != move.source] + [move.target]
        if view.apart(moved) == moved:
            chosen, up = [node for node in chosen if node != move.source] + [move.target], moved
    observers = {node for node in view.observers if node not in view.sight.down or node in holders}
    return Goal(frozenset(chosen), frozenset(up + lost) - frozenset(chosen) | observers)


def _stay(view: View, shard: ShardState, factor: int, held: Mapping[NodeId, int]) -> list[NodeId]:
    """The voters that may stay: the new half of a joint configuration first, the leader among the first."""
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
        kept += choose(view, kept, candidates, factor - len(kept), held, incoming)
    return kept
