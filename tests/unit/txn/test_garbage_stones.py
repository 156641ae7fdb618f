"""Where much garbage is collected, some stays for a while: no scan steps over all that was removed in one call."""

from __future__ import annotations

from collections import deque
from itertools import pairwise

import pytest

from shardforge.ids import META_SHARD
from shardforge.shard.leader import garbage, sweep
from shardforge.storage import mvcc
from tests.inprocess import run, running_node, session_of
from tests.peers import until

ROWS = 3_000


@pytest.fixture(autouse=True)
def crowded(monkeypatch):
    monkeypatch.setattr(garbage, "QUEUE_MAX", 0)
    monkeypatch.setattr(garbage, "INTERVAL_SECONDS", 3600)  # the test collects


class Table:
    """One whose versions are counted."""

    def __init__(self, node):
        self.node, self.session, self.store = node, session_of(node), node.instance.store
        self.garbage = node.services.leaders.garbage
        self.garbage._retention_us = 0
        [self.shard] = [one for one in self.store.services.leaders.led.values() if one.replica.id != META_SHARD]

    async def change(self, *statements):
        for statement in statements:
            await run(self.session, statement)
        await until(lambda: not self.node.metrics()["commit_marks"])
        await self.store.membership.renew()

    def versions(self):
        return [key for key, _ in self.shard.machine.engine.scan(*mvcc.versions_of(b"", b"\xff"))]

    async def collected(self):
        """The versions that are left when nothing more is due."""
        while self.shard.garbage or self.garbage._ripe or self.garbage.collect():
            self.garbage.collect()
            await self.shard.ordered(garbage.Collect(()))
        await self.shard.ordered(garbage.Collect(()))
        return self.versions()

    async def much_later(self):
        self.garbage._stones = deque((0, entry) for _, entry in self.garbage._stones)
        return await self.collected()


def longest_run(before, after):
    """The most versions in a row that were removed."""
    left = set(after)
    places = [-1, *(place for place, key in enumerate(before) if key in left), len(before)]
    return max(behind - place - 1 for place, behind in pairwise(places))


FILL = ("CREATE TABLE t (id int PRIMARY KEY, n int)", f"INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g")


async def test_of_many_deleted_rows_a_few_stay_for_a_while_and_nobody_sees_them(node):
    table = Table(node)
    await table.change(*FILL, "UPDATE t SET n = 1", "DELETE FROM t")
    before, after = table.versions(), await table.collected()
    assert len(after) < len(before) / 10
    assert longest_run(before, after) < len(before) / 4
    assert await run(table.session, "SELECT * FROM t") == []
    assert await table.much_later() == []


async def test_a_sweep_leaves_stones_too_and_later_ones_lift_them(monkeypatch):
    monkeypatch.setattr(garbage, "SWEEP_PAUSE_SECONDS", 0)
    async with running_node() as node:
        table = Table(node)
        await table.change(*FILL, "DELETE FROM t")
        before, collector = table.versions(), table.garbage
        table.shard.garbage.clear()  # as after a restart
        shard = table.shard
        await collector.sweep(shard)
        after = await table.collected()
        assert 0 < len(after) < len(before) / 10
        assert longest_run(before, after) < len(before) / 4
        assert await run(table.session, "SELECT * FROM t") == []
        assert shard.replica.id in collector._with_stones
        await collector.sweep(shard)
        assert await table.collected() == []


async def test_a_row_with_very_many_versions_is_swept_in_several_commands_and_its_tombstone_last(monkeypatch):
    monkeypatch.setattr(garbage, "SWEEP_PAIRS", 10)
    monkeypatch.setattr(sweep, "is_stone", lambda *_: False)
    async with running_node() as node:
        table = Table(node)
        await table.change(FILL[0], "INSERT INTO t VALUES (1, 0)", *["UPDATE t SET n = n + 1"] * 100, "DELETE FROM t")
        collector = table.garbage
        await collector.sweep(table.shard)
        assert [mvcc.is_row(key) for key in table.versions()] == [False]
        await collector.sweep(table.shard)
        assert table.versions() == []


@pytest.mark.interpreted
async def test_garbage_that_was_noted_before_a_split_is_collected_in_both_shards(monkeypatch):
    monkeypatch.setattr(garbage, "SORTED_A_TURN", 100)
    async with running_node() as node:
        table = Table(node)
        await table.change(*FILL, "DELETE FROM t")
        await node.operations.split(table.shard.replica.id, mvcc.key_of(table.versions()[ROWS]))
        shards = [one for one in table.store.services.leaders.led.values() if one.replica.id != META_SHARD]
        assert len(shards) == 2
        await until(lambda: all(shard.open for shard in shards))
        monkeypatch.setattr(garbage, "STONES_US", 0)
        while table.garbage:
            await table.store.membership.renew()
            table.garbage.collect()
            await shards[0].ordered(garbage.Collect(()))
        for table.shard in shards:
            assert await table.collected() == []
