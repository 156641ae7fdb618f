"""Which processes are reserved, and which machines run a stand-in."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from shardforge.cluster import reserving
from shardforge.cluster.members import DRAINING, LEFT, Member
from shardforge.cluster.reserving import Reservations
from shardforge.ids import STAND_IN, NodeId

THREE, FIVE = (1, 2, 3), (1, 2, 3, 4, 5)
reservations_of = partial(reserving.reservations_of, factor=3)


def cluster(*sizes: int, stand_ins: tuple[int, ...] = ()) -> list[Member]:
    """Machines with these numbers of processes. The stand-in of machine 1 is node 1001."""
    members = [Member(NodeId(first), "") for first in range(1, len(sizes) + 1)]
    for first, size in enumerate(sizes, start=1):
        for number in range(2, size + 1):
            members.append(Member(NodeId(len(members) + 1), "", machine=NodeId(first), process=number))
    return members + [Member(NodeId(1000 + first), "", machine=NodeId(first), process=STAND_IN) for first in stand_ins]


@pytest.mark.parametrize(
    ("machines", "processes", "voters", "reserved", "hosts"),
    [
        (15, 1, FIVE, (), ()),
        (3, 5, THREE, (), ()),
        (1, 6, (1,), (1,), ()),
        (2, 7, (1,), (1, 2), ()),
        (1, 16, (1,), (1,), (1,)),
        (16, 1, FIVE, (), FIVE),
        (12, 4, FIVE, FIVE, FIVE),
        (3, 8, THREE, THREE, THREE),
        (6, 8, FIVE, (*FIVE, 6), (*FIVE, 6)),
    ],
)
def test_the_rule_before_any_stand_in_has_joined(
    machines: int, processes: int, voters: tuple[int, ...], reserved: tuple[int, ...], hosts: tuple[int, ...]
) -> None:
    assert reservations_of(cluster(*[processes] * machines), voters) == Reservations(reserved, hosts)


def test_a_machine_of_one_process_reserves_it_only_once_its_stand_in_has_joined() -> None:
    found = reservations_of(cluster(*[1] * 16, stand_ins=(2, 4)), FIVE)
    assert found == Reservations((2, 4), FIVE, (1002, 1004))


def test_a_cluster_stays_large_down_to_twelve_processes_and_stand_ins_do_not_count() -> None:
    assert reservations_of(cluster(*[1] * 12, stand_ins=FIVE), FIVE).hosts == FIVE
    shrunk = reservations_of(cluster(*[1] * 11, stand_ins=FIVE), FIVE)
    assert (shrunk.reserved, shrunk.hosts, len(shrunk.stand_ins)) == ((), (), 5)
    assert reservations_of(cluster(5, 5, stand_ins=(1, 2)), (1,)).reserved == (), "nor towards a large machine"


def test_the_reservation_follows_the_vote() -> None:
    found = reservations_of(cluster(*[1] * 16, stand_ins=(*FIVE, 9)), (1, 2, 3, 4, 9))
    assert found.reserved == found.hosts == (1, 2, 3, 4, 9)


@pytest.mark.parametrize("state", [DRAINING, LEFT])
def test_leaving_members_neither_count_nor_get_a_stand_in(state: str) -> None:
    first, *others = cluster(*[1] * 17)
    assert reservations_of([replace(first, state=state), *others], FIVE).hosts == FIVE[1:]
    assert reservations_of([replace(first, state=state), *others[:-1]], FIVE) == Reservations()


def test_a_large_observer_gets_no_stand_in() -> None:
    members = [replace(member, observer=member.first == 2) for member in cluster(8, 8)]
    assert reservations_of(members, (1,)) == Reservations((1, 2), (1,))


def test_a_single_process_that_must_hold_every_shard_keeps_them_for_follower_reads() -> None:
    assert reservations_of(cluster(1, 8, 8), THREE) == Reservations((2, 3), (2, 3))
    assert reservations_of(cluster(1, 8, 8, stand_ins=(1,)), THREE) == Reservations((2, 3), (2, 3), (1001,))
    assert reservations_of(cluster(1, 5, 5, 5), THREE).hosts == THREE
    assert reservations_of(cluster(1, 1, 5, 5, 5), FIVE, factor=5).hosts == (3, 4, 5)
    observed = [replace(member, observer=member.first > 3) for member in cluster(1, 1, 1, 8, 8)]
    assert reservations_of(observed, THREE) == Reservations((4, 5))


def test_without_voters_only_large_machines_reserve_and_none_runs_a_stand_in() -> None:
    assert reservations_of(cluster(8, 4, 4), ()) == Reservations((1,))
