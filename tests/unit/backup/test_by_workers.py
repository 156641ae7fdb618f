"""Full backups and restores go by blocks: the node takes no row, and any cut into blocks and pages gives the same."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from unittest.mock import patch

import pytest

from shardforge.backup import by_workers, creation, recovery
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.state import State
from shardforge.encoding.compression import decompressed
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.restored_pages import rows_of
from shardforge.sql.bulk.workers import Workers
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.txn.bulk import ingest, pieces
from shardforge.txn.feeds.history import Wanted
from tests.inprocess import on_disk, run, running_node, session_of

BACK = Selection("shardforge", "t", "back")
FILL = "INSERT INTO t SELECT g, md5(g::text) FROM generate_series({}, {}) g"


async def pages_of(cluster: LocalCluster, wanted: Wanted) -> list[tuple[bytes, bytes]]:
    found, cursor = [], b"k"
    while cursor:
        page = await cluster.read(wanted, cursor)
        if page.count:
            found += rows_of(decompressed(page.data) if page.is_compressed else page.data).items()
        cursor = page.cursor
    return found


@pytest.mark.parametrize("seed", range(3))
async def test_blocks_bring_what_rows_do(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    pick = random.Random(seed)
    monkeypatch.setattr(by_workers, "PAGE_BYTES", pick.randrange(100, 900))
    async with running_node() as node:
        session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        await run(session, FILL.format(1, 60))
        await creation.create(cluster, archive, keep_seconds=600)
        for round_ in range(3):
            for _ in range(8):
                await run(session, f"UPDATE t SET v = v || '.' WHERE id % 9 = {pick.randrange(4)}")
                await run(session, f"DELETE FROM t WHERE id = {pick.randrange(60)}")
            await run(session, FILL.format(100 * round_ + 100, 100 * round_ + 130))
            last = await creation.create(cluster, archive, keep_seconds=600, full=not round_)
            for at in (last.until, Timestamp(pick.randint(last.since, last.until))):
                state, spans = await State.find(archive, at), [(b"a", b"\xfe")]
                rows = [row async for part in state.rows(spans) for row in part]
                behind = pick.choice([b"", pick.choice(rows)[0]])
                pages = [page async for page, _ in state.blocks(spans, behind, pick.randrange(1, 2000))]
                found = [row for page in pages for row in sorted(rows_of(recovery._encode(page)).items())]
                assert found == [row for row in rows if row[0] > behind]
        await recovery.restore(cluster, archive, wanted=BACK)
        assert await run(session, "TABLE back ORDER BY id") == await run(session, "TABLE t ORDER BY id")


async def test_a_worker_reads_the_versions_that_the_node_would(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(by_workers, "PAGE_BYTES", 150)
    async with running_node() as node:
        session, cluster, store = session_of(node), LocalCluster(node.instance), node.instance.store
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        await run(session, FILL.format(1, 30))
        moments = []
        for step in range(6):
            moments.append(await store.protected_timestamps.begin(f"a{step}", 60))
            await run(session, f"UPDATE t SET v = '{step}' WHERE id % 3 = 0")
            await run(session, f"DELETE FROM t WHERE id % 10 = {step}")
        wanted = Wanted(Timestamp(0), moments[2], moments[4])
        found = await pages_of(cluster, wanted)
        assert found == (await store.history.page(wanted, b"", 1 << 20)).pairs


@pytest.mark.parametrize("sqlstate", ["53100", "58030"])
async def test_a_backup_is_made_on_a_disk_that_takes_no_files(
    node, monkeypatch: pytest.MonkeyPatch, sqlstate: str
) -> None:
    session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
    await run(session, FILL.format(1, 60))
    with patch.object(Workers, "take", side_effect=StorageError("no folder", sqlstate)) as take:
        await creation.create(cluster, archive)
    assert take.called
    assert (await recovery.restore(cluster, archive, wanted=BACK)).rows == 60


@pytest.mark.slow
@pytest.mark.interpreted
def test_the_node_takes_no_row_of_a_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With real files and a real worker, whose job lasts over several pages. One row is stored in pieces."""
    monkeypatch.setattr(by_workers, "PAGE_BYTES", 100_000)
    monkeypatch.setattr(choice, "BACKUP_BYTES", 50_000)
    looked_at, newest_pairs = [], mvcc.newest_pairs
    monkeypatch.setattr(
        mvcc, "newest_pairs", lambda pairs, *more: looked_at.extend(pairs) or newest_pairs(pairs, *more)
    )
    config = on_disk(tmp_path / "data")

    async def main() -> None:
        async with running_node(config) as node:
            session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
            await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE, w text)")
            await run(session, FILL.format(1, 15_000))
            await run(session, "DELETE FROM t WHERE id % 100 = 0")
            await creation.create(cluster, archive)
            await run(session, "UPDATE t SET w = repeat('x', 3000000) WHERE id = 7")
            await creation.create(cluster, archive)
            assert (await recovery.restore(cluster, archive, wanted=BACK)).rows == 2 * 14_850
            assert len(looked_at) < 3000
            assert await run(session, "TABLE back ORDER BY id") == await run(session, "TABLE t ORDER BY id")

    asyncio.run(main())


@pytest.mark.interpreted
@pytest.mark.parametrize("turns", [0, 60])
async def test_a_page_may_come_to_two_nodes_at_once(monkeypatch: pytest.MonkeyPatch, turns: int) -> None:
    """A call is repeated while its first node still works. The two files have the same first key, which names them."""
    monkeypatch.setattr(pieces, "PIECE_BYTES", 301)
    monkeypatch.setattr(ingest, "AGAIN_SECONDS", 0.01)
    async with running_node() as node:
        session, archive = session_of(node), memory_archive()
        first, second = LocalCluster(node.instance), LocalCluster(node.instance)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        await run(session, FILL.format(1, 60))
        await creation.create(first, archive)
        write, link, made, linked = first.write, MemoryEngine.ingest, [], []
        read = pieces._read

        def noted_read(path: str, offset: int) -> bytes:
            made.append(Path(path).read_bytes())
            return read(path, offset)

        def noted_link(engine: MemoryEngine, parts: list[bytes]) -> None:
            linked.append(b"".join(parts))
            assert linked[-1] in made, "pieces of two files were mixed"
            link(engine, parts)

        async def twice(name: str, data: bytes, position: bytes) -> int:
            early = asyncio.ensure_future(write(name, data, position))
            for _ in range(turns):
                await asyncio.sleep(0)
            return max(await asyncio.gather(early, second.write(name, data, position)))

        monkeypatch.setattr(pieces, "_read", noted_read)
        monkeypatch.setattr(MemoryEngine, "ingest", noted_link)
        monkeypatch.setattr(first, "write", twice)
        await asyncio.wait_for(recovery.restore(first, archive, wanted=BACK), 10)
        assert linked
        assert await run(session, "TABLE back ORDER BY id") == await run(session, "TABLE t ORDER BY id")


@pytest.mark.interpreted
async def test_a_backup_takes_no_worker_for_which_there_is_no_room(node, monkeypatch: pytest.MonkeyPatch) -> None:
    session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
    await run(session, FILL.format(1, 60))
    with monkeypatch.context() as patch:
        patch.setattr(Workers, "available", False)
        patch.delattr(Workers, "take")
        await creation.create(cluster, archive)
    assert (await recovery.restore(cluster, archive, wanted=BACK)).rows == 60
