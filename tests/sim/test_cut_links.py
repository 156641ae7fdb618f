"""Single links are cut: the others go on, nothing flaps, and no stall is taken for a cut."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from shardforge.cluster import leaders
from shardforge.cluster.links import LinkTable
from shardforge.cluster.probation import Probation
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.node.link_watch import LinkWatch
from shardforge.node.stale_reads import StaleReads
from shardforge.sim.cluster import DOWN_AFTER_SECONDS, founding_shards
from shardforge.sim.cuts import check_cut, failures_at
from shardforge.sim.run import simulate
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until

Pairs = list[tuple[int, int]]


def both(*pairs: tuple[int, int]) -> Pairs:
    return [*pairs, *((b, a) for a, b in pairs)]


def idle(cluster: Cluster) -> set[int]:
    return {node.id for node in cluster.nodes if not node.serves}


def terms(cluster: Cluster) -> list[tuple[int, int, int]]:
    return [(node.id, replica.id, replica.group.term) for node in cluster.nodes for replica in node.host.replicas]


def play_cut(
    excluded: set[int], *, lost: Pairs = (), blocked: Pairs = (), restart: int = 0, nodes: int = 3, observers: int = 0
) -> None:
    """Node 1 is the controller, and nodes 2 and 3 lead a shard each."""

    async def scene(cluster: Cluster) -> None:
        voting = range(1, nodes - observers + 1)
        await until(lambda: len(cluster[1].host.meta.group.members.voters) == len(voting))
        await cluster.lead(1, 2)
        await cluster.lead(2, 3)
        staying = [await cluster.session(node) for node in voting if node not in {*excluded, restart}]
        cluster.world.cut.update(lost)
        cluster.world.blocked.update(blocked)
        if restart:
            await cluster.crash(restart)
            cluster[restart].start()
        assert await check_cut(cluster.world, cluster.nodes, voting) == []
        assert idle(cluster) == excluded
        assert [await client.outcome("SELECT 1") for client in staying] == ["ok"] * len(staying)

    run_scene(scene, nodes=nodes, observers=observers)


CUTS: dict[str, tuple[set[int], dict[str, Any]]] = {
    "a leader and the controller": ({2}, {"lost": both((1, 2))}),
    "two other nodes": ({3}, {"lost": both((2, 3))}),
    "a node starts behind a cut": ({3}, {"lost": both((2, 3)), "restart": 3}),
    "a node cannot connect to the controller": ({2}, {"blocked": [(2, 1)]}),
    "the controller cannot connect to a node": ({2}, {"blocked": [(1, 2)]}),
    "the controller connects to nobody": ({1}, {"blocked": [(1, 2), (1, 3)]}),
    "a node hears nobody": ({2}, {"lost": [(1, 2), (3, 2)]}),
    "nobody hears a node": ({3}, {"lost": [(3, 1), (3, 2)]}),
    "a node starts, and nobody hears it": ({3}, {"lost": [(3, 1), (3, 2)], "restart": 3}),
    "an observer and the controller": ({4}, {"lost": both((1, 4)), "nodes": 4, "observers": 1}),
    "the controller and two of five": ({1}, {"lost": both((1, 4), (1, 5)), "nodes": 5}),
    "two pairs of five": ({4, 5}, {"lost": both((2, 4)), "blocked": [(5, 3)], "nodes": 5}),
}


def test_a_node_that_cannot_read_its_own_replicas_comes_back_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def being_replaced(*_: object) -> bool:
        raise ConsensusError("shard 0 is being replaced on this node", "57P03")

    async def scene(cluster: Cluster) -> None:
        monkeypatch.setattr(StaleReads, "_has_catalog", being_replaced)
        cluster.world.cut.update(both((2, 3)))
        await until(lambda: idle(cluster))
        await asyncio.sleep(1)
        cluster.world.cut.clear()
        await until(lambda: not idle(cluster))

    run_scene(scene)


def test_a_node_serves_again_after_an_internal_error_in_its_incarnation(monkeypatch: pytest.MonkeyPatch) -> None:
    served = []

    def failing_once(*_: object) -> None:
        monkeypatch.undo()
        raise ZeroDivisionError

    async def scene(cluster: Cluster) -> None:
        before = cluster[1].instance
        monkeypatch.setattr(StaleReads, "end_standby", failing_once)
        await until(lambda: cluster[1].serves and cluster[1].instance is not before)
        served.append(await failures_at(cluster.nodes))

    with pytest.raises(RuntimeError, match="ZeroDivisionError"):
        run_scene(scene, nodes=1)
    assert served == [{}]


@pytest.mark.parametrize("name", CUTS)
def test_the_others_go_on_with_their_sessions(name: str) -> None:
    excluded, how = CUTS[name]
    play_cut(excluded, **how)


@given_by(run_scene, nodes=4)
async def test_an_excluded_node_names_the_link_keeps_its_replicas_and_comes_back(cluster: Cluster) -> None:
    client = await cluster.session(2)
    voters = [replica.group.members for replica in cluster[1].host.replicas]
    cluster.cut(1, 2)
    assert await client.outcome("SELECT pg_sleep(10)") in ("57P01", "08006")
    began = now()
    with pytest.raises(DatabaseError, match="the link between nodes 1 and 2 is cut") as refusal:
        await cluster[2].sessions.connected.serving()
    assert (refusal.value.sqlstate, now()) == ("57P03", began)
    await asyncio.sleep(2 * DOWN_AFTER_SECONDS)
    assert [replica.group.members for replica in cluster[1].host.replicas] == voters
    assert "the link between nodes 1 and 2 is cut" in [one.text for one in cluster[1].controller.events]
    cluster.heal()
    await until(lambda: not idle(cluster), 10)
    assert await failures_at(cluster.nodes) == {}


async def only_a_bridge_joins_two_pairs(cluster: Cluster) -> None:
    """Whichever pair serves, the other one has the majority of a shard."""
    await until(lambda: len(cluster[1].host.meta.group.members.voters) == 5)
    cluster.world.cut.update(both((1, 4), (1, 5), (2, 4), (2, 5)))
    assert await check_cut(cluster.world, cluster.nodes, range(1, 6)) == []
    assert idle(cluster) == {4, 5}
    assert cluster[1].controller.health.problems == {}


def play_bridge() -> None:
    meta, first, second = founding_shards(2, 3)
    shards = [meta, replace(first, voters=(4, 5, 1)), replace(second, voters=(1, 2, 4))]
    run_scene(only_a_bridge_joins_two_pairs, nodes=5, shards=shards)


def test_replication_takes_a_detour() -> None:
    play_bridge()


@given_by(run_scene)
async def test_an_excluded_node_serves_when_the_other_end_of_its_link_is_lost(cluster: Cluster) -> None:
    cluster.cut(2, 3)
    await until(lambda: idle(cluster) == {3})
    await cluster.crash(2)
    await asyncio.sleep(8)
    assert await failures_at([cluster[1], cluster[3]]) == {}


async def a_link_flaps(cluster: Cluster) -> None:
    cluster.cut(2, 3)
    await until(lambda: idle(cluster) == {3})
    for _ in range(2):
        cluster.heal()
        await asyncio.sleep(4)
        assert idle(cluster) == {3}, "it flaps"
        cluster.cut(2, 3)
        await asyncio.sleep(3)
        assert await failures_at(cluster.nodes[:2]) == {}


async def a_node_stalls(cluster: Cluster) -> None:
    instances = [node.instance for node in cluster.nodes]
    for _ in range(2):
        cluster.pause(3)
        await asyncio.sleep(3.2)
        cluster.resume(3)
        await asyncio.sleep(1)
    assert [node.instance for node in cluster.nodes] == instances, "a stall has cost an incarnation"


async def the_controller_hears_no_reports(cluster: Cluster) -> None:
    await cluster.lead(1, 2)
    await until(lambda: cluster[1].controller.overview_of(1).leader == 2)
    before, held = terms(cluster), cluster.hold("poll", count=None)
    await asyncio.sleep(2.8)
    held.release()
    await asyncio.sleep(1)
    assert terms(cluster) == before, "leaders have moved"


@pytest.mark.parametrize("scene", [a_link_flaps, a_node_stalls, the_controller_hears_no_reports])
def test_nothing_changes_without_need(scene: Any) -> None:
    run_scene(scene)


@pytest.mark.parametrize(("seed", "nodes"), [(2, 3), pytest.param(1, 5, marks=pytest.mark.slow)])
def test_random_cuts_beside_clients(seed: int, nodes: int) -> None:
    report = simulate(seed, minutes=0.01, workload="register", nodes=nodes, cutting=True)
    assert (report.violations, report.faults) == ([], 1)


def cut_of(name: str) -> Callable[[], None]:
    return lambda: play_cut(CUTS[name][0], **CUTS[name][1])


UNNOTICED = (LinkWatch._others, "node != self._host.node", "False")
"""Nobody probes."""
MUTANTS = {
    "no probes, and a leader without timestamps": (UNNOTICED, cut_of("a leader and the controller"), "no progress"),
    "no probes, and two nodes apart": (UNNOTICED, cut_of("two other nodes"), "no progress"),
    "no probes, and a start behind a cut": (UNNOTICED, cut_of("a node starts behind a cut"), "no progress"),
    "an excluded node keeps its shards": (
        (LinkWatch._hand_over, "if self._host.node not in set_aside:", "if True:"),
        cut_of("a leader and the controller"),
        "no progress",
    ),
    "a node does not notice that nobody hears it": (
        (LinkTable.is_isolated, "return has_cut and", "return False and"),
        cut_of("nobody hears a node"),
        "the login hangs",
    ),
    "no detours": ((LinkTable.detours, "if not self.own.distrusted:", "if True:"), play_bridge, "no progress"),
    "no probation": (
        (Probation.lasts, "self.worked < self.rounds", "self.worked < min(1, self.rounds)"),
        lambda: run_scene(a_link_flaps),
        "it flaps",
    ),
    "silence counts although the other node makes no rounds": (
        (LinkTable.end_round, "report.round != record.seen_round", "True"),
        lambda: run_scene(a_node_stalls),
        "a stall has cost an incarnation",
    ),
    "a leader that is not heard has to hand over": (
        (leaders.transfers_of, " or leader not in view.sight.alive", ""),
        lambda: run_scene(the_controller_hears_no_reports),
        "leaders have moved",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    mutant, play, words = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match=words):
        play()
