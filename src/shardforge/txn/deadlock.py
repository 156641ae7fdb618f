"""Detects deadlocks that span processes, or that the bounded local search in `shard.locks.waits` does not reach.

A background job in each process takes these steps. A process is identified by its *incarnation* number.

1. Collect all local waits that have lasted `SEARCH_SECONDS`. They share one search, so a thousand waiters cost no more
   messages than one.
2. Build the wait-for graph: ask the process that runs each blocker where that blocker is waiting, and then ask the
   process in which it waits for its blockers in turn.
3. Find the cycles, and query their edges again. The responses describe different points in time, so a cycle counts only
   if the second query finds the same numbered waits.
4. Choose a victim in each cycle, and have the process in which the victim waits resolve the deadlock.

Waiters that are blocked by the same holders each have one edge to a *group* vertex, and only the group has edges to the
holders. The cost of a search is therefore proportional to the sum of waiters and holders, not to their product.
Transactions have positive ids in the graph, and sessions and groups have negative ones.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from typing import Final, NamedTuple

from shardforge import unpatched
from shardforge.errors import DatabaseError
from shardforge.ids import COUNTER_BITS, TxnId, incarnation_of, node_of_session
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.locks.deadlock import Edge, choose_victim, find_cycles
from shardforge.shard.locks.waits import Wait
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.membership import Membership

SEARCH_SECONDS: Final = 0.05
FULL_SEARCH_ROUNDS: Final = 20
"""Interval, in rounds, at which old waits are searched again, in case a process did not respond."""
_WAITERS_PER_SLICE: Final = 64

log = logging.getLogger("shardforge.txn")


class Found(NamedTuple):
    """One process's part of the wait-for graph, and the (incarnation, waiter) pairs to query next."""

    edges: list[Edge]
    onward: list[tuple[int, TxnId]]


TRACE: Final = Method("deadlock.follow", list[TxnId], Found, seconds=0.5)
RESOLVE: Final = Method("deadlock.resolve", tuple[Edge, list[TxnId]], NOTHING, seconds=0.5)


