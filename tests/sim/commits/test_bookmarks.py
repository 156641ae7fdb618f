"""Shards name every change since a bookmark, or refuse it."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import QueryError
from shardforge.shard.calls.commits import Finish
from shardforge.shard.leader import changes
from shardforge.shard.state import terms
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.bulk.ingest import moment
from shardforge.txn.feeds.bookmarks import Bookmark, check_bookmark, is_history_lost, take_bookmark
from shardforge.txn.feeds.change_watcher import hints_between
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene
from tests.sim.test_feeds import ROWS, UPDATE, spread


def space_of(cluster: Cluster) -> IndexSpace:
    table = cluster[1].instance.catalog.current("shardforge").table("public", "t")
    return IndexSpace(table, table.indexes[0])


async def bookmark_of(cluster: Cluster) -> Bookmark | None:
    store = cluster[1].store
    return await take_bookmark(store.coordinator.client, space_of(cluster), await store.oracle.next())


async def changes_since(cluster: Cluster, bookmark: Bookmark) -> int | None:
    """The number of changes, or None for a refusal."""
    client, space = cluster[1].store.coordinator.client, space_of(cluster)
    try:
        await check_bookmark(client, space, bookmark)
    except QueryError as error:
        if is_history_lost(error):
            return None
        raise
    pages = hints_between(client, space.whole(), None, bookmark.timestamp, await cluster[1].store.oracle.next())
    return sum([len(hints) async for hints in pages])


async def intents_are_waited_for(cluster: Cluster) -> None:
    client = await spread(cluster)
    bookmark, held = await bookmark_of(cluster), cluster.hold(Finish, count=None)
    await client.run(UPDATE)
    asyncio.get_running_loop().call_later(1, held.release)
    assert await changes_since(cluster, bookmark) == ROWS


async def backdated_versions_are_waited_for(cluster: Cluster) -> None:
    await spread(cluster)
    bookmark, key = await bookmark_of(cluster), space_of(cluster).whole()[0][0] + b"\x01"
    async with moment(cluster[1].store.coordinator, [(key, key)]) as earlier:
        counting = cluster[1].begin(changes_since(cluster, bookmark))
        await asyncio.wait([counting], timeout=1)
        await earlier.write([(key, None)])
    assert await counting == 1


async def purged_keys_are_refused(cluster: Cluster) -> None:
    client, store = await spread(cluster), cluster[1].store
    bookmark = await bookmark_of(cluster)
    await store.coordinator.clear([space_of(cluster).whole()], await store.oracle.next())
    await client.run("INSERT INTO t SELECT generate_series(100, 110), 0")
    assert await changes_since(cluster, bookmark) is None


async def other_keys_are_refused(cluster: Cluster) -> None:
    client = await spread(cluster)
    bookmark = await bookmark_of(cluster)
    await client.run("ALTER TABLE t RENAME TO former", "CREATE TABLE t (id int PRIMARY KEY)")
    assert await changes_since(cluster, bookmark) is None


async def a_follower_that_was_away_accepts_the_marks_of_all_terms(cluster: Cluster) -> None:
    client, bookmarks = await spread(cluster), []
    await cluster.lead(2, 2)
    await cluster.crash(3)
    for leader in (1, 2):
        await cluster.lead(1, leader)
        bookmarks.append(await bookmark_of(cluster))
        await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(1)[-leader]})")
        bookmarks.append(await bookmark_of(cluster))
    await cluster.restart(3)
    await cluster.lead(1, 3)
    assert [await changes_since(cluster, one) for one in bookmarks] == [2, 1, 1, 0]


BROKEN = {
    intents_are_waited_for: (hints_between, "wait=True", "wait=False"),
    backdated_versions_are_waited_for: (hints_between, "wait=True", "wait=True, spans=spans"),
    purged_keys_are_refused: (changes.check_mark, "leader.machine.gc_threshold", "0"),
    other_keys_are_refused: (check_bookmark, "bookmark.keys != _digest(keys)", "False"),
    a_follower_that_was_away_accepts_the_marks_of_all_terms: (terms.has_passed, "(term.inherited, ", "(0, "),
}


@pytest.mark.parametrize("scene", BROKEN)
def test_no_change_is_missed(scene) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", BROKEN)
def test_a_broken_build_is_noticed(scene) -> None:
    with mutated(*BROKEN[scene]), pytest.raises(AssertionError):
        run_scene(scene)
