"""Which links count as cut, who is excluded for it, and what the status says."""

from __future__ import annotations

from collections.abc import Collection
from itertools import combinations, product

from shardforge.cluster.exclusion import excluded_nodes
from shardforge.cluster.links import CUT_ROUNDS, RUNNING_ROUNDS, Connectivity, Link, LinkTable
from shardforge.cluster.members import Member
from shardforge.cluster.probation import PROBATION_ROUNDS
from shardforge.cluster.status import NodeStatus, document

FIVE = (1, 2, 3, 4, 5)


class Mesh:
    """The tables of nodes that make their rounds in step."""

    def __init__(self, count: int = 3) -> None:
        self.tables = {node: LinkTable(node, 1) for node in range(1, count + 1)}

    def rounds(self, count: int, *cut: tuple[int, int], stalled: Collection[int] = ()) -> None:
        awake = {node: table for node, table in self.tables.items() if node not in stalled}
        for _ in range(count):
            works = [(a, b) for a in awake for b in awake if a != b and (a, b) not in cut]
            for a, b in works:
                awake[b].hear(awake[a].told())
                awake[a].hear(awake[b].told())
            for node, table in awake.items():
                table.end_round({other: (node, other) in works for other in self.tables if other != node})

    def faults(self, node: int = 1) -> dict[Link, bool]:
        return self.tables[node].connectivity().faults()


def test_a_cut_is_found_with_its_direction_and_every_node_hears_of_it() -> None:
    mesh = Mesh()
    mesh.rounds(CUT_ROUNDS - 1, (2, 3))
    assert mesh.faults(2) == {}
    mesh.rounds(2, (2, 3))
    assert [mesh.faults(node) for node in (1, 2, 3)] == [{(2, 3): True}] * 3


def test_nodes_without_a_common_neighbour_find_their_cut_and_a_way_round_it() -> None:
    mesh = Mesh(4)
    cuts = [(1, 3), (3, 1), (1, 4), (4, 1), (2, 4), (4, 2)]
    mesh.rounds(CUT_ROUNDS + 4, *cuts)
    assert mesh.faults() == dict.fromkeys(cuts, True)
    assert mesh.tables[1].detours() == {3: [2, 3], 4: [2, 3, 4]}
    mesh.rounds(1, *cuts, stalled=[2])
    assert mesh.tables[1].detours() == {}


def test_no_stall_is_a_cut_and_a_node_that_has_ended_is_forgotten() -> None:
    mesh = Mesh()
    for rounds in range(1, 2 * RUNNING_ROUNDS):
        mesh.rounds(1)
        mesh.rounds(rounds, stalled=[3])
        assert not mesh.tables[1].own.distrusted
    mesh.rounds(1, (3, 2))  # a report that tells of trouble is passed on, and must not go round for ever
    mesh.rounds(1, (3, 2))
    mesh.rounds(RUNNING_ROUNDS + 1, stalled=[3])
    assert mesh.tables[1].connectivity().running == {1, 2}


def test_each_further_cut_doubles_the_probation() -> None:
    mesh = Mesh()
    for probation in (PROBATION_ROUNDS, 2 * PROBATION_ROUNDS, 4 * PROBATION_ROUNDS):
        mesh.rounds(CUT_ROUNDS, (1, 2))
        mesh.rounds(probation - 1)
        assert mesh.faults() == {(1, 2): False}
        mesh.rounds(1)
        assert mesh.faults() == {}


def links(*cut: tuple[int, int], running=FIVE, probation=()) -> Connectivity:
    return Connectivity(frozenset(running), frozenset(cut), frozenset(probation))


def excluded(seen: Connectivity, controller: int = 1, before=(), observers=(), meta=FIVE) -> set[int]:
    return set(excluded_nodes(seen, controller, meta, observers, frozenset(before)))


def test_whatever_is_cut_among_five_the_most_nodes_serve_and_the_next_controller_agrees() -> None:
    pairs = list(combinations(FIVE, 2))
    for chosen in product((False, True), repeat=len(pairs)):
        cut = {pair for pair, is_cut in zip(pairs, chosen, strict=True) if is_cut}
        whole = [some for size in FIVE for some in combinations(FIVE, size) if cut.isdisjoint(combinations(some, 2))]
        out = excluded(links(*cut))
        serving = tuple(node for node in FIVE if node not in out)
        assert serving in whole
        assert len(serving) == len(whole[-1])
        assert excluded(links(*cut), controller=serving[-1], before=out) == out


def test_the_controller_and_voters_stay_where_there_is_a_choice() -> None:
    assert excluded(links((1, 2)), controller=2) == {1}
    assert excluded(links((1, 5)), controller=2, observers=[1], meta=(2, 3, 4)) == {1}
    assert excluded(links((1, 2)), controller=2, before=[2]) == {2}, "unless it was excluded before it was elected"


def test_a_link_on_probation_is_used_only_for_want_of_a_majority() -> None:
    three = (1, 2, 3)
    assert excluded(links(running=three, probation=[(2, 3)]), meta=three) == {3}
    assert excluded(links((1, 2), running=three, probation=[(1, 3), (2, 3)]), meta=three) == {2}


def test_two_machines_of_many_processes_are_told_apart() -> None:
    machines = [range(first, 49, 3) for first in (1, 2, 3)]
    assert excluded(links(*product(machines[0], machines[1]), running=range(1, 49)), meta=(1, 2, 3)) == {*machines[1]}


def test_the_status_names_each_link_and_is_not_healthy() -> None:
    nodes = [NodeStatus(Member(n, ""), True, n == 1, 0, 0, 0.0, 0.0, excluded=n == 3) for n in (1, 2, 3)]
    faults = {Link(1, 3): False, Link(2, 3): True, Link(3, 2): True}
    found = document("c", "id", 1, nodes, [], 3, [], links=faults)
    assert found["summary"] == (
        "The cluster is degraded: the link from node 1 to node 3 was cut a moment ago,"
        " and the link between nodes 2 and 3 is cut, and node 3 serves no clients."
    )
    assert found["cut_links"][:2] == [
        {"source": 1, "target": 3, "state": "probation"},
        {"source": 2, "target": 3, "state": "cut"},
    ]
