"""The row lock table: conflicts, re-entrance, upgrades, order, and deadlock search."""

from __future__ import annotations

import itertools

import pytest

from shardforge.ids import TxnId
from shardforge.shard.locks.deadlock import Edge, choose_victim, find_cycles
from shardforge.shard.locks.locks import PASSES_MAX, LockStrength, LockTable

KS, S, NKU, FU, U = LockStrength
A, B, C, D = (TxnId(number) for number in range(1, 5))
ROW = b"row"

# PostgreSQL 15, table 13.3: which pairs conflict.
POSTGRES_CONFLICTS = {(KS, U), (S, NKU), (S, U), (NKU, S), (NKU, NKU), (NKU, U)} | {
    (U, other) for other in LockStrength
}


class Requests:
    """A lock table and the order in which waiters were granted."""

    def __init__(self) -> None:
        self.table = LockTable()
        self.granted: list[TxnId] = []

    def want(self, txn: TxnId, strength: LockStrength, key: bytes = ROW):
        if self.table.acquire(key, txn, strength):
            return None
        waiter = self.table.enqueue(key, txn, strength, lambda: self.granted.append(txn))
        self.table.check()
        return waiter

    def release(self, txn: TxnId, key: bytes = ROW) -> None:
        self.table.release(key, txn)
        self.table.check()


@pytest.mark.parametrize(("held", "wanted"), list(itertools.product(LockStrength, repeat=2)))
def test_conflicts_are_postgresqls(held, wanted):
    table = LockTable()
    assert table.acquire(ROW, A, held)
    assert table.acquire(ROW, B, wanted) is (
        (U if held is FU else held, U if wanted is FU else wanted) not in POSTGRES_CONFLICTS
    )


def test_a_holder_may_lock_again_and_more_strongly():
    table = LockTable()
    assert table.acquire(ROW, A, KS)
    assert table.acquire(ROW, A, U)
    assert table.acquire(ROW, A, S)
    assert table.holds(ROW, A) == U


def test_release_grants_in_order_and_all_that_fit():
    requests = Requests()
    requests.want(A, U)
    requests.want(B, S)
    requests.want(C, S)
    requests.want(D, U)
    requests.release(A)
    assert requests.granted == [B, C]
    requests.release(B)
    assert requests.granted == [B, C]
    requests.release(C)
    assert requests.granted == [B, C, D]
    requests.release(D)
    assert len(requests.table) == 0


def test_who_need_not_wait_for_a_holder_does_not_wait_for_a_waiter():
    requests = Requests()
    requests.want(A, S)
    requests.want(B, U)
    assert requests.want(C, S) is None, "as in PostgreSQL"
    requests.release(A)
    assert requests.granted == []
    requests.release(C)
    assert requests.granted == [B]


def test_nobody_overtakes_a_conflicting_waiter_where_locks_go_in_turn():
    requests = Requests()
    requests.table = LockTable(in_turn=True)
    requests.want(A, S)
    requests.want(B, U)
    assert requests.want(C, S) is not None
    requests.release(A)
    assert requests.granted == [B]


def test_an_upgrade_goes_before_the_queue():
    requests = Requests()
    requests.want(A, S)
    requests.want(B, S)
    requests.want(C, U)
    assert requests.want(A, U) is not None
    requests.release(B)
    assert requests.granted == [A]
    requests.release(A)
    assert requests.granted == [A, C]


def test_a_cancelled_waiter_lets_those_behind_it_go():
    requests = Requests()
    requests.want(A, S)
    requests.want(A, U)
    waiter = requests.want(B, U)
    requests.want(C, S)
    requests.table.downgrade(ROW, A, S)
    assert requests.granted == []
    requests.table.cancel(waiter)
    assert requests.granted == [C]
    assert requests.table.waiting == 0
    requests.table.cancel(waiter)
    requests.table.check()


def test_downgrade_lets_others_in():
    requests = Requests()
    requests.want(A, KS)
    requests.want(A, U)
    requests.want(B, S)
    requests.table.downgrade(ROW, A, KS)
    assert requests.granted == [B]


def test_release_by_a_stranger_changes_nothing():
    requests = Requests()
    requests.want(A, U)
    requests.release(B)
    assert requests.table.holds(ROW, A) == U


def test_an_upgrade_passes_only_those_who_wait_for_its_transaction():
    requests, deleter = Requests(), TxnId(9)
    for txn, strength in ((A, NKU), (C, KS), (D, KS), (B, NKU), (deleter, U), (C, NKU), (D, NKU)):
        requests.want(txn, strength)
    for txn in (A, B, C, D):
        requests.release(txn)
    assert requests.granted == [B, C, D, deleter]


@pytest.mark.parametrize(("stream", "wanted"), [([KS], U), ([S], NKU), ([KS, S], NKU)])
def test_overlapping_holders_do_not_starve_a_waiter(stream, wanted):
    requests = Requests()
    requests.want(TxnId(10), stream[-1])
    requests.want(A, wanted)
    for txn in range(11, 13 + PASSES_MAX):
        assert not requests.granted
        for strength in stream:
            requests.want(TxnId(txn), strength)
        requests.release(TxnId(txn - 1))
    assert requests.granted == [A]


def test_a_waiter_holds_no_newcomer_up_while_an_earlier_holder_is_in_its_way():
    requests = Requests()
    requests.want(A, KS)
    requests.want(B, U)
    assert not any(requests.want(TxnId(10 + number), KS) for number in range(2 * PASSES_MAX))


@pytest.mark.parametrize(
    ("edges", "start", "cycle"),
    [
        ({1: [2]}, 1, []),
        ({1: [2], 2: [1]}, 1, [1, 2]),
        ({1: [3, 2], 3: [4], 2: [5], 5: [1]}, 1, [1, 2, 5]),
        ({1: [2], 2: [3], 3: [2]}, 1, [2, 3]),
        ({1: [2, 3], 2: [3], 3: []}, 1, []),
    ],
    ids=["none", "two", "longer", "another's", "diamond"],
)
def test_cycles(edges, start, cycle):
    found = next(find_cycles([start], lambda txn: [Edge(txn, edges.get(txn, []), 1, 0, overtakes=False)]), [])
    assert [edge.waiter for edge in found] == cycle


def test_the_victim_is_the_youngest():
    cycle = [Edge(TxnId(txn), [], 1, began_us, overtakes=False) for txn, began_us in ((7, 5), (8, 5), (9, 4))]
    assert choose_victim(cycle).waiter == 8
