"""Chooses the leadership transfers that drain and balance nodes.

The controller (the meta shard's leader) calls `transfers_of` in each round. The first rule that applies to a shard
wins:

1. A leader that is about to lose its vote transfers to a responsive voter that stays.
2. If the cluster has only one data shard, the controller leads it.
3. A *reserved* process, which is kept free for the controller's work, leads no data shard that another
   voter can lead.
4. A shard's *user*, the node that sends most of its requests, becomes the leader if it is less busy than the current
   one, unless the shard would make it so busy that the next rule takes the shard away again.
5. The remaining shards are balanced by weight, which is roughly their request rate (`work.py`). A transfer is made
   between nodes that differ by more than the tolerance band, if it narrows their gap by more than the weight
   transferred. If the two nodes share no shard, a chain of intermediate nodes each passes one leadership along.

A leader that has not responded recently is left alone: either the controller has stalled, or Raft will elect another.
The meta shard's leader is changed only by the first rule.

PURE. Source: augmenting paths, as in bipartite matching.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from shardforge.cluster.goal import Goal
from shardforge.cluster.placement import ShardState, View
from shardforge.cluster.usage import BUSY
from shardforge.cluster.work import lone_shard, stays_with_user, weights
from shardforge.ids import META_SHARD, NodeId, ShardId

SEARCHES_MAX = 4
"""After this many failed chain searches, a round considers only direct transfers, since a search may visit
every shard.
"""
NOISE = 0.25
"""The relative error that is allowed for in a shard's weight, when predicting whether a transfer would be undone."""


class Transfer(NamedTuple):
    """A transfer of a shard's leadership from one node to another."""

    shard: ShardId
    source: NodeId
    target: NodeId


def transfers_of(
    view: View,
    shards: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    *,
    threshold: float,
    resting: Collection[ShardId],
    room: int,
) -> list[Transfer]:
    """Return the transfers to start now: all mandatory ones, and at most `room` that only improve the balance.

    A shard without a goal already has the right voters. `resting` shards are in their cooldown, and get only mandatory
    transfers.
    """
    scales, lone = _Scales(view, shards), lone_shard(shards)
    wanted: dict[NodeId, Transfer] = {}  # at most one per target, since each transfer makes its target busier
    for shard in sorted(shards, key=lambda shard: (-shard.load, shard.id)):
        leader, goal = shard.leader, goals.get(shard.id)
        if leader is None or leader not in view.sight.alive or leader in view.excluded:
            continue
        able = sorted((view.ready if goal is None else view.ready & goal.voters).intersection(shard.members.voters))
        heirs = [node for node in able if node != leader and node not in shard.shunned]
        carriers = [node for node in heirs if node in view.carriers]
        if leader not in able:
            if able:
                scales.make(Transfer(shard.id, leader, scales.lightest(shard, heirs or able)))
        elif shard.id == META_SHARD or shard.id in resting or shard.occupied or shard.members.voters_outgoing:
            continue
        elif lone is not None:
            if lone[1] in heirs:
                wanted[lone[1]] = Transfer(shard.id, leader, lone[1])
        elif leader not in view.carriers:
            if carriers:
                heir = scales.lightest(shard, [node for node in carriers if node not in wanted] or carriers)
                wanted.setdefault(heir, Transfer(shard.id, leader, heir))
        elif shard.user in carriers and scales.user_can_keep(view, Transfer(shard.id, leader, shard.user)):
            wanted.setdefault(shard.user, Transfer(shard.id, leader, shard.user))
        elif not stays_with_user(view, shard, leader):
            scales.offers[leader][shard.id] = carriers
    most = len(scales.made) + room
    for transfer in list(wanted.values())[:room]:
        scales.make(transfer)
    scales.spread(threshold, most)
    return scales.made


class _Scales:
    """Tracks the weight that each unreserved node (`View.carriers`) leads while transfers are being chosen."""

    def __init__(self, view: View, shards: Sequence[ShardState]) -> None:
        self.made: list[Transfer] = []
        self.led = dict.fromkeys(sorted(view.carriers), 0.0)
        self.offers: dict[NodeId, dict[ShardId, list[NodeId]]] = {node: {} for node in self.led}
        """The shards that each node can transfer, heaviest first, each with its eligible targets."""
        self._weight = weights(shards)
        for shard in shards:
            if shard.leader in self.led:
                self.led[shard.leader] += self._weight[shard.id]

    def lightest(self, shard: ShardState, nodes: Sequence[NodeId]) -> NodeId:
        """The node that leads the least weight. A reserved node ranks first for the meta shard, and last for others."""
        reserved = -math.inf if shard.id == META_SHARD else math.inf
        return min(nodes, key=lambda node: self.led.get(node, reserved))

    def user_can_keep(self, view: View, transfer: Transfer) -> bool:
        """Whether a shard's user is less busy than its leader, and would not lose the shard to balancing afterwards.

        It keeps the shard if it does not become busy (`stays_with_user`), or if no other node leads much less.
        """
        shard, leader, user = transfer
        weight, leader_busy, user_busy = self._weight[shard], view.use_of(leader).busy, view.use_of(user).busy
        if user_busy >= min(BUSY, leader_busy):
            return False
        added = leader_busy * weight / max(weight, self.led[leader])
        least_led = min(self.led[leader] - weight, *self.led.values())
        return user_busy + (1 + NOISE) * added < BUSY or self.led[user] - least_led <= NOISE * weight

    def make(self, transfer: Transfer) -> None:
        """Record a transfer and update the weights."""
        shard, source, target = transfer
        if source in self.led:
            self.led[source] -= self._weight[shard]
            self.offers[source].pop(shard, None)
        if target in self.led:
            self.led[target] += self._weight[shard]
        self.made.append(transfer)

    def spread(self, threshold: float, most: int) -> None:
        """Offload the heaviest nodes until the total number of transfers reaches `most`."""
        led, sources = self.led, list(self.led)
        band = threshold * sum(led.values()) / max(1, len(led))
        while sources and len(self.made) < most:
            source = max(sources, key=led.__getitem__)
            if led[source] - min(led.values()) <= band:
                return
            chain = self._chain(source, band, most - len(self.made) if len(led) - len(sources) < SEARCHES_MAX else 1)
            for transfer in chain:
                self.make(transfer)
            if not chain:
                sources.remove(source)

    def _chain(self, source: NodeId, band: float, longest: int) -> list[Transfer]:
        """Find the shortest chain of transfers that offloads a node, by breadth-first search."""
        led, seen = self.led, {source}
        paths: deque[tuple[NodeId, list[Transfer]]] = deque([(source, [])])
        while paths:
            node, path = paths.popleft()
            for shard, targets in self.offers[node].items():
                for target in sorted(targets, key=led.__getitem__):
                    chain = [*path, Transfer(shard, node, target)]
                    if led[source] - led[target] > band and self._improves_balance(chain):
                        return chain
                    if target not in seen and len(chain) < longest:
                        seen.add(target)
                        paths.append((target, chain))
        return []

    def _improves_balance(self, chain: Sequence[Transfer]) -> bool:
        """Whether the chain improves the balance by more than measurement noise could undo.

        Imbalance is the sum of the nodes' squared weights. For a single transfer, this test is the same as
        `worthwhile`.
        """
        after: dict[NodeId, float] = {}
        for shard, source, target in chain:
            after[source] = after.get(source, self.led[source]) - self._weight[shard]
            after[target] = after.get(target, self.led[target]) + self._weight[shard]
        gain = sum(self.led[node] ** 2 - weight**2 for node, weight in after.items())
        return gain > max(self._weight[transfer.shard] for transfer in chain) ** 2
