"""A machine is told that it has caught up, or that it may stop, only when the shards can bear what follows."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.cluster.safety import Outlook
from shardforge.node.safety import PERMIT_SECONDS, Safety
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until


def safety_of(cluster: Cluster, number: int) -> Safety:
    """The answers of a node in its present life."""
    return cluster[number].node.parts.safety


async def all_caught_up(cluster: Cluster) -> dict[int, Safety]:
    answers = {node.id: safety_of(cluster, node.id) for node in cluster.nodes}
    await until(lambda: not any([one.why_not_caught_up(1) for one in answers.values()]))  # noqa: C419 - all are asked
    return answers


async def two_ask_at_once(cluster: Cluster) -> None:
    answers = await all_caught_up(cluster)
    for _ in range(3):
        reasons = await asyncio.gather(answers[2].why_needed(), answers[3].why_needed())
        assert any(reasons), "two may stop"


async def one_asks_after_the_other(cluster: Cluster) -> None:
    answers = await all_caught_up(cluster)
    assert await answers[3].check() == ""
    assert (await asyncio.gather(answers[3].check(), answers[2].why_needed()))[1] == "", "a check holds nobody back"
    assert await answers[3].check() == await answers[3].why_needed() == "node 2 is about to stop", "two may stop"
    await asyncio.sleep(PERMIT_SECONDS)
    assert await answers[3].why_needed() == ""


async def a_node_comes_back_behind(cluster: Cluster) -> None:
    answers, client = await all_caught_up(cluster), await cluster.session(1)
    await cluster.lead(2, 2)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await cluster.crash(3)
    await client.run("INSERT INTO t SELECT generate_series(1, 100)")
    assert "3" in await answers[2].why_needed()
    assert answers[1].why_not_caught_up(2)
    await until(lambda: not answers[1].why_not_caught_up(2))  # the node that is down does not count against it
    entries = cluster.hold("raft", sender=2, to=3, count=None)
    await cluster.restart(3)
    answers[3], end = safety_of(cluster, 3), now() + 3
    while now() < end:
        assert answers[3].why_not_caught_up(1), "it is ready without its entries"
        assert await answers[1].why_needed(), "the last good copy may stop"
    entries.drop()
    await until(lambda: not answers[3].why_not_caught_up(1))
    assert await answers[2].why_needed() == ""
    await cluster.crash(2)
    await client.run("INSERT INTO t SELECT generate_series(101, 200)")


async def a_link_is_cut(cluster: Cluster) -> None:
    answers = await all_caught_up(cluster)
    assert await answers[1].why_needed() == ""
    cluster.world.cut.update([(1, 3), (3, 1)])
    await until(lambda: not cluster[3].serves)
    await asyncio.sleep(5)
    assert await answers[3].why_needed() == "node 1 is about to stop"
    await asyncio.sleep(PERMIT_SECONDS)
    assert "is cut" in await answers[2].why_needed()
    assert "3" in await answers[1].why_needed()
    assert await answers[3].why_needed() == ""


SCENES = [two_ask_at_once, one_asks_after_the_other, a_node_comes_back_behind, a_link_is_cut]


@pytest.mark.parametrize("scene", SCENES)
def test_no_second_machine_is_given_up(scene) -> None:
    run_scene(scene)


MUTANTS = {
    "silent asker": ((Safety._on_is_stopping, "bool(self._askers) or ", ""), two_ask_at_once, "two may stop"),
    "forgotten yes": ((Safety.why_needed, " + PERMIT_SECONDS", ""), one_asks_after_the_other, "two may stop"),
    "blind to lag": (
        (Outlook._fault, "and acknowledged <", "and False and acknowledged <"),
        a_node_comes_back_behind,
        "without its entries|last good copy",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    mutant, scene, words = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match=words):
        run_scene(scene)
