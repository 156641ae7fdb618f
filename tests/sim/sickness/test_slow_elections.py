"""An election ends although every disk takes longer for a vote than the election timeout."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.raft import election
from shardforge.raft.state import Raft
from shardforge.sim.sickness import suffering
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene


async def elect(cluster: Cluster, slow: slice, seconds: float) -> None:
    groups = [node.host.find(1).group for node in cluster.nodes]
    [former] = [group for group in groups if group.is_leader]
    term = former.raft.term
    async with suffering(cluster.world, cluster.nodes[slow], "crawling-disk", 1.0):
        await asyncio.sleep(0.1)
        former.raft.become_follower(term, 0)
        # Node 1 stands first. With a quick disk it gives up too soon, while a slow one waits for its own vote.
        election._campaign_if_allowed(former.raft, election.Campaign.TRANSFER)
        await asyncio.sleep(seconds)
        assert any(group.is_leader and group.raft.term > term for group in groups), "no leader"


async def all_disks_crawl(cluster: Cluster) -> None:
    await elect(cluster, slice(0, 3), seconds=5)


async def the_disks_of_a_majority_crawl(cluster: Cluster) -> None:
    await elect(cluster, slice(1, 3), seconds=20)


MUTANTS = [
    (all_disks_crawl, election.tick, "raft.term > raft.stored_term", "False"),
    (the_disks_of_a_majority_crawl, Raft.is_election_due, " << doublings", ""),
]


@pytest.mark.parametrize("scene", [mutant[0] for mutant in MUTANTS])
def test_a_leader_is_elected(scene) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize(("scene", "function", "old", "new"), MUTANTS)
def test_a_timeout_that_is_too_short_is_noticed(scene, function, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match="no leader"):
        run_scene(scene)
