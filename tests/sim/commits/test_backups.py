"""An incremental backup reads what has changed and nothing else, whatever has happened to the shards meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup import decisions, local
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.shard.state.application import Application
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import choice
from shardforge.storage import mvcc
from shardforge.storage.change_notes import ChangeNotes
from shardforge.storage.changes import ChangeReader
from shardforge.storage.engine import Pair
from shardforge.storage.rows.versions import retained_between
from shardforge.txn.feeds import history
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.sim.seeds import assert_noticed

pytestmark = pytest.mark.interpreted

ROWS = 200
Event = Callable[[Cluster], Awaitable[object]]


async def a_restart(cluster: Cluster) -> None:
    await asyncio.sleep(1)  # followers learn of commits late
    for node in cluster.nodes:  # else the log is applied again, which makes the notes anew
        for shard in (1, 2):
            node.host.find(shard).machine.engine.flush()
    await cluster.restart(1, 2, 3)
    for _ in range(4):
        await (await cluster.session(1)).run(f"UPDATE t SET n = n - 1 WHERE id = {cluster.ids_in(2)[2]}")


async def a_new_leader(cluster: Cluster) -> None:
    await cluster.lead(1, cluster.leader_of(1) % 3 + 1)


async def a_split(cluster: Cluster) -> None:
    await cluster.split(1)


async def a_merge(cluster: Cluster) -> None:
    node = cluster[cluster.controller]
    await node.begin(node.controller.merging.merge(1))


async def a_collection(cluster: Cluster) -> None:
    await until(lambda: cluster[cluster.leader_of(2)].host.find(2).machine.engine.first(b"t", b"u"), 200)


async def an_index_in_files(cluster: Cluster) -> None:
    await (await cluster.session(1)).run("CREATE INDEX ON t (n)")


def play(event: Event, monkeypatch: pytest.MonkeyPatch) -> int:
    """Restore a backup of few changes and an event. Return how many pairs of tables that backup has read."""
    looked_at: list[Pair] = []
    pairs = ChangeReader.pairs

    def counted(*arguments: Any) -> Iterator[Pair]:
        for pair in pairs(*arguments):
            looked_at.append(pair)
            yield pair

    async def scene(cluster: Cluster) -> None:
        client, archive = await cluster.session(1), memory_archive()
        await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)")
        await client.run(f"INSERT INTO t SELECT g, g FROM generate_series(0, {ROWS}) g")
        await cluster[1].begin(create(LocalCluster(cluster[1].instance), archive))
        await client.run(f"UPDATE t SET n = -1 WHERE id IN ({cluster.ids_in(1)[0]}, {cluster.ids_in(2)[0]})")
        await client.run(f"DELETE FROM t WHERE id = {cluster.ids_in(2)[1]}")
        await event(cluster)
        asked = LocalCluster(cluster[1].instance)
        assert not (await cluster[1].begin(create(asked, archive))).full
        await cluster[1].begin(restore(asked, archive, wanted=Selection("shardforge", "t", "back")))
        client = await cluster.session(1)
        await client.run("SET enable_seqscan = off")
        for query in ("SELECT * FROM {} ORDER BY id", "SELECT n FROM {} WHERE n = -1"):
            assert await client.rows(query.format("back")) == await client.rows(query.format("t"))

    monkeypatch.setattr(ChangeReader, "pairs", counted)
    monkeypatch.setattr(choice, "DDL_ROWS", 10)
    run_scene(scene)
    return sum(key[1:2] != b"s" for key, _ in looked_at)


@pytest.mark.parametrize("event", [a_restart, a_new_leader, a_split, a_collection])
def test_only_changed_rows_are_read(event: Event, monkeypatch: pytest.MonkeyPatch) -> None:
    assert 3 <= play(event, monkeypatch) <= 11


@pytest.mark.parametrize("event", [a_merge, an_index_in_files])
def test_versions_that_come_together_are_found(event: Event, monkeypatch: pytest.MonkeyPatch) -> None:
    assert play(event, monkeypatch) > 11


def play_elsewhere(monkeypatch: pytest.MonkeyPatch) -> int:
    """Back up all rows and then their changes at a node that lacks a shard. Return how many the nodes have taken."""
    taken: list[Pair] = []
    newest_pairs = mvcc.newest_pairs

    def counted(pairs: list[Pair], *arguments: Any) -> list[Pair]:
        taken.extend(pair for pair in pairs if pair[0][1:2] != b"s")
        return newest_pairs(pairs, *arguments)

    async def scene(cluster: Cluster) -> None:
        node = next(node for node in cluster.nodes if node.host.find(1) is None)
        client, archive, asked = await cluster.session(1), memory_archive(), LocalCluster(node.instance)
        await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)")
        await client.run(f"INSERT INTO t SELECT g, g FROM generate_series(0, {ROWS}) g")
        with patch.object(mvcc, "newest_pairs", counted):
            await node.begin(create(asked, archive))
            await client.run("UPDATE t SET n = -n WHERE id % 9 <> 0", "DELETE FROM t WHERE id % 7 = 0")
            await a_new_leader_among_voters(cluster)
            assert not (await node.begin(create(asked, archive))).full
        await node.begin(restore(asked, archive, wanted=Selection("shardforge", "t", "back")))
        assert await client.rows("TABLE back ORDER BY id") == await client.rows("TABLE t ORDER BY id")

    monkeypatch.setattr(history, "PAIRS_A_TURN", 5)
    monkeypatch.setattr(local, "PAGE_BYTES", 1)
    run_scene(scene, nodes=4)
    return len(taken)


async def a_new_leader_among_voters(cluster: Cluster) -> None:
    leader = cluster.leader_of(1)
    await cluster.lead(1, next(node for node in cluster[leader].host.find(1).descriptor.voters if node != leader))


def test_workers_read_a_shard_of_which_the_node_has_no_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    assert play_elsewhere(monkeypatch) <= 20


@pytest.mark.mutant
def test_a_worker_that_leaves_out_tombstones_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    with mutated(retained_between, "if after else", "if False else"), pytest.raises(AssertionError):
        play_elsewhere(monkeypatch)


BROKEN = {
    "a restart forgets single notes": (a_restart, mutated(ChangeNotes._load, "in notes:", "in ():")),
    "absorbed versions are not noted": (a_merge, mutated(Application._absorb, "absorbing.stretches_of(command)", "[]")),
    "files are not noted": (an_index_in_files, mutated(Application._ingest, "newest or INFINITY", "0")),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", BROKEN)
def test_a_missed_change_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    event, broken = BROKEN[name]
    with broken, pytest.raises(AssertionError):
        play(event, monkeypatch)


@pytest.mark.mutant
def test_a_chain_that_goes_on_with_another_key_is_noticed() -> None:
    with mutated(decisions._has_ended, " or backup.key != facts.key", ""):
        assert_noticed(minutes=0.05, workload="backup", faults=(), nodes=1, by="with the newest key")
