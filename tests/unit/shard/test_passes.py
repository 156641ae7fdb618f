"""The syncs of a turn are handed over together, and no replica goes on before its own has ended well."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.ports import Synced
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import Collect, Outcome
from tests.inline import Inline
from tests.stores import open_directory, open_store, put_rows
from tests.unit.shard.test_replica import A, B


class HeldDisk(Inline):
    """It gives one hand-over to the test: the first that has a certain file."""

    def __init__(self) -> None:
        self.file = -1
        self.held: asyncio.Future[tuple[Sequence[int], Synced]] = asyncio.Future()

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        if self.file in descriptors and not self.held.done():
            self.held.set_result((descriptors, done))
        else:
            super().sync_files(descriptors, done)


class Turn(NamedTuple):
    replicas: list[Replica]
    outcomes: list[asyncio.Future[Outcome]]
    files: Sequence[int]
    end_syncs: Synced


@asynccontextmanager
async def turn_of_two_shards(folder: Path) -> AsyncIterator[Turn]:
    data, disk = open_directory(folder / "data"), HeldDisk()
    config = replace(Config(), sharding=replace(Config().sharding, initial_shard_count=2))
    store = await open_store(data, config, SystemClock(), disk, lambda *_: None)
    try:
        await put_rows(store, {A: b"1"})
        await put_rows(store, {B: b"1"})
        replicas = store.host.replicas[1:]
        disk.file = replicas[0].machine.log._descriptor
        yield Turn(replicas, [replica.ordered(Collect(())) for replica in replicas], *await disk.held)
    finally:
        await store.close()
        data.close()


async def iterations() -> None:
    for _ in range(50):
        await asyncio.sleep(0)


async def test_one_hand_over_has_both_logs_and_nothing_is_applied_before_its_end(tmp_path: Path) -> None:
    async with turn_of_two_shards(tmp_path) as turn:
        turn.replicas[0].wake()
        await iterations()
        early = [outcome.done() for outcome in turn.outcomes]
        turn.end_syncs({})
        assert {replica.machine.log._descriptor for replica in turn.replicas} <= set(turn.files)
        assert early == [False, False]
        assert [outcome.result() for outcome in turn.outcomes] == [Outcome.APPLIED] * 2, "in the same pass"


async def test_a_failed_sync_stops_only_its_own_replica(tmp_path: Path) -> None:
    async with turn_of_two_shards(tmp_path) as turn:
        turn.end_syncs({turn.replicas[0].machine.log._descriptor: OSError(errno.EIO, "Input/output error")})
        assert await asyncio.gather(*turn.outcomes) == [Outcome.UNKNOWN, Outcome.APPLIED]


async def test_a_replica_that_is_closed_finishes_its_entry_first(tmp_path: Path) -> None:
    async with turn_of_two_shards(tmp_path) as turn:
        closing = asyncio.create_task(turn.replicas[0].close())
        await iterations()
        turn.end_syncs({})
        await closing
        assert await turn.outcomes[0] is Outcome.APPLIED
