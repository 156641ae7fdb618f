"""Replicated tables under the writers that run no statements: bulk loads, restores and standbys."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.standby.applying import Applier
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD
from shardforge.shard.calls.controller import Allocate
from shardforge.sim.clients import rows_of
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.catalog.sharing.remote_locks import RELEASE
from shardforge.sql.copy import bulk
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.replicated.stage import RAISE, RATE, SCHEMA, calls, clients, play, warm_up
from tests.sim.scenes import Cluster, Held, until
from tests.sim.standby.pair import STANDBY, Pair, on_a_pair
from tests.written_files import written_files


@pytest.mark.interpreted
@given_by(play)
async def test_a_load_of_files_is_seen_at_once(cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    files = written_files(monkeypatch, encoding.Encode)
    writer, reader = await cluster.session(2), await cluster.session(4)
    await writer.run(SCHEMA[0])
    for first in (1, 101):  # the first load replaces the empty table's storage
        await warm_up(reader)
        rows = [f"{n}\tc{n}\t1\n".encode() for n in range(first, first + 100)]
        await writer.driver.copy_in("COPY currency FROM STDIN", rows)
        assert await reader.value("SELECT sum(rate) FROM currency") == first + 99
    assert files


@pytest.mark.interpreted
@given_by(play)
async def test_a_load_ends_after_an_outage_of_the_oracle(cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    writer, reader = await clients(cluster)
    reach = cluster.hold(Allocate, sender=2, count=None, when=lambda parcel: parcel.call.after > 0)
    with pytest.raises(DatabaseError, match="outcome of the commit is unknown"):
        await writer.driver.copy_in("COPY currency FROM STDIN", [f"{n}\tc{n}\t1\n".encode() for n in range(4, 104)])
    reach.release()
    await asyncio.sleep(1)
    await warm_up(reader)
    assert await calls(cluster, reader.run(RATE)) == []
    await reader.run("SET lock_timeout = 500", "ALTER TABLE currency ADD note text")
    assert await reader.value("SELECT count(*) FROM currency") == 103


@given_by(play)
async def test_a_restored_table_is_replicated(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    archive, source = memory_archive(), LocalCluster(cluster[2].instance)
    await cluster[2].begin(create(source, archive))
    await writer.run(RAISE, "DROP TABLE currency CASCADE")
    await cluster[2].begin(restore(source, archive, wanted=Selection("shardforge", "currency")))
    await warm_up(reader)
    assert await calls(cluster, reader.run(RATE)) == []
    assert await reader.value(RATE) == 10


async def a_standby_marks_the_tables_of_a_step(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on(";".join(SCHEMA))
    readers = [node.session() for node in pair.nodes[1:]]
    for rate in (10, 11, 12):
        for reader in readers:
            assert await rows_of(reader, RATE) == [(rate,)]
            await asyncio.sleep(0.3)
            before = reader.coordinator.replicated.reads
            assert await rows_of(reader, RATE) == [(rate,)]
            assert reader.coordinator.replicated.reads > before
        await pair.pass_on("UPDATE currency SET rate = rate + 1")


test_a_standby_marks_the_tables_of_a_step = on_a_pair(a_standby_marks_the_tables_of_a_step, standbys=2)


async def a_new_controller_knows_the_tables_of_the_last_step(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("SELECT 1")
    former, next_one, other = sorted(pair.nodes[1:], key=lambda node: not node.controller)
    news = Held(lambda parcel: parcel.to == next_one.id and parcel.method in (PUBLISHED.name, RELEASE.name), count=None)
    pair.worlds[STANDBY].intercept = news.takes
    await pair.pass_on(";".join(SCHEMA))
    reader = other.session()
    while not reader.coordinator.replicated.reads:
        await rows_of(reader, RATE)
        await asyncio.sleep(0.1)
    former.host.find(META_SHARD).group.hand_over(next_one.id)
    await until(lambda: next_one.controller)
    await pair.pass_on(RAISE)
    assert await rows_of(reader, RATE) == [(11,)]


test_a_new_controller_knows_the_tables_of_the_last_step = on_a_pair(
    a_new_controller_knows_the_tables_of_the_last_step, standbys=3
)


@pytest.mark.mutant
@pytest.mark.interpreted
def test_a_step_with_an_old_catalog_is_noticed() -> None:
    with mutated(Applier._publish, "self._catalog.has_pending_ddl()", "False"), pytest.raises(AssertionError):
        test_a_new_controller_knows_the_tables_of_the_last_step()
