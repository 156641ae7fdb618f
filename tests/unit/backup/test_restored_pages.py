"""The pages of a restore: how a chain of backups is cut, what a node refuses, and who waits for a worker."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from msgspec.msgpack import encode

from shardforge.backup import by_workers, creation, cutting, recovery
from shardforge.backup.blocks import Block, Codec
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.state import State
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.node.controller.shard_map import ShardMap
from shardforge.rpc.retry import Backoff
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.restored_pages import Blocks, rows_of, size_of
from shardforge.sql.bulk.workers import Workers
from shardforge.storage import mvcc
from tests.inprocess import MEMORY, run, running_node, session_of

BACK = Selection("shardforge", "t", "back")
TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE)"
FILL = "INSERT INTO t SELECT g, md5(g::text) FROM generate_series(1, 60) g"


async def _here[T](call: Callable[[], T]) -> T:
    return call()


async def _source(pairs: list[Any], block_pairs: int) -> cutting.Source:
    for start in range(0, len(pairs), block_pairs):
        some = pairs[start : start + block_pairs]
        yield Block(0, 0, 0, some[0][0], some[-1][0], len(some)), Codec().seal(encode(some), "")


def _version(number: int, timestamp: int, value: bytes | None) -> Any:
    return mvcc.put_version(number.to_bytes(4), timestamp, value)


async def _pages(sources: list[cutting.Source], at: int, behind: bytes, page_bytes: int) -> list[tuple[bytes, bytes]]:
    return [
        (encode(Blocks(at, page)), high) async for page, high in cutting.pages_of(sources, _here, behind, page_bytes)
    ]


@pytest.mark.parametrize("seed", range(40))
async def test_any_cut_of_any_chain_gives_the_rows_of_the_moment(seed: int) -> None:
    pick = random.Random(seed)
    count = pick.randint(1, 5)
    at, rows, sources = 100 * count + pick.randrange(40), {}, []
    for backup in range(1, count + 1):
        pairs, low = [], pick.randrange(60)
        for timestamp in range(100 * backup, 100 * backup + pick.choice([0, 3, 40, 99])):
            number, value = low + pick.randrange(pick.choice([2, 40])), pick.choice([None, b"", pick.randbytes(30)])
            pairs.append(_version(number, timestamp, value))
            if timestamp <= at:
                rows[number.to_bytes(4)] = value
        sources.append(_source(sorted(pairs), pick.randint(1, 30)))
    low = behind = pick.choice([b"", pick.randrange(80).to_bytes(4)])
    found = []
    for data, high in await _pages(sources, at, behind, pick.randrange(1, 1500)):
        page = sorted(rows_of(data).items())
        assert low < high
        assert all(low < key <= high for key, _ in page)
        found, low = found + page, high
    assert found == sorted((key, value) for key, value in rows.items() if value is not None and key > behind)


@pytest.mark.interpreted
async def test_increments_are_cut_by_bisection_and_sent_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The same bytes as few large rows, and as many small ones. One increment is sparse, and two change every row."""
    looks, key = [], cutting._Opened.key
    monkeypatch.setattr(cutting._Opened, "key", lambda self, place: looks.append(place) or key(self, place))
    counts = []
    for rows, width in ((400, 800), (8000, 24)):
        chain = [
            [_version(n, 10 + at, bytes(width)) for n in range(0, rows, step)] for at, step in enumerate((1, 9, 1, 1))
        ]
        pages = await _pages([_source(pairs, rows // 10) for pairs in chain], 20, b"", 50_000)
        sizes = [size_of(data) for data, _ in pages]
        assert max(sizes) < 3 * 50_000
        assert sum(sizes) < 1.01 * len(encode(chain))
        counts.append(len(looks))
        looks.clear()
    assert counts[1] < 3 * counts[0]


async def test_a_full_backup_travels_compressed() -> None:
    pairs = [_version(n, 10, bytes(100)) for n in range(1000)]
    sources = [_source(pairs, 100), _source([_version(n, 11, None) for n in (5, 555)], 100)]
    pages = [data for data, _ in await _pages(sources, 20, b"", 20_000)]
    assert sum(map(len, pages)) < sum(map(size_of, pages)) / 4
    assert sum(len(rows_of(data)) for data in pages) == 998


@pytest.mark.interpreted
async def test_the_versions_of_a_busy_row_make_no_long_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(by_workers, "PAGE_BYTES", 100)
    async with running_node() as node:
        session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int)")
        await run(session, "INSERT INTO t VALUES (1, 0)")
        await creation.create(cluster, archive, keep_seconds=600)
        moments = []
        for _ in range(60):
            await run(session, "UPDATE t SET n = n + 1")
            moments.append(node.instance.store.oracle.last)
        await creation.create(cluster, archive, keep_seconds=600, full=True)
        for at in (moments[0], moments[30], moments[59]):
            state = await State.find(archive, Timestamp(at))
            [(page, _)] = [page async for page in state.blocks([(b"h", b"s")], b"", 1 << 20)][-1:]
            assert len(page.backups[0]) <= 3
        await recovery.restore(cluster, archive, moments[30], wanted=BACK)
        assert await run(session, "TABLE back") == [(1, 31)]


@pytest.mark.interpreted
@pytest.mark.parametrize("small_bytes", [0, 1 << 20], ids=["worker", "node"])
async def test_a_page_of_nonsense_is_refused(node, monkeypatch: pytest.MonkeyPatch, small_bytes: int) -> None:
    session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
    for statement in ("CREATE TYPE two AS (a int, b int)", TABLE, FILL, "ALTER TABLE t ADD COLUMN c two"):
        await run(session, statement)
    await creation.create(cluster, archive)
    monkeypatch.setattr(choice, "BACKUP_BYTES_IN_MEMORY", small_bytes)
    state = await State.find(archive, None)
    catalog = [row async for rows in state.rows(recovery.CATALOG_SPANS) for row in rows]
    landing = await cluster.begin_restore("nonsense", encode(catalog), BACK)
    pairs = [row async for rows in state.rows(landing.spans) for row in rows]
    (row, stored), (entry, _) = pairs[0], pairs[-1]
    frame = Codec().seal(encode([_version(1, 5, bytes(500))]), "")
    blocks = [
        b"\x01",
        encode([(b"", b"")]),
        frame[:4],
        frame[:-3],
        frame + frame,
        frame[:9] + bytes(len(frame) - 9),
    ]
    nonsense = [b"", b"\x81\xa2at\x01", b"\x91" * 100_000, encode([1]), *(encode(Blocks(9, [[b]])) for b in blocks)]
    nonsense += map(encode, ([(entry, b"")], [(entry, b"r12345678")], [(entry, b"g")], [(row, b"\xff")]))
    nonsense.append(encode([(row, stored), (row + b"\x00", stored)]))
    for data in nonsense:
        with pytest.raises(DatabaseError, match="cannot be read") as raised:
            await cluster.write("nonsense", data, b"")
        assert raised.value.sqlstate == "08P01"
    assert await cluster.write("nonsense", encode([(b"s" + row[1:], stored), (b"", b"")]), b"") == 0
    assert await cluster.write("nonsense", encode([(row, stored), (row, stored)]), b"") == 1


@pytest.mark.interpreted
async def test_a_restore_waits_for_a_worker_instead_of_taking_one_too_many(
    node, monkeypatch: pytest.MonkeyPatch
) -> None:
    session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
    await run(session, TABLE)
    await run(session, FILL)
    await creation.create(cluster, archive)
    workers, held, refusals, write, take = node.instance.workers, [], [], cluster.write, Workers.take
    while workers.available:
        held.append(await workers.take())

    async def within_limit(self: Workers) -> Any:
        assert self.available
        return await take(self)

    async def noted(name: str, data: bytes, position: bytes) -> int:
        try:
            return await write(name, data, position)
        except DatabaseError as error:
            refusals.append(error.sqlstate)
            while len(refusals) > 5 and held:
                await held.pop().close()
            raise

    monkeypatch.setattr(Workers, "take", within_limit)
    monkeypatch.setattr(cluster, "write", noted)
    monkeypatch.setattr(recovery, "BACKOFF", Backoff(0.001, 0.001))
    assert (await recovery.restore(cluster, archive, wanted=BACK)).rows == 120
    assert set(refusals) == {"53400"}
    assert await run(session, "TABLE back ORDER BY id") == await run(session, "TABLE t ORDER BY id")


@pytest.mark.interpreted
@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_shards_are_cut_before_a_restore_fills_them(monkeypatch: pytest.MonkeyPatch, sharding: str) -> None:
    limit, archive, moved, split = 200_000, memory_archive(), [], ShardMap.split
    digest = "SELECT count(*), md5(string_agg(v, '' ORDER BY id)) FROM t"
    monkeypatch.setattr(by_workers, "PAGE_BYTES", 10_000)
    monkeypatch.setattr(recovery, "BLOCKS_BYTES", 15_000)
    async with running_node(replace(MEMORY, sharding=replace(MEMORY.sharding, strategy=sharding))) as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        text = "SELECT string_agg(md5(g || ' ' || n), '') FROM generate_series(1, 30) n"
        await run(session, f"INSERT INTO t SELECT g, ({text}) FROM generate_series(1, 600) g")
        await creation.create(LocalCluster(node.instance), archive)
        expected = await run(session, digest)

    async def noted(self: ShardMap, shard: Any, at: bytes, *, sticky: bool) -> Any:
        moved.append(node.host.find(shard).machine.size_bytes)
        return await split(self, shard, at, sticky=sticky)

    monkeypatch.setattr(ShardMap, "split", noted)
    async with running_node(replace(MEMORY, sharding=replace(MEMORY.sharding, max_shard_size=limit))) as node:
        await recovery.restore(LocalCluster(node.instance), archive)
        assert 3 <= len(moved) <= 6
        assert max(moved) < limit / 4
        assert max(replica.machine.size_bytes for replica in node.host.live) < limit
        assert await run(session_of(node), digest) == expected
