"""`raft.election_timeout_ms` is the time until an election, and no lease outlasts a promise whatever the nodes set."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest

from shardforge.config import Config
from shardforge.raft import election
from shardforge.raft.peer_conditions import PeerConditions
from shardforge.raft.state import Raft, Role
from shardforge.shard.log.consensus import Timing
from shardforge.shard.replica.sleep import Sleep
from shardforge.sim.upgrade import PreviousAgent
from shardforge.versions import NEWEST, OLDEST
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until


def with_timeout(milliseconds: int, config: Config) -> Config:
    return replace(config, raft=replace(config.raft, election_timeout_ms=milliseconds))


async def configure(cluster: Cluster, *timeouts: int) -> None:
    """Restart the nodes with these timeouts, and let node 1 lead. The promises of the start are over at the return."""
    for node, timeout in zip(cluster.nodes, timeouts, strict=True):
        node.config = with_timeout(timeout, node.config)
    await cluster.restart(1, 2, 3)
    await asyncio.sleep(max(timeouts) / 1000 + 1.5)
    for shard in (0, 1):
        await cluster.lead(shard, 1)
    await asyncio.sleep(0.3)


async def is_deposed_only_after_its_lease(cluster: Cluster, shard: int) -> None:
    """Cut node 1 off. Its followers take it for dead, and elect as early as their promises allow."""
    replica = cluster[1].host.find(shard)
    await until(lambda: replica.lease_until_us(replica.group.now_us()) > replica.group.now_us())
    cluster.cut(1)
    for node in (2, 3):
        group = cluster[node].host.find(shard).group
        group.rouse()
        group.core.raft.suspect()
    await until(lambda: cluster.leader_of(shard) in (2, 3))
    assert replica.lease_until_us(replica.group.now_us()) <= replica.group.now_us(), "two nodes may serve reads"


@pytest.mark.parametrize("timeout", [100, 150, 450, 1500])
@pytest.mark.interpreted
def test_an_election_starts_between_the_timeout_and_twice_that(timeout: int) -> None:
    async def scene(cluster: Cluster) -> None:
        terms = [node.host.meta.group.term for node in cluster.nodes]
        followers = [cluster[node].host.meta.group.core.raft for node in (2, 3)]
        with patch.object(election, "stand", wraps=election.stand) as stand:
            await asyncio.sleep(8)
        assert not stand.called, "an idle leader's heartbeats are frequent enough"
        assert [node.host.meta.group.term for node in cluster.nodes] == terms
        client = await cluster.session(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY)")
        cluster.pause(1)
        paused = now()
        await until(lambda: any(raft.role is not Role.FOLLOWER for raft in followers))
        assert timeout - 50 <= 1000 * (now() - paused) <= 2 * timeout + 50
        cluster.resume(1)

    run_scene(scene, configure=partial(with_timeout, timeout))


def test_the_default_has_the_ticks_and_the_lease_of_the_previous_release() -> None:
    raft = Config().raft
    timing = Timing.of(raft.election_timeout_ms, raft.heartbeat_interval_ms)
    assert (timing, timing.promise_us) == ((25, 18, 2), 150_000)


async def followers_have_shorter_timeouts(cluster: Cluster) -> None:
    await configure(cluster, 3000, 150, 150)
    await is_deposed_only_after_its_lease(cluster, 0)


async def sleeping_followers_have_shorter_timeouts(cluster: Cluster) -> None:
    await configure(cluster, 3000, 450, 450)
    await until(lambda: cluster[1].host.find(1).group.asleep)
    await asyncio.sleep(1.5)
    await is_deposed_only_after_its_lease(cluster, 1)


async def a_new_group_has_shorter_timeouts(cluster: Cluster) -> None:
    await configure(cluster, 3000, 150, 150)
    leases = []

    def inherit(raft: Raft, since_us: int, real=election.inherit) -> None:
        real(raft, since_us)
        leases.append(raft.tracker.progress[2].lease_from + raft.config.lease_us - since_us)

    with patch.object(election, "inherit", inherit):
        await cluster.split(1)
    assert 0 < max(leases) < 150_000


@contextmanager
def previous_release(nodes: Collection[int], setting: int) -> Iterator[None]:
    """These leaders count their whole setting and `longer_us`, as 0.6.0 does."""

    def take_promise(raft, progress, sent_at, longer_us, promised_us, real=Raft.take_promise) -> None:
        real(raft, progress, sent_at, longer_us, 1000 * setting + longer_us if raft.id in nodes else promised_us)

    with patch.object(Raft, "take_promise", take_promise):
        yield


async def the_leader_is_not_upgraded_yet(cluster: Cluster) -> None:
    """All three have the same file, with 900 ms. Node 1 triples that."""
    cluster[1].agent = PreviousAgent
    with previous_release({1}, 900):
        await configure(cluster, 2700, 900, 900)
        await is_deposed_only_after_its_lease(cluster, 0)


@pytest.mark.parametrize("heartbeat", [5, 30, 50, 333, 500])
def test_a_lease_fits_the_promises_of_the_previous_release_in_both_directions(heartbeat: int) -> None:
    tick = heartbeat // 2
    for old in range(2 * heartbeat, 60_000, 97):
        old_us = 1000 * tick * -(-old // tick)
        for new in (old, 2 * old, 3 * old):
            timing = Timing.of(new, heartbeat)
            assert timing.promise_us <= old_us <= timing.election_us


async def followers_restart_with_shorter_timeouts(cluster: Cluster) -> None:
    await configure(cluster, 6000, 6000, 6000)
    replica = cluster[1].host.meta
    cluster.cut(1)
    for node in (2, 3):
        cluster[node].config = with_timeout(150, cluster[node].config)
        await cluster.crash(node)
        cluster[node].start()
    await until(lambda: cluster.controller in (2, 3))
    assert replica.lease_until_us(replica.group.now_us()) <= replica.group.now_us(), "two nodes may serve reads"


MISTAKES = {
    followers_have_shorter_timeouts: (Raft.take_promise, "promised_us or usual_us", "usual_us"),
    sleeping_followers_have_shorter_timeouts: (Sleep.extend_lease, "link.promised_us", "0"),
    a_new_group_has_shorter_timeouts: (election.inherit, "FIRST_PROMISE_US", "10**9"),
    the_leader_is_not_upgraded_yet: (PeerConditions.upgrade_margin_us, "self._rest_of_timeout_us", "0"),
    followers_restart_with_shorter_timeouts: (PeerConditions.assume_promise, " + LONGER_US_MAX", ""),
}


def play(scene) -> None:
    if scene is the_leader_is_not_upgraded_yet:
        held = lambda config: replace(config, cluster=replace(config.cluster, hold_version=True))  # noqa: E731
        run_scene(scene, version=OLDEST, configure=held)
    else:
        run_scene(scene, version=NEWEST)


@pytest.mark.parametrize("scene", MISTAKES)
@pytest.mark.interpreted
def test_no_lease_outlasts_the_promises(scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MISTAKES)
def test_a_mistake_is_noticed(scene) -> None:
    with mutated(*MISTAKES[scene]), pytest.raises(AssertionError):
        play(scene)
