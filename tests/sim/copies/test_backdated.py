"""Versions that arrive under a timestamp which others have already: every later read is right, wherever it runs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from shardforge.shard.calls.commits import Order
from shardforge.shard.state.command import Ingest
from shardforge.sim import cluster
from shardforge.sim.clients import rows_of
from shardforge.sim.network import RAFT
from shardforge.sql.bulk import choice
from shardforge.txn.bulk.ingest import IngestTimestamp, moment
from tests.sim.copies.stage import ADD, BY_KEY, SCAN, SNAPSHOT, Stage, play
from tests.sim.mutation import mutated

pytestmark = pytest.mark.interpreted


@pytest.fixture(autouse=True)
def few_rows_go_as_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(choice, "DDL_ROWS", 10)


async def beside_a_reader(s: Stage, node: int, work):
    """Run work at a node whose copy another client opens just before the file is linked, and which then lags."""
    await asyncio.sleep(1)  # the cluster's own work after its start has taken its timestamps
    bystander = await s.warm_reader(node)
    held = s.cluster.hold(Order, when=lambda parcel: isinstance(parcel.call.command, Ingest))
    working = s.cluster[node].begin(work(s.cluster.direct(node)))
    await held.caught()
    await bystander.run(SCAN)
    lagging = s.cluster.hold(RAFT, to=2, count=None)
    held.release()
    await asyncio.wait([working], timeout=0.2)
    lagging.release()
    return await working


async def a_load_counts_its_rows(s: Stage, node: int) -> None:
    async def load(_session):
        driver = s.cluster[node].connect()
        await driver.log_in()
        await driver.execute_script("BEGIN; CREATE TABLE staged (place int PRIMARY KEY)")
        await driver.copy_in("COPY staged FROM STDIN", [b"%d\n" % place for place in range(40)])
        return await rows_of(driver, "SELECT count(*) FROM staged")

    assert await beside_a_reader(s, node, load) == [(40,)]


async def a_block_reads_what_its_ddl_has_written(s: Stage, node: int, *statements: str) -> None:
    async def block(session):
        for statement in statements:
            await session.execute(statement)
        await session.execute("SET enable_seqscan = off")
        return await rows_of(session, "SELECT id FROM u WHERE n = -7")

    await s.writer.run("CREATE TABLE u (id int PRIMARY KEY, n int)")
    await s.writer.run("INSERT INTO u SELECT g, -g FROM generate_series(1, 60) g")
    assert await beside_a_reader(s, node, block) == [(7,)]


@asynccontextmanager
async def row_comes_again_afterwards(s: Stage) -> AsyncIterator[None]:
    """The row 1 is written once more, as by a restore's page that was sent twice and arrives after the restore."""
    row = s.cluster[1].services.leaders.led[1].newest_in(b"r", b"s")[0]
    async with moment(s.cluster[1].store.coordinator, [(row[0], row[0])]) as now:
        yield
        await now.write([row])


async def a_late_row_stays_below_an_update(s: Stage) -> None:
    async with row_comes_again_afterwards(s):
        await s.writer.run(ADD)
        s.cluster[1].host.find(1).machine.cache.clear()  # other rows have taken its place
        await s.writer.run("SELECT n FROM t WHERE id = 2")  # the cache takes the writes of an index that is read
    await s.writer.run(ADD)
    assert await s.writer.value(BY_KEY) == 2


async def a_late_row_stays_below_a_deletion(s: Stage) -> None:
    async with row_comes_again_afterwards(s):
        await s.writer.run("DELETE FROM t WHERE id = 1")
        for _ in range(20):
            await s.writer.run("UPDATE t SET n = 1 WHERE id = 2")  # versions grow old by the timestamps after them
            await asyncio.sleep(0.5)
    assert await s.writer.value("SELECT count(*) FROM t") == 2


def after_ddl(node: int, *statements: str):
    return lambda s: a_block_reads_what_its_ddl_has_written(s, node, *statements)


INDEX, REWRITE = "CREATE INDEX ON u (n)", "ALTER TABLE u ALTER n TYPE bigint"
NO_TIMESTAMP_FOLLOWS = moment, "    await coordinator.oracle.next()\n", ""
SCENES = {
    "a load at a follower": (partial(a_load_counts_its_rows, node=2), NO_TIMESTAMP_FOLLOWS),
    "a load at a mirror": (partial(a_load_counts_its_rows, node=5), NO_TIMESTAMP_FOLLOWS),
    "an index": (after_ddl(2, "BEGIN", INDEX), NO_TIMESTAMP_FOLLOWS),
    "a rewrite": (after_ddl(5, "BEGIN", REWRITE), NO_TIMESTAMP_FOLLOWS),
    "an index at REPEATABLE READ": (after_ddl(5, SNAPSHOT, INDEX), NO_TIMESTAMP_FOLLOWS),
    "a rewrite at SERIALIZABLE": (after_ddl(2, "BEGIN ISOLATION LEVEL SERIALIZABLE", REWRITE), NO_TIMESTAMP_FOLLOWS),
    "the cache": (a_late_row_stays_below_an_update, (IngestTimestamp.write, "backdated=True", "backdated=False")),
    "the garbage collection": (a_late_row_stays_below_a_deletion, (moment, "coordinator.oracle.last", "1 << 62")),
}


@pytest.mark.parametrize("name", SCENES)
def test_a_later_read_is_right(name: str) -> None:
    play(SCENES[name][0])


@pytest.mark.mutant
@pytest.mark.parametrize("name", SCENES)
def test_a_build_without_the_guard_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "check_cache", None)  # it would stop the replica before a client sees anything
    scene, mistake = SCENES[name]
    with mutated(*mistake), pytest.raises(AssertionError) as noticed:
        play(scene)
    assert noticed.traceback[-1].path == Path(__file__), "a client notices it"
