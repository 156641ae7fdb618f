"""Chooses the nodes that serve while links are cut.

Processes on the roster call each other, the controller and the leaders of shards. So those that serve must all reach
each other, both ways. The other nodes are *excluded*: they have no sessions and lead nothing, but they keep their
replicas and their votes. Each choice begins from the last one, and ends as few nodes' sessions as it can.
PURE. Source: Bron and Kerbosch, for the maximal cliques of a graph.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from shardforge.cluster.links import Connectivity, Link
from shardforge.ids import NodeId

CHOICES_MAX: Final = 128
"""Each further cut may double the choices. Those that keep the nodes which serve are tried first."""

type Nodes = frozenset[NodeId]


def excluded_nodes(
    links: Connectivity,
    controller: NodeId,
    meta: Collection[int],
    observers: Collection[NodeId],
    before: Nodes,
    badly_linked: Nodes = frozenset(),
) -> Nodes:
    """The nodes that must not serve. `meta` are the meta shard's voters, and `before` is the last answer.

    A link on probation counts as cut, unless a majority can serve only with it.
    The `badly_linked` nodes are excluded rather than others.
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
        apart = _apart(cuts)
        touched = links.running.intersection(apart)
        order = sorted(touched, key=lambda node: (node in before, node in observers, len(apart[node]), node))
        serving = max(islice(_cliques(apart, links.running - touched, order, []), CHOICES_MAX), key=merit)
        return serving, frozenset(node for node, others in apart.items() if not others.isdisjoint(serving))

    choices = choose(links.cut | links.on_probation), choose(links.cut)
    return max(choices, key=lambda choice: has_majority(choice[0]))[1]


def _apart(cuts: Iterable[Link]) -> dict[NodeId, set[NodeId]]:
    """The nodes with which each node cannot work, because one of the two does not reach the other."""
    apart: dict[NodeId, set[NodeId]] = {}
    for source, target in cuts:
        apart.setdefault(source, set()).add(target)
        apart.setdefault(target, set()).add(source)
    return apart


def _cliques(
    apart: Mapping[NodeId, set[NodeId]], chosen: Nodes, left: list[NodeId], tried: list[NodeId]
) -> Iterator[Nodes]:
    """The sets without a cut that add as many nodes of `left` to `chosen` as fit, and could take none of `tried`."""
    if not left and not tried:
        yield chosen
        return
    pivot = (tried or left)[0]
    for node in [one for one in left if one == pivot or one in apart[pivot]]:
        left = [one for one in left if one != node]
        fitting, fitted = ([one for one in some if one not in apart[node]] for some in (left, tried))
        yield from _cliques(apart, chosen | {node}, fitting, fitted)
        tried = [*tried, node]
