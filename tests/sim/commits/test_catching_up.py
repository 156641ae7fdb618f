"""A slot, the columnar copy and a vector index read only what has changed while they were away, and miss nothing.

The scenes run on RocksDB. `CATCH_UP_ROWS` gives their table another size.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from shardforge.config import Config
from shardforge.shard.leader import changes
from shardforge.sql.columnar.filling import Filling
from shardforge.sql.columnar.table_copy import TableCopy
from shardforge.sql.vectors import graph, index
from shardforge.sql.vectors.entries import Entries
from shardforge.storage.changes import ChangeReader
from shardforge.storage.engine import Pair
from tests.sim.commits.test_backups import a_merge, a_split
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.slow import slow_after

pytestmark = pytest.mark.interpreted

ROWS = int(os.environ.get("CATCH_UP_ROWS", "1000"))
READER = 4
"""The node of the three readers. It has no replica."""
TAIL_ROWS = 4
REPORT = "SELECT count(*), sum(id), sum(n) FROM t"
SLOT = """SELECT chr(get_byte(data, 0)) FROM
    pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"""
Event = Callable[[Cluster], Awaitable[object]]


async def a_failover(cluster: Cluster) -> None:
    await cluster.crash(1)
    await until(lambda: all(map(cluster.leader_of, range(3))))


async def a_restart(cluster: Cluster) -> None:
    await cluster.restart(1, 2, 3)


async def a_snapshot(cluster: Cluster) -> None:
    await cluster.crash(3)
    await (await cluster.session(1)).run(*[f"INSERT INTO other VALUES ({key})" for key in cluster.ids_in(1)[:60]])
    await cluster.restart(3)
    await until(lambda: cluster[3].host.snapshots.received)
    await cluster.lead(1, 3)


async def a_purge_of_another_table(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("SELECT pg_drop_replication_slot('s')", "DROP TABLE other")
    await until(lambda: cluster[1].host.find(1).machine.gc_threshold, 100)


async def a_collection(cluster: Cluster) -> None:
    client, now = await cluster.session(1), cluster[1].store.oracle.last
    await client.run("SELECT pg_drop_replication_slot('s')")
    garbage = cluster[1].services.leaders.garbage
    garbage.horizon = lambda **_: now
    await until(lambda: all(cluster[1].host.find(shard).machine.collected >= now for shard in (1, 2)))


def counted(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the pairs that shards read for changes, the rows that indexes read, and the fillings of the copy."""
    counts: Counter[str] = Counter()
    pairs, put, fill = ChangeReader.pairs, Entries.put, Filling._fill

    def counted_pairs(*arguments: Any, **options: Any) -> Iterator[Pair]:
        for pair in pairs(*arguments, **options):
            counts["pairs"] += 1
            yield pair

    monkeypatch.setattr(ChangeReader, "pairs", counted_pairs)
    monkeypatch.setattr(Entries, "put", lambda *given: counts.update(vectors=len(given[1])) or put(*given))
    monkeypatch.setattr(Filling, "_fill", lambda *given: counts.update(fillings=1) or fill(*given))
    return counts


async def check_copies(cluster: Cluster, rows: int, nearest: list[int]) -> None:
    client, instance = await cluster.session(READER), cluster[READER].instance
    before = instance.telemetry.columnar_queries_total
    found = await client.rows(REPORT)
    assert instance.telemetry.columnar_queries_total == before + 1
    await client.run("SET shardforge.columnar = off")
    assert found == await client.rows(REPORT), "the columns differ"
    search = f"SELECT id FROM t ORDER BY v <-> '[0,0]' LIMIT {len(nearest)}"
    await client.run(search)  # it has the index built
    await instance.vectors.wait_until_current()
    [kept] = instance.vectors._indexes.values()
    assert (len(kept._entries.slots), [key for (key,) in await client.rows(search)]) == (rows, nearest), (
        "vectors differ"
    )


