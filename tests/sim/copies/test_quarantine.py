"""A quarantined shard answers nobody, at no node, until an operator accepts the loss."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.node.admin import ACCEPT_LOSS, LEAVE
from shardforge.raft.conflicts import ConflictError
from shardforge.shard.disk.files import QUARANTINE
from shardforge.shard.host.quarantine import accept_loss, quarantine
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.quarantine import restricted
from shardforge.shard.leader.service import Leaders
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


async def a_shard_is_quarantined(cluster: Cluster) -> None:
    clients = [await cluster.session(node) for node in (1, 2)]
    (bad, new, *_), (good, *_) = cluster.ids_in(1), cluster.ids_in(2)
    await clients[0].run("CREATE TABLE t (id int PRIMARY KEY, v int)", f"INSERT INTO t VALUES ({bad}, 0), ({good}, 0)")
    reads = ("SELECT count(*) FROM t", f"SELECT v FROM t WHERE id = {bad}")
    writes = (f"UPDATE t SET v = 1 WHERE id = {bad}", f"INSERT INTO t VALUES ({new}, 0)")
    for client in clients:
        await client.run(*reads * 3)  # the follower begins to read its own replica
    quarantine(cluster[1].host, cluster[1].host.find(1), "it may lack commits")
    await asyncio.sleep(0.1)
    for client in clients:
        for statement in (*reads, *writes):
            assert await client.outcome(statement) == "XX001", f"a quarantined shard has answered {statement}"
        assert await client.outcome(f"UPDATE t SET v = v + 1 WHERE id = {good}") == "ok"
    with pytest.raises(DatabaseError, match="quarantined"):
        await cluster.split(1)
    status = await cluster[1].node.operations.status()
    assert [shard["id"] for shard in status["shards"] if shard["quarantined"]] == [1]
    await cluster[2].ask(ACCEPT_LOSS, 1)
    await clients[1].run(*writes)
    assert await clients[0].value("SELECT sum(v) FROM t") == 3


def test_a_quarantined_shard_answers_no_node_until_the_loss_is_accepted() -> None:
    run_scene(a_shard_is_quarantined)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (restricted, "kind in ANSWERED", "True"),
        (Leader.may_read, " and not self.quarantine", ""),
        (Leaders._on_change, "leader.quarantine == quarantine_of(self.host, leader.replica)", "True"),
    ],
)
def test_a_build_that_reads_a_quarantined_shard_is_noticed(function: object, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match="has answered"):
        run_scene(a_shard_is_quarantined)


@given_by(run_scene, shards=1)
async def test_a_quarantine_waits_for_the_disk_off_the_event_loop_and_before_its_cause_is_stored(cluster) -> None:
    node, delays = cluster[2], cluster.world.disk_delays
    await asyncio.sleep(2)
    replica, directory = node.host.find(1), node.disk.directory
    note = directory.shard(1).path / QUARANTINE
    delays[2] = 0.2
    cluster[1].host.find(1).fail(ConflictError("a leader lacks a committed entry"))
    await until(lambda: replica.files.quarantine)
    await asyncio.sleep(0.1)
    assert not directory.files.exists(note), "the event loop has waited for the disk"
    assert 2 not in cluster[1].host.peers.informed
    while not directory.files.exists(note):
        assert not node.record.histories[1].conflicts, "a restart would take the conflict for an accepted one"
        await asyncio.sleep(0.01)
    await until(lambda: 2 in cluster[1].host.peers.informed)
    accepting = node.begin(accept_loss(node.host, 1))
    await asyncio.sleep(0.1)
    assert replica.files.quarantine
    await accepting
    assert (replica.files.quarantine, directory.files.exists(note)) == ("", False)


def test_the_status_names_the_shard_behind_which_a_drain_waits() -> None:
    async def scene(cluster: Cluster) -> None:
        for node in (1, 2, 3):
            cluster[node].host.find(1).files.damage = DamageError("data is damaged")
        await cluster[1].ask(LEAVE, 3)
        await asyncio.sleep(5)
        status = await cluster[1].node.operations.status()
        assert "node 3 cannot leave while the leader of shard 1 is damaged" in status["summary"]

    run_scene(scene, nodes=4)


def test_a_quarantined_catalog_stops_the_rows_but_not_the_logins() -> None:
    async def scene(cluster: Cluster) -> None:
        await (await cluster.session(1)).run("CREATE TABLE t (id int PRIMARY KEY)", "TABLE t")
        quarantine(cluster[1].host, cluster[1].host.meta, "it may lack a REVOKE")
        assert await (await cluster.session(1)).outcome("TABLE t") == "XX001"
        await cluster[1].ask(ACCEPT_LOSS, 0)
        assert await (await cluster.session(1)).outcome("TABLE t") == "ok"

    run_scene(scene, nodes=1)


def test_the_only_copy_is_quarantined_if_an_intent_is_unreadable() -> None:
    async def scene(cluster: Cluster) -> None:
        client, replica = await cluster.session(1), cluster[1].host.find(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY)")
        key, value = mvcc.put_intent(b"h\x00\x00lost", b"?")
        replica.machine.engine.write([(key, value)])
        replica.machine.engine.spoiled = frozenset((key,))
        cluster[1].services.leaders.led[1].renew()
        read = f"SELECT FROM t WHERE id = {cluster.ids_in(1)[0]}"
        assert await client.outcome(read) == "XX001"
        await cluster[1].ask(ACCEPT_LOSS, 1)
        assert await client.outcome(read) == "ok"

    run_scene(scene, nodes=1)
