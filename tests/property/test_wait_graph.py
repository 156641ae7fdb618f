"""Random requests for rows, advisory locks and tables, judged by a graph that has an edge for every pair."""

from __future__ import annotations

import random
from collections import Counter
from functools import partial

import pytest

from shardforge.shard.locks.deadlock import Edge, choose_victim, find_cycles
from shardforge.shard.locks.locks import CONFLICTS, LockStrength, LockTable
from shardforge.shard.locks.waits import LockWaits
from shardforge.sql.catalog import tablelocks
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode, TableLocks, Waiter

TXNS = range(1, 8)
MODES = {
    "row": list(LockStrength),
    "advisory": [LockStrength.SHARE] * 2 + [LockStrength.UPDATE],
    "table": list(TableLockMode),
}


def reached(graph, start):
    found, pending = set(), [start]
    while pending:
        new = set(graph.get(pending.pop(), ())) - found
        found |= new
        pending += new
    return found


class Locks(LockWaits):
    """The locks of one node, and its transactions."""

    def __init__(self, seen):
        super().__init__()
        self.seen = seen
        self.keyed = {"row": LockTable(), "advisory": LockTable(in_turn=True)}
        self.tables = TableLocks()
        self.tables.waits = self
        self.owners = {txn: LockOwner(txn) for txn in TXNS}
        self.withdrawals = {}
        self.table_waiters = []

    def entries(self):
        found = [((kind, key), *rest) for kind, table in self.keyed.items() for key, *rest in table.entries()]
        return found + [(("table", table), txn, *rest) for txn, table, *rest in self.tables.held()]

    def graphs(self):
        """The holders in each waiter's way, and those together with the waiters in its way."""
        entries, hard, whole = self.entries(), {}, {}
        for index, (lock, txn, mode, granted) in enumerate(entries):
            against = [
                (other, holds)
                for where, other, has, holds in entries[:index]
                if where == lock
                and other != txn
                and (has in tablelocks.CONFLICTS[mode] if lock[0] == "table" else CONFLICTS[has][mode])
            ]
            assert bool(against) != granted, "holders do not conflict, and waiters have a reason"
            if against:
                hard[txn], whole[txn] = {one for one, holds in against if holds}, {one for one, _ in against}
        return hard, whole

    def begin(self, wait):
        if wait.kind != "relation":
            queue, whole = [request.owner for request in wait.request.queue.requests()], self.graphs()[1]
            for passed in queue[queue.index(wait.txn) + 1 :]:
                assert wait.txn in reached(whole, passed), "it passes only those who wait for it"
        super().begin(wait)

    def resolve(self, victim, cycle):
        hard, whole = self.graphs()
        assert victim.waiter in reached(whole if victim.overtakes else hard, victim.waiter)
        self.seen[victim.overtakes] += 1
        super().resolve(victim, cycle)

    def want(self, txn, kind, number, mode):
        if kind == "table":
            owner = self.owners[txn]
            owner.transaction = txn
            if not self.tables.try_acquire(owner, number, mode):
                self.table_waiters.append(waiter := Waiter(owner, number, mode, owner.began_us))
                self.withdrawals[txn] = partial(self.tables.dequeue, waiter)
                self.tables.enqueue(waiter)
        elif not self.keyed[kind].acquire(key := bytes(number), txn, mode):
            self.withdrawals[txn] = self.enqueue(self.keyed[kind], key, txn, mode, txn, 0, lambda _: None)

    def finish(self, txn):
        self.tables.release_all(self.owners[txn])
        for table in self.keyed.values():
            for number in (1, 2):
                table.release(bytes(number), txn)

    def check(self):
        while waiter := next((one for one in self.table_waiters if one.future.done()), None):
            waiter.future.exception()
            self.table_waiters.remove(waiter)
            self.tables.dequeue(waiter)
        hard, whole = self.graphs()
        assert {wait.txn: set(wait.blockers()) for wait in self.numbered.values()} == whole
        for txn in whole:
            assert txn not in reached(hard, txn), "a deadlock is left"
            assert reached(whole, txn) - whole.keys(), "it waits only for waiters"


@pytest.mark.parametrize("steps", [2500, pytest.param(50_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kinds", [["row"], ["advisory"], ["table"], list(MODES)], ids="-".join)
async def test_every_deadlock_ends_and_only_one_among_holders_has_a_victim(kinds, steps):
    choice, seen = random.Random(steps), Counter()
    locks = Locks(seen)
    for _ in range(steps):
        txn, kind = choice.choice([one for one in TXNS if not locks.of(one)]), choice.choice(kinds)
        if (draw := choice.random()) < 0.3:
            locks.finish(txn)
        elif draw < 0.35 and locks.numbered:
            locks.withdrawals[choice.choice(list(locks.numbered.values())).txn]()
        else:
            locks.want(txn, kind, choice.choice((1, 2)), choice.choice(MODES[kind]))
        locks.check()
    assert seen.keys() == {True, False}, "some have overtaken, and some have failed"


def test_one_search_breaks_all_cycles_and_none_twice():
    choice = random.Random(1)
    for _ in range(500):
        graph = {txn: choice.sample(TXNS, choice.randrange(4)) for txn in TXNS}
        edges = {txn: [Edge(txn, graph[txn], txn, choice.randrange(9), choice.random() < 0.2)] for txn in TXNS}
        for cycle in find_cycles(TXNS, edges.get):
            assert all(edge.waiter in graph[cycle[index - 1].waiter] for index, edge in enumerate(cycle))
            graph[choose_victim(cycle).waiter] = []
        assert not any(txn in reached(graph, txn) for txn in TXNS)