def play(event: Event, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Change three rows while the readers are there, and three before an event. Return what they read afterwards."""
    counts = counted(monkeypatch)

    def configure(config: Config) -> Config:
        storage = replace(config.storage, gc_retention_sec=600)
        return replace(config, storage=storage, columns=replace(config.columns, rows_min=100, wait_ms=60_000))

    async def scene(cluster: Cluster) -> None:
        client = await cluster.session(1)
        await client.run(
            "CREATE EXTENSION vector",
            "CREATE TABLE other (id int PRIMARY KEY)",
            "CREATE TABLE t (id int PRIMARY KEY, n int, v vector(2))",
            f"INSERT INTO t SELECT g, g, array[g % 1000, 9 + g / 1000] FROM generate_series(1, {ROWS}) g",
            "CREATE INDEX ON t USING hnsw (v vector_l2_ops)",
            "CREATE PUBLICATION p FOR TABLE t",
            "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        )
        await check_copies(cluster, ROWS, [1])
        moved, deleted = cluster.ids_in(1)[50:52], cluster.ids_in(2)[50:52]

        async def change(turn: int) -> None:
            await client.run(
                "BEGIN",
                f"UPDATE t SET n = 0, v = '[1,{turn}]' WHERE id = {moved[turn]}",
                f"DELETE FROM t WHERE id = {deleted[turn]}",
                f"INSERT INTO t VALUES ({-turn}, 7, '[3,{turn}]')",
                "COMMIT",
            )

        for node in cluster.nodes:  # else a replay notes the load's last rows in one batch with the changes
            for replica in node.host.live:
                replica.machine.engine.flush()
        await change(0)
        await check_copies(cluster, ROWS, [moved[0], 0])
        [kept], now = cluster[READER].instance.vectors._indexes.values(), cluster[READER].store.oracle.last
        await until(lambda: kept._bookmark.timestamp >= now)
        await cluster.crash(READER)
        await change(1)
        await event(cluster)
        counts.clear()
        await cluster.restart(READER)
        await check_copies(cluster, ROWS, [*moved, 0, -1])
        if event not in (a_collection, a_purge_of_another_table):
            kinds = Counter(kind for (kind,) in await (await cluster.session(READER)).rows(SLOT))
            assert [kinds[kind] for kind in "IUD"] == [2, 2, 2], "the slot differs"

    monkeypatch.setattr(graph, "SMALL_NUMBERS", 100)
    monkeypatch.setattr(graph, "TAIL_ROWS", TAIL_ROWS)
    monkeypatch.setattr(index, "BOOKMARK_SECONDS", 0.5)
    run_scene(scene, nodes=4, rocksdb=True, configure=configure)
    return counts


@pytest.mark.parametrize("event", slow_after(1, [a_failover, a_restart, a_split, a_snapshot, a_purge_of_another_table]))
def test_only_changed_rows_are_read(event: Event, monkeypatch: pytest.MonkeyPatch) -> None:
    counts = play(event, monkeypatch)
    assert counts["fillings"] == 0
    assert 6 <= counts["vectors"] <= 6 + TAIL_ROWS
    assert 10 <= counts["pairs"] <= 40


@pytest.mark.parametrize("event", slow_after(1, [a_collection, a_merge]))
def test_all_rows_are_compared_when_a_bookmark_is_refused(event: Event, monkeypatch: pytest.MonkeyPatch) -> None:
    counts = play(event, monkeypatch)
    assert counts["fillings"] == 1
    assert counts["vectors"] >= ROWS


BROKEN = {
    "forgotten deletions": (a_collection, changes._check_kept, "after < leader.machine.collected", "False"),
    "a fold keeps the old bookmark": (a_restart, TableCopy.replace, "WHERE number", "WHERE false AND number"),
    "dead slots count as saved": (a_restart, Entries.unsaved, "self.outdated", "()"),
}


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.parametrize("name", BROKEN)
def test_a_wrong_copy_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    event, *mistake = BROKEN[name]
    with mutated(*mistake), pytest.raises(AssertionError, match="differ"):
        play(event, monkeypatch)
