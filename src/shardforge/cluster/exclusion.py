"""Chooses the nodes that keep serving during a partial network partition.

Serving nodes call each other, the controller and the shard leaders, so all of them must be able to reach each other in
both directions: they form a clique in the graph of working links. The remaining nodes are *excluded*: they have no
sessions and lead no shards, but keep their replicas and their votes. The controller chooses again whenever the links
change. Each choice starts from the previous one, and ends the sessions of as few nodes as possible.

PURE. Source: Bron and Kerbosch, for the maximal cliques of a graph.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from shardforge.cluster.links import Connectivity, Link
from shardforge.ids import NodeId

CHOICES_MAX: Final = 128
"""The maximum number of candidate sets to examine, since each cut may double them.

Sets that keep the currently serving nodes are tried first.
"""

type Nodes = frozenset[NodeId]


def excluded_nodes(
    links: Connectivity,
    controller: NodeId,
    meta: Collection[int],
    observers: Collection[NodeId],
    before: Nodes,
    badly_linked: Nodes = frozenset(),
) -> Nodes:
    """Return the nodes that must not serve. `meta` lists the meta shard's voters, and `before` is the previous result.

    A link on probation (recently cut, but working again) counts as cut, unless no majority can serve without it. The
    `badly_linked` nodes, whose links are poor in general, are excluded in preference to others.
    """
    voting = links.running.difference(observers)

    def has_majority(serving: Nodes) -> bool:
        return 2 * len(serving & voting) > len(voting)

    def merit(serving: Nodes) -> tuple[int, ...]:
        dropped = links.running - serving - before
        can_control = not serving.isdisjoint(meta)
        keeps = -len(dropped & voting), -len(dropped)
        return (
            can_control,
            has_majority(serving),
            -len(serving & badly_linked),
            *keeps,
            len(serving),
            controller in serving,
        )

    def choose(cuts: Iterable[Link]) -> tuple[Nodes, Nodes]:
        apart = _cut_neighbours(cuts)
        touched = links.running.intersection(apart)
        order = sorted(touched, key=lambda node: (node in before, node in observers, len(apart[node]), node))
        serving = max(islice(_cliques(apart, links.running - touched, order, []), CHOICES_MAX), key=merit)
        return serving, frozenset(node for node, others in apart.items() if not others.isdisjoint(serving))

    choices = choose(links.cut | links.on_probation), choose(links.cut)
    return max(choices, key=lambda choice: has_majority(choice[0]))[1]


def _cut_neighbours(cuts: Iterable[Link]) -> dict[NodeId, set[NodeId]]:
    """Map each node to the nodes from which it is cut off in either direction."""
    cut_from: dict[NodeId, set[NodeId]] = {}
    for source, target in cuts:
        cut_from.setdefault(source, set()).add(target)
        cut_from.setdefault(target, set()).add(source)
    return cut_from


def _cliques(
    apart: Mapping[NodeId, set[NodeId]], chosen: Nodes, candidates: list[NodeId], tried: list[NodeId]
) -> Iterator[Nodes]:
    """Yield the maximal cut-free sets that extend `chosen` with nodes of `candidates` and admit no node of `tried`."""
    if not candidates and not tried:
        yield chosen
        return
    pivot = (tried or candidates)[0]
    for node in [one for one in candidates if one == pivot or one in apart[pivot]]:
        candidates = [one for one in candidates if one != node]
        next_candidates, next_tried = ([one for one in some if one not in apart[node]] for some in (candidates, tried))
        yield from _cliques(apart, chosen | {node}, next_candidates, next_tried)
        tried = [*tried, node]
