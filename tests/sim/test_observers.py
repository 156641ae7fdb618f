"""Clusters with nodes that never vote: they catch up after any fault, cost nothing when lost, and decide nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from unittest.mock import patch

import pytest

from shardforge.raft.messages import Message, MessageKind
from shardforge.raft.state import Role
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.replica.replica import Replica
from shardforge.sim import run
from shardforge.sim.workloads.basic import WORKLOADS
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, now, run_scene, until

pytestmark = pytest.mark.interpreted

MINUTES = 0.15
SEEDS = 12
VOTERS = 3
BALLOTS = {MessageKind.VOTE, MessageKind.PRE_VOTE, MessageKind.TIMEOUT_NOW}
GRANTS = {MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE}


@pytest.fixture(autouse=True)
def ballots() -> Iterator[list[str]]:
    """What nodes beyond the voters said in elections: it must stay empty."""
    said: list[str] = []
    send, look = GroupMember.send, Replica._role_changed

    def sent(member: GroupMember, messages: list[Message]) -> None:
        for message in messages:
            granted = message.kind in GRANTS and not message.reject
            if message.sender > VOTERS and (granted or message.kind in BALLOTS):
                said.append(f"node {message.sender}: {message.kind.name}")
        send(member, messages)

    def looked(replica: Replica) -> None:
        if replica._with.node > VOTERS and replica.group.role is not Role.FOLLOWER:
            said.append(f"node {replica._with.node}: {replica.group.role.name}")
        look(replica)

    with patch.object(GroupMember, "send", sent), patch.object(Replica, "_role_changed", looked):
        yield said
    assert not said


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SEEDS, 4))
def test_an_observer_catches_up_and_never_votes(first: int) -> None:
    names = list(WORKLOADS)
    for seed in range(first, first + 4):
        nodes, observers = (4, 1) if seed % 2 else (5, 2)
        report = run.simulate(
            seed, minutes=MINUTES, workload=names[seed % len(names)], nodes=nodes, observers=observers
        )
        assert not report.violations, report


@given_by(run_scene, nodes=4, observers=1)
async def test_losing_an_observer_costs_the_clients_of_other_nodes_nothing(cluster: Cluster) -> None:
    client = await cluster.session(2)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await until(lambda: cluster[4].host.whole)
    await cluster.crash(4)
    for row in range(60):  # it is declared dead meanwhile, and comes back
        began = now()
        await client.run(f"INSERT INTO t VALUES ({row})")
        assert now() - began < 0.05
        await asyncio.sleep(0.1)
        if row == 50:
            cluster[4].start()


@given_by(run_scene, nodes=4, observers=1)
async def test_a_majority_of_the_voters_is_needed(cluster: Cluster) -> None:
    """Two of three voters are gone: with the observer half of the nodes are there, and nobody serves."""
    observer = cluster[4].host
    await until(lambda: observer.whole and all(4 in one.group.members.learners for one in observer.replicas))
    await cluster.crash(2)
    await cluster.crash(3)
    await asyncio.sleep(10)
    assert not any(node.serves for node in cluster.nodes)
    assert observer.meta.group.lead is None, "it follows nobody"
    await cluster.restart(2)
    assert cluster.controller in (1, 2)
    await until(lambda: cluster[4].serves)
    await (await cluster.session(4)).run("CREATE TABLE t (id int PRIMARY KEY)")
