"""Where much garbage is collected, some stays for a while: no scan steps over all that was removed in one call."""

from __future__ import annotations

from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from shardforge.ids import META_SHARD
from shardforge.shard import sweep
from shardforge.shard.remote.calls import Head, Sweep
from shardforge.shard.remote.service import ShardService
from shardforge.storage import mvcc
from shardforge.txn import garbage
from tests.inprocess import run, running_node, session_of
from tests.peers import until

ROWS = 3_000


@pytest.fixture(autouse=True)
def crowded(monkeypatch):
    monkeypatch.setattr(garbage, "QUEUE_MAX", 0)
    monkeypatch.setattr(garbage, "FOLLOWERS_US", 0)
    monkeypatch.setattr(garbage, "INTERVAL_SECONDS", 3600)  # the test collects


class Table:
    """One whose versions are counted."""

    def __init__(self, node):
        self.node, self.session, self.store = node, session_of(node), node.instance.store
        [self.shard] = [one for one in self.store.participants if one.replica.id != META_SHARD]

    async def change(self, *statements):
        for statement in statements:
            await run(self.session, statement)
        await until(lambda: not self.node.metrics()["commit_marks"])

    def versions(self):
        return [key for key, _ in self.shard.replica.engine.scan(*mvcc.versions_of(b"", b"\xff"))]

    async def collected(self):
        """The versions that are left when nothing more is due."""
        while any(self.store.garbage._queues.values()) or self.store.garbage.collect():
            self.store.garbage.collect()
            await self.shard.ordered(garbage.Collect(()))
        await self.shard.ordered(garbage.Collect(()))
        return self.versions()

    async def much_later(self):
        self.store.garbage._newest_timestamp = lambda: self.store.oracle.last + garbage.STONES_US
        return await self.collected()


def longest_run(before, after):
    """The most versions in a row that were removed."""
    left = set(after)
    places = [-1, *(place for place, key in enumerate(before) if key in left), len(before)]
    return max(behind - place - 1 for place, behind in pairwise(places))


FILL = ("CREATE TABLE t (id int PRIMARY KEY, n int)", f"INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g")


async def test_of_many_deleted_rows_a_few_stay_for_a_while_and_nobody_sees_them():
    async with running_node() as node:
        table = Table(node)
        await table.change(*FILL, "UPDATE t SET n = 1", "DELETE FROM t")
        before, after = table.versions(), await table.collected()
        assert len(after) < len(before) / 10
        assert longest_run(before, after) < len(before) / 4
        assert await run(table.session, "SELECT * FROM t") == []
        assert await table.much_later() == []


@pytest.mark.parametrize("remote", [False, True])
async def test_a_sweep_leaves_stones_too_and_later_ones_lift_them(remote, monkeypatch):
    monkeypatch.setattr(garbage, "SWEEP_PAUSE_SECONDS", 0)
    async with running_node() as node:
        table = Table(node)
        await table.change(*FILL, "DELETE FROM t")
        before, collector = table.versions(), table.store.garbage
        for queue in collector._queues.values():
            queue.clear()  # as after a restart
        collector._retention_us = 0
        shard = as_led_elsewhere(table) if remote else table.shard
        await collector.sweep(shard)
        after = await table.collected()
        assert 0 < len(after) < len(before) / 10
        assert longest_run(before, after) < len(before) / 4
        assert await run(table.session, "SELECT * FROM t") == []
        assert collector._unswept[table.shard.replica.id] > table.store.oracle.last
        await collector.sweep(shard)
        assert await table.collected() == []


async def test_a_row_with_very_many_versions_is_swept_in_several_commands_and_its_tombstone_last(monkeypatch):
    monkeypatch.setattr(garbage, "SWEEP_PAIRS", 10)
    monkeypatch.setattr(sweep, "is_stone", lambda *_: False)
    async with running_node() as node:
        table = Table(node)
        await table.change(FILL[0], "INSERT INTO t VALUES (1, 0)", *["UPDATE t SET n = n + 1"] * 100, "DELETE FROM t")
        collector = table.store.garbage
        collector._retention_us = 0
        await collector.sweep(table.shard)
        assert [mvcc.is_row(key) for key in table.versions()] == [False]
        await collector.sweep(table.shard)
        assert table.versions() == []


def as_led_elsewhere(table):
    """The shard, with its sweeps answered as for another node."""
    replica = table.shard.replica
    service = ShardService(table.store.host, Mock(), Mock())
    head = Head(replica.id, table.store.serving_term, replica.descriptor.epoch, 0)
    remote = SimpleNamespace(sweep=lambda *asked: service.answer(Sweep(head, *asked)))
    return SimpleNamespace(remote=remote, replica=replica, descriptor=replica.descriptor, term=1)


async def test_garbage_that_was_noted_before_a_split_is_collected_in_both_shards(monkeypatch):
    monkeypatch.setattr(garbage, "SORTED_A_TURN", 100)
    async with running_node() as node:
        table = Table(node)
        await table.change(*FILL, "DELETE FROM t")
        await node.operations.split(table.shard.replica.id, mvcc.key_of(table.versions()[ROWS]))
        shards = [one for one in table.store.participants if one.replica.id != META_SHARD]
        assert len(shards) == 2
        monkeypatch.setattr(garbage, "STONES_US", 0)
        while table.store.garbage:
            table.store.garbage.collect()
        for table.shard in shards:
            assert await table.collected() == []