class DeadlockSearch:
    """Runs this process's deadlock searches, and answers the queries of other processes."""

    def __init__(self, coordinator: Coordinator, membership: Membership) -> None:
        self._live = coordinator.live
        self._lone = coordinator.lone
        self._waits = coordinator.waits
        self._membership = membership
        self._rounds = 0
        membership.calls.answer(TRACE, self._on_trace)
        membership.calls.answer(RESOLVE, self._on_resolve)

    def job(self) -> Job:
        """Return the background job that searches while there are waiters in this process."""
        return Job("deadlock search", Lifetime.INCARNATION, self._round, self._wait, backoff=(SEARCH_SECONDS, 1.0))

    async def _wait(self) -> None:
        if not self._waits:
            self._waits.begun.clear()
            await self._waits.begun.wait()

    async def _round(self) -> None:
        waits = self._waits
        self._rounds += 1
        due = dict(waits.unsearched if self._rounds % FULL_SEARCH_ROUNDS else waits.numbered)
        waits.unsearched.clear()
        await unpatched.sleep(SEARCH_SECONDS)
        if await self._search([wait.txn for number, wait in due.items() if number in waits.numbered]):
            # A cycle that the second query did not confirm may have hidden another one.
            waits.unsearched.update({number: wait for number, wait in due.items() if number in waits.numbered})

    async def search(self, waiters: list[TxnId]) -> bool:
        """Break the cross-process deadlocks that block `waiters`, and return whether any cycle has ended.

        Each waiter must either be waiting in this process or belong to it.
        """
        return len(self._membership.roster) > 1 and await self._search(waiters)

    async def _search(self, waiters: list[TxnId]) -> bool:
        graph: dict[TxnId, list[Edge]] = {}
        edge_processes: dict[int, int] = {}  # the process of each edge, by the edge's identity
        for incarnation, edge in await self._explore(waiters):
            graph.setdefault(edge.waiter, []).append(edge)
            edge_processes[id(edge)] = incarnation
        cycles: list[list[Edge]] = []
        for cycle in find_cycles(waiters, lambda waiter: graph.get(waiter, ())):
            cycles.append(cycle)
            await yield_now()
        for cycle in await self._confirmed(cycles, edge_processes):
            victim = choose_victim(cycle)
            try:
                await self._membership.calls.to_process(
                    edge_processes[id(victim)], RESOLVE, (victim, [edge.waiter for edge in cycle])
                )
            except DatabaseError as error:
                log.debug("could not resolve a deadlock, so the next search will retry: %s", error)
                return False
        return bool(cycles)

    async def _explore(self, waiters: list[TxnId]) -> list[tuple[int, Edge]]:
        """Return all wait-for edges that are reachable from `waiters`, each with the incarnation of its process."""
        edges: dict[tuple[int, TxnId, int], tuple[int, Edge]] = {}
        queries = [(self._membership.incarnation, waiter) for waiter in waiters]
        queried: set[tuple[int, TxnId]] = set()
        while queries:
            queried.update(queries)
            responses = await self._ask(queries)
            for incarnation, found in responses.items():
                edges.update({(incarnation, edge.waiter, edge.number): (incarnation, edge) for edge in found.edges})
            queries = [one for found in responses.values() for one in found.onward if one not in queried]
        return list(edges.values())

    async def _confirmed(self, cycles: list[list[Edge]], places: dict[int, int]) -> list[list[Edge]]:
        """Query the cycles' edges again, and return the cycles whose edges all still exist."""
        answers = await self._ask(dict.fromkeys((places[id(edge)], edge.waiter) for cycle in cycles for edge in cycle))
        now = {
            (incarnation, edge.waiter, edge.number, edge.overtakes): set(edge.blockers)
            for incarnation, found in answers.items()
            for edge in found.edges
        }

        def stands(edge: Edge, following: Edge) -> bool:
            return following.waiter in now.get((places[id(edge)], edge.waiter, edge.number, edge.overtakes), ())

        return [cycle for cycle in cycles if all(map(stands, cycle, [*cycle[1:], cycle[0]]))]

    async def _ask(self, queries: Iterable[tuple[int, TxnId]]) -> dict[int, Found]:
        waiters: dict[int, list[TxnId]] = {}
        for incarnation, waiter in queries:
            waiters.setdefault(incarnation, []).append(waiter)
        return dict(zip(waiters, await asyncio.gather(*map(self._trace_at, waiters, waiters.values())), strict=True))

    async def _trace_at(self, incarnation: int, waiters: list[TxnId]) -> Found:
        try:
            return await self._membership.calls.to_process(incarnation, TRACE, waiters)
        except DatabaseError:
            return Found([], [])

    async def _on_trace(self, _sender: int, waiters: list[TxnId]) -> Found:
        found, reached = Found([], []), list(dict.fromkeys(waiters))
        seen = set(reached)
        blockers: dict[TxnId, None] = {}
        groups: set[TxnId] = set()
        for count, waiter in enumerate(reached, 1):
            found.onward.extend((incarnation, waiter) for incarnation in self.waiting_processes(waiter))
            edges = [edge for wait in self._waits.of(waiter) for edge in self._edges(wait, groups)]
            for edge in edges + self._waits.session_edges(waiter):
                found.edges.append(edge)
                others = dict.fromkeys(blocker for blocker in edge.blockers if blocker not in groups)
                blockers.update(others)
                reached += [blocker for blocker in others if blocker not in seen]
                seen.update(others)
            if not count % _WAITERS_PER_SLICE:
                await yield_now()
        for blocker in blockers:
            processes = self._incarnations_at(node_of_session(-blocker)) if blocker < 0 else [incarnation_of(blocker)]
            found.onward.extend(
                (incarnation, blocker) for incarnation in processes if incarnation != self._membership.incarnation
            )
        return found

    def _edges(self, wait: Wait, groups: set[TxnId]) -> list[Edge]:
        """Return the edge of a wait, and its group's edge unless that group is already in `groups`."""
        if not (number := wait.group()):
            return [wait.edge()]
        group = TxnId(-(self._membership.incarnation << COUNTER_BITS | number % (1 << COUNTER_BITS)))
        edges = [Edge(wait.txn, [group], wait.number, wait.began_us, overtakes=False)]
        if group not in groups:
            groups.add(group)
            edges.append(Edge(group, wait.edge().blockers, 0, 0, overtakes=False))
        return edges

    def waiting_processes(self, txn: TxnId) -> list[int]:
        """Return the processes in which a transaction or lone change of this process may be waiting for a lock."""
        if txn in self._waits.away:
            return list(self._membership.roster)
        if txn in self._lone:
            return self._incarnations_at(self._lone[txn])
        transaction = self._live.get(txn)
        return self._incarnations_at(transaction.waits_at) if transaction is not None and transaction.waits_at else []

    def _incarnations_at(self, node: int) -> list[int]:
        return [incarnation for incarnation, other in self._membership.roster.items() if other == node]

    async def _on_resolve(self, _sender: int, deadlock: tuple[Edge, list[TxnId]]) -> None:
        self._waits.resolve(*deadlock)
