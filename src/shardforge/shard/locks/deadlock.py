"""Deadlocks: cycles of the waits-for graph, and the wait at which each is broken.

A waiter has edges to the holders in its way. Only if there are none, it has edges to waiters before it, and then it can
overtake them. So a cycle needs a victim only if no order of the queues would end it. One node and the search across
nodes use these same functions, and so choose the same victim.
PURE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from shardforge.ids import TxnId


class Edge(NamedTuple):
    """A wait of a transaction, that of a session for its transaction, or that of a lock for its holders."""

    waiter: TxnId
    blockers: list[TxnId]
    number: int
    """A node numbers its waits, so a second look can tell that it sees the same one. Other edges have 0."""
    began_us: int
    """When the waiting transaction began."""
    overtakes: bool
    """Whether the wait ends if it goes to the head of its queue."""


def find_cycles(starts: Iterable[TxnId], edges_of: Callable[[TxnId], Iterable[Edge]]) -> Iterator[list[Edge]]:
    """Yield the cycles that can be reached from `starts`, each in waiting order.

    The search goes on as if each cycle had been broken at its victim. It asks for the edges of each waiter once.
    """
    steps: dict[TxnId, list[tuple[Edge, TxnId]]] = {}  # those that may still lead to a cycle; the next one is last
    for start in starts:
        path, depths = [start], {start: 0}
        while path:
            waiter = path[-1]
            if waiter not in steps:
                steps[waiter] = [(edge, one) for edge in edges_of(waiter) for one in reversed(edge.blockers)]
            if not steps[waiter]:
                del depths[path.pop()]
                if path:
                    steps[path[-1]].pop()
            elif (blocker := steps[waiter][-1][1]) not in depths:
                depths[blocker] = len(path)
                path.append(blocker)
            else:
                cycle = [steps[one][-1][0] for one in path[depths[blocker] :]]
                yield cycle
                victim = choose_victim(cycle)
                steps[victim.waiter] = [
                    one for one in steps[victim.waiter] if victim.overtakes and one[0] is not victim
                ]
                while path[-1] != victim.waiter:
                    del depths[path.pop()]


def choose_victim(cycle: Sequence[Edge]) -> Edge:
    """The wait of the oldest transaction that can overtake, or else of the youngest, which has the least work to lose.

    Ages come from the clocks of different nodes. Any total order would be sound.
    """
    overtaking = [edge for edge in cycle if edge.overtakes]
    return min(overtaking, key=_began) if overtaking else max([edge for edge in cycle if edge.number], key=_began)


def _began(edge: Edge) -> tuple[int, int]:
    return edge.began_us, edge.waiter
