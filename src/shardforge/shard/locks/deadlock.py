"""Deadlocks: cycles of the waits-for graph, and the wait at which each is broken.

A new cycle contains the wait that closed it, so a search from each new waiter finds every deadlock. One node and the
search across nodes use these same functions, and so choose the same victim.
PURE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from shardforge.ids import TxnId


class Edge(NamedTuple):
    """A wait of a transaction, or that of a session for its transaction."""

    waiter: TxnId
    blockers: list[TxnId]
    number: int
    """A node numbers its waits, so a second look can tell that it sees the same one. A session's edge has 0."""
    began_us: int
    """When the waiting transaction began."""
    overtakes: bool
    """Whether the wait ends if it goes to the head of its queue."""


def find_cycle(starts: Iterable[TxnId], edges_of: Callable[[TxnId], Iterable[Edge]]) -> list[Edge]:
    """The edges of a cycle that can be reached from `starts`, in waiting order; [] if there is none."""
    cleared: set[TxnId] = set()
    for start in starts:
        path: list[Edge] = []
        depths = {start: 0}
        pending = [_steps(edges_of(start))]
        while pending:
            if not pending[-1]:
                pending.pop()
                cleared.add(depths.popitem()[0])
                del path[-1:]
                continue
            edge, blocker = pending[-1].pop()
            if blocker in depths:
                return [*path[depths[blocker] :], edge]
            if blocker not in cleared:
                path.append(edge)
                depths[blocker] = len(path)
                pending.append(_steps(edges_of(blocker)))
    return []


def _steps(edges: Iterable[Edge]) -> list[tuple[Edge, TxnId]]:
    """The steps along the edges as a stack: holders come off it before those who only queue."""
    return [(edge, blocker) for edge in edges for blocker in reversed(edge.blockers)]


def choose_victim(cycle: Sequence[Edge]) -> Edge:
    """The wait of the oldest transaction that can overtake, or else of the youngest, which has the least work to lose.

    Ages come from the clocks of different nodes. Any total order would be sound.
    """
    overtaking = [edge for edge in cycle if edge.overtakes]
    return min(overtaking, key=_began) if overtaking else max([edge for edge in cycle if edge.number], key=_began)


def _began(edge: Edge) -> tuple[int, int]:
    return edge.began_us, edge.waiter
