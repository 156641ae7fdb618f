"""Finds deadlocks, which are cycles in the waits-for graph, and chooses the wait at which to break each.

A waiter has edges to the lock holders that block it. If no holder blocks it, it has edges to the waiters ahead of it in
the queue instead. A cycle through such a wait is broken by letting the waiter *overtake*: move to the head of its
queue. So a transaction is aborted only if no reordering of the queues would break the cycle.

Local and cross-node detection use the same functions, and therefore choose the same victim.

PURE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from shardforge.ids import TxnId


class Edge(NamedTuple):
    """The outgoing edges of one vertex of the waits-for graph.

    They lead from a waiting transaction to its blockers, from a session to its transaction, or from a lock to its
    holders.
    """

    waiter: TxnId
    blockers: list[TxnId]
    number: int
    """The wait's number on its node, which lets a later check recognize the same wait. It is 0 for other edges."""
    began_us: int
    """When the waiting transaction began."""
    overtakes: bool
    """Whether moving the wait to the head of its queue would end it."""


def find_cycles(starts: Iterable[TxnId], edges_of: Callable[[TxnId], Iterable[Edge]]) -> Iterator[list[Edge]]:
    """Yield the cycles that are reachable from `starts`, each in waits-for order.

    The search continues as if each cycle had been broken at its victim. It calls `edges_of` once per waiter.
    """
    # Each waiter's edges that may still lead to a cycle. The last is explored next.
    steps: dict[TxnId, list[tuple[Edge, TxnId]]] = {}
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
    """Choose the oldest transaction that can overtake, or else the youngest, which has the least work to lose.

    Start times come from the clocks of different nodes. That is safe, because any total order would be correct.
    """
    overtaking = [edge for edge in cycle if edge.overtakes]
    return min(overtaking, key=_began) if overtaking else max([edge for edge in cycle if edge.number], key=_began)


def _began(edge: Edge) -> tuple[int, int]:
    return edge.began_us, edge.waiter
