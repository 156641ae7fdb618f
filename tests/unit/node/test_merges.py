"""When the controller begins a merge: neighbours that are small together for so long, and are left alone."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

from shardforge.cluster.usage import ProcessUse
from shardforge.config import Config
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.merges import ShardMerger
from shardforge.ports import Clock
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage.space import Pressure, Space
from shardforge.txn.shards.shardmap import ShardRow
from shardforge.versions import NEWEST, VersionGate
from tests.unit.cluster.test_placement import shard, view

SPAN = Span(b"a", b"b")


class Watch:
    """A controller of three nodes, over shards of so many MiB."""

    def __init__(self, after: int = 60, least: int = 1) -> None:
        config = replace(Config().sharding, merge_after_sec=after, initial_shard_count=least, max_shard_size=1 << 30)
        self.sticky: set[ShardId] = set()
        self.view = view(1, 2, 3)
        self.controller: Any = SimpleNamespace(view=lambda: self.view, config=replace(Config(), sharding=config))
        self.controller.reports = {}
        self.controller.splitting = SimpleNamespace(merging_limit=lambda: config.max_shard_size)
        self.host: Any = SimpleNamespace(node=1, gate=VersionGate(), space=Space(Pressure.OK, 0, 0))
        self.host.gate.version = NEWEST
        self.merging = ShardMerger(self.controller, cast("Clock", None), self.host)

    def tick(
        self,
        now: float,
        *mib: int,
        epochs: tuple[int, ...] = (1, 1, 1, 1),
        busy: Collection[ShardId] = (),
        load: int = 0,
    ) -> list[int]:
        states = [shard(1, 2, 3, number=number, mib=size, load=load) for number, size in enumerate((0, *mib))]
        known = [ShardDescriptor(one.id, SPAN, epochs[one.id - 1]) for one in states]
        rows = {number: ShardRow(number, SPAN, 1, sticky=True) for number in self.sticky}
        self.controller.map = SimpleNamespace(shards=known, whole=True, rows=rows)
        self.controller.history = SimpleNamespace(moving=lambda: set(busy))
        self.controller.shards = lambda: [SimpleNamespace(state=state) for state in states]
        self.controller.now = lambda: now
        left = self.merging.due()
        return [] if left is None else [left]


def test_what_was_split_for_its_load_stays_apart_while_it_is_loaded() -> None:
    watch = Watch()
    watch.view.use = {NodeId(1): ProcessUse(0.6, 0.6)}
    assert watch.tick(0, 1, 1, 1, 1, load=40) == watch.tick(1000, 1, 1, 1, 1, load=40) == []
    watch.tick(1001, 1, 1, 1, 1, load=2)
    assert watch.tick(1061, 1, 1, 1, 1, load=2) == [1]


def test_neighbours_are_merged_once_they_were_small_for_long_enough() -> None:
    watch = Watch()
    assert watch.tick(0, 1, 1) == []
    assert watch.tick(59, 1, 1) == []
    assert watch.tick(60, 1, 1) == [1]
    assert watch.tick(61, 1, 1) == [], "it did not come to that: they rest twice as long"
    assert watch.tick(180, 1, 1) == []
    assert watch.tick(181, 1, 1) == [1]


def test_what_grows_splits_or_moves_in_between_begins_again() -> None:
    watch = Watch()
    watch.tick(0, 1, 1)
    assert watch.tick(30, 1, 300) == []
    assert watch.tick(60, 1, 1) == []
    assert watch.tick(119, 1, 1, epochs=(2, 1)) == []
    assert watch.tick(121, 1, 1, epochs=(2, 1)) == []
    assert watch.tick(150, 1, 1, epochs=(2, 1), busy={ShardId(2)}) == []
    assert watch.tick(190, 1, 1, epochs=(2, 1)) == []
    assert watch.tick(250, 1, 1, epochs=(2, 1)) == [1]


def test_one_at_a_time_and_never_below_what_was_made_first() -> None:
    watch = Watch(least=2)
    watch.tick(0, 1, 1, 1, 1)
    assert watch.tick(60, 1, 1, 1, 1) == [1]
    assert watch.tick(61, 1, 1, 1, 1) == [2]
    few = Watch(least=4)
    few.tick(0, 1, 1, 1, 1)
    assert few.tick(100, 1, 1, 1, 1) == []


def test_what_was_split_by_hand_is_not_merged_by_itself() -> None:
    watch = Watch()
    watch.sticky = {ShardId(2)}
    watch.tick(0, 1, 1)
    assert watch.tick(1000, 1, 1) == []
    watch.sticky.clear()
    watch.tick(1001, 1, 1)
    assert watch.tick(1061, 1, 1) == [1]


def test_a_large_neighbour_is_merged_if_the_disk_has_room_for_its_copy() -> None:
    watch = Watch()
    watch.host.space = Space(Pressure.OK, 150 << 20, 1 << 30)
    assert watch.tick(0, 1, 100) == watch.tick(100, 1, 100) == []
    watch.host.space = Space(Pressure.OK, 250 << 20, 1 << 30)
    watch.tick(100, 1, 100)
    assert watch.tick(200, 1, 100) == [1]


def test_nothing_is_merged_with_the_setting_0() -> None:
    never = Watch(after=0)
    never.tick(0, 1, 1)
    assert never.tick(1000, 1, 1) == []
