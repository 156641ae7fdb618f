"""Change feeds and vector indexes follow commits at any node, wherever the shards are led."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from shardforge.shard.calls.commits import Finish
from shardforge.shard.calls.feeds import Pull, ReadChanges, VersionsIn
from shardforge.shard.leader import watches
from shardforge.shard.leader.watches import WAKE, Watch
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.feeds import change_watcher
from shardforge.txn.feeds.feed import Feed, changes
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until
from tests.unit.sql.session.test_changefeed import follow

ROWS = 40
UPDATE = "UPDATE t SET v = v + 1"


async def spread(cluster: Cluster, layout: str = "") -> SceneClient:
    """A client of table t, whose shards nodes 2 and 3 lead."""
    await cluster.lead(1, 2)
    await cluster.lead(2, 3)
    client = await cluster.session(1)
    await client.run(f"CREATE TABLE t (id int PRIMARY KEY, v int) {layout}")
    await client.run(f"INSERT INTO t SELECT generate_series(1, {ROWS}), 0")
    return client


async def feed_at(cluster: Cluster, node: int) -> closing[Feed]:
    table = cluster[node].instance.catalog.current("shardforge").table("public", "t")
    space = IndexSpace(table, table.indexes[0])
    return closing(await Feed.open(cluster[node].store.coordinator, space, cluster[node].instance.spill))


async def counted(feed: Feed) -> int:
    """How many changes a feed has, which come in order and each once."""
    found = [change[:2] async for batch in changes(feed) for change in batch]
    assert found == sorted(set(found))
    return len(found)


def receivers(cluster: Cluster, kind: type) -> list[int]:
    """The nodes to which calls of a kind go from now on."""
    found: list[int] = []
    cluster.hold(kind, when=lambda parcel: bool(found.append(parcel.to)))
    return found


def watches_of(cluster: Cluster) -> list[Watch]:
    leaders = [leader for node in cluster.nodes if node.running for leader in node.services.leaders.led.values()]
    return [one for leader in leaders for one in leader.listeners if isinstance(one, Watch)]


@given_by(run_scene)
async def test_a_feed_reads_by_the_batch_and_scans_only_the_shard_that_has_moved(cluster: Cluster) -> None:
    client = await spread(cluster)
    scans, reads = receivers(cluster, VersionsIn), receivers(cluster, ReadChanges)
    with await feed_at(cluster, 1) as feed:
        await client.run(UPDATE, UPDATE)
        assert (await counted(feed), scans, sorted(reads)) == (2 * ROWS, [], [2, 3])
        await client.run(UPDATE)
        await cluster.lead(1, 3)
        await cluster.lead(1, 2)
        await client.run(UPDATE)
        assert (await counted(feed), set(scans)) == (2 * ROWS, {2})


@pytest.mark.parametrize("hints_max", [30, 50_000])
def test_a_feed_goes_on_across_a_split_a_merge_and_a_crash(hints_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(cluster: Cluster) -> None:
        client = await spread(cluster)
        with await feed_at(cluster, 1) as feed:
            for event in (
                lambda: cluster.split(1),
                lambda: cluster[1].begin(cluster[1].controller.merging.merge(1)),
                lambda: cluster.crash(3),
            ):
                await client.run(UPDATE)
                await event()
                await client.run(UPDATE, UPDATE)
                assert await counted(feed) == 3 * ROWS

    monkeypatch.setattr(change_watcher, "HINTS_MAX", hints_max)
    monkeypatch.setattr(watches, "PAGE_HINTS", 7)
    run_scene(scene)


def test_one_scan_serves_a_backlog_of_any_length(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(cluster: Cluster) -> None:
        client = await spread(cluster)
        scans, counts = receivers(cluster, VersionsIn), []
        with await feed_at(cluster, 1) as feed:
            for updates in (2, 20):
                await client.run(*[UPDATE] * updates)
                assert await counted(feed) == updates * ROWS
                counts.append(len(scans))
                scans.clear()
            assert cluster[1].instance.spill.used == 0
        assert counts[0] == counts[1] > 0

    monkeypatch.setattr(change_watcher, "HINTS_MAX", 10)
    run_scene(scene)


@given_by(run_scene)
async def test_a_feed_bears_lost_and_late_messages(cluster: Cluster) -> None:
    client = await spread(cluster)
    with await feed_at(cluster, 1) as feed:
        for answers in (True, False):
            await client.run(UPDATE)
            held = cluster.hold(Pull, answers=answers)
            assert await counted(feed) == ROWS
            await client.run(UPDATE)
            held.release()
            assert await counted(feed) == ROWS
        held = cluster.hold(Finish)
        await client.run(UPDATE)
        assert await counted(feed) == ROWS, "a commit is acknowledged before all its shards have heard of it"


@given_by(run_scene)
async def test_a_feed_at_rest_asks_nothing_until_a_commit_or_a_move_wakes_it(cluster: Cluster) -> None:
    client = await spread(cluster, "WITH (shard_key = 'id')")
    await client.run("CREATE TABLE other (id int PRIMARY KEY) WITH (shard_key = 'id')")
    with await feed_at(cluster, 1) as feed:
        await counted(feed)
        await feed.wait(0.1)
        pulls, waiting = receivers(cluster, Pull), asyncio.create_task(feed.wait(3600))
        await client.run("INSERT INTO other VALUES (1)")
        await asyncio.sleep(2)
        assert (pulls, waiting.done()) == ([], False)
        lost, began = cluster.hold(WAKE), now()
        await client.run(f"{UPDATE} WHERE id = 1")
        await lost.caught()
        lost.drop()
        await waiting
        assert await counted(feed) == 1
        await asyncio.gather(feed.wait(3600), cluster.lead(1, 1), cluster.lead(2, 1))
        assert now() - began < 2


@given_by(run_scene, nodes=4)
async def test_watches_go_with_their_feeds_and_their_processes(cluster: Cluster) -> None:
    await spread(cluster)
    with await feed_at(cluster, 1):
        await feed_at(cluster, 4)
        assert len(watches_of(cluster)) == 4
    await cluster.crash(4)
    await until(lambda: not watches_of(cluster), 30)


@given_by(run_scene)
async def test_a_cursor_outlives_a_restart_of_all_nodes(cluster: Cluster) -> None:
    client = await spread(cluster)
    cursor = await cluster[1].store.oracle.next()
    await client.run(UPDATE)
    await cluster.restart(1, 2, 3)
    await (await cluster.session(3)).run("DELETE FROM t WHERE id = 1")
    options = f", CURSOR '{cursor}', UNTIL '{await cluster[2].store.oracle.next()}'"
    kinds = [event.kind async for event in follow(cluster.direct(2), options)]
    assert kinds == ["update"] * ROWS + ["delete", "resolved"]


@given_by(run_scene, nodes=4)
async def test_a_vector_index_is_built_where_it_is_used_and_has_the_commits_of_all_nodes(cluster: Cluster) -> None:
    writer, reader, instance = await spread(cluster), await cluster.session(4), cluster[4].instance

    async def nearest(count: int = 1) -> list[int]:
        counts = instance.usage.counts.values()
        before = sum(one.rows_read for one in counts)
        rows = await reader.rows(f"SELECT id FROM item ORDER BY v <-> '[0,0]' LIMIT {count}")
        assert sum(one.rows_read for one in counts) - before < 30, "the index is used"
        return sorted(number for (number,) in rows)

    await writer.run(
        "CREATE EXTENSION vector",
        "CREATE TABLE item (id int PRIMARY KEY, v vector(2))",
        "INSERT INTO item SELECT i, array[i, 5] FROM generate_series(1, 300) i",
        "CREATE INDEX ON item USING hnsw (v vector_l2_ops)",
    )
    assert await reader.value("SELECT id FROM item ORDER BY v <-> '[0,0]' LIMIT 1") == 1
    await instance.vectors.wait_until_current()
    assert [node.id for node in cluster.nodes if node.instance.vectors.memory] == [4]

    pair = sorted((cluster.ids_in(1)[50], cluster.ids_in(2)[50]))
    unheard = [cluster.hold(WAKE, count=None), cluster.hold(Finish)]
    await writer.run(f"UPDATE item SET v = '[1,1]' WHERE id IN {tuple(pair)}")
    assert await nearest(2) == pair

    await reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM t LIMIT 1")
    await writer.run(f"DELETE FROM item WHERE id IN {tuple(pair)}", "INSERT INTO item VALUES (0, '[0,1]')")
    await cluster.lead(1, 3)
    await cluster.lead(2, 2)
    for held in unheard:
        held.drop()
    await instance.vectors.wait_until_current()
    assert await nearest(2) == pair
    await reader.run("COMMIT")
    assert await nearest() == [0]
    await writer.run("DROP TABLE item")
    await until(lambda: not instance.vectors.memory and not watches_of(cluster))
