"""Replicated tables under the writers that run no statements: bulk loads, restores and standbys."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.sim.clients import rows_of
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.copy import bulk
from tests.asynchronous import given_by
from tests.sim.replicated.stage import RAISE, RATE, SCHEMA, calls, clients, play, warm_up
from tests.sim.scenes import Cluster
from tests.sim.standby.pair import Pair, on_a_pair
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
