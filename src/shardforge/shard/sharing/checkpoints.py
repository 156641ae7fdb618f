"""Gives a worker links to the files of a replica on this machine, whichever process owns it.

Fetching a table's versions from the leader instead costs ten times as much, and as much disk as the table.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from shardforge.encoding.accounts import account_of
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import Bounds, Timestamp
from shardforge.ports import Blocking
from shardforge.rpc.calls import Calls, Method
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.client.client import Shard, ShardClient
from shardforge.shard.sharing.machine import Machine, owner_of
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage.files import failure


class Wanted(msgspec.Struct, frozen=True, array_like=True):
    """The arguments of `Checkpoints.make`, for another process."""

    shard: ShardDescriptor
    rows: list[Bounds]
    timestamp: Timestamp
    folder: str


LINK: Final = Method("copies.link", Wanted, bool, 30.0)

log = logging.getLogger("shardforge.shard")


class Checkpoints:
    """The checkpoints that one process makes, for itself and for the others of its machine."""

    def __init__(self, client: ShardClient, calls: Calls, blocking: Blocking, machine: Machine | None) -> None:
        self._client = client
        self._calls = calls
        self._blocking = blocking
        self._machine = machine
        if machine is not None:
            calls.answer(LINK, self._on_link)

    async def make(self, shard: Shard, rows: Sequence[Bounds], timestamp: Timestamp, folder: Path) -> bool:
        """Make a folder with every commit up to a timestamp. Return False if no replica here has all rows soon.

        `rows` are the spans of one index, and only they are sure to be current. Without spans, everything is.
        Raises what `Shard.ask` does, and StorageError.
        """
        if self._machine is None or self._client.host.find(shard.id) is not None:
            return await self._own(shard, rows, timestamp, folder)
        if (owner := await owner_of(self._machine, shard)) is None:
            return False
        wanted = Wanted(shard.descriptor, list(rows), timestamp, str(folder))
        try:
            return await self._calls.to(owner, LINK, wanted)
        except DatabaseError as error:
            log.info("node %d gives no links to shard %d, so its rows are fetched: %s", owner, shard.id, error)
            return False

    async def _own(self, shard: Shard, rows: Sequence[Bounds], timestamp: Timestamp, folder: Path) -> bool:
        replica = await shard.copy_at(timestamp, rows)
        if replica is None or replica.damage is not None:
            return False
        engine = replica.machine.engine

        def is_unchanged() -> bool:  # one that was split, replaced or removed meanwhile has let go of rows
            is_same = replica.machine.engine is engine and replica.descriptor.epoch == shard.descriptor.epoch
            return replica.is_whole and is_same

        try:
            await self._blocking.run(partial(engine.checkpoint, folder, {account_of(start) for start, _ in rows}))
        except StorageError:
            if is_unchanged():
                raise
        return is_unchanged()

    async def _on_link(self, wanted: Wanted) -> bool:
        shard, folder = self._client.router.shard_of(wanted.shard.span.start), Path(wanted.folder)
        if (shard.id, shard.descriptor.epoch) != (wanted.shard.id, wanted.shard.epoch):
            return False
        # The job may end and remove its folder meanwhile, and RocksDB's error would look like damage.
        beside = folder.parent.with_name(f"{folder.parent.name}.{folder.name}")
        try:
            if is_made := await self._own(shard, wanted.rows, wanted.timestamp, beside):
                await self._blocking.run(partial(beside.rename, folder))
        except MovedError:
            return False
        except OSError as error:
            raise failure(error, "link the files of a replica") from error
        finally:
            await self._blocking.run(partial(shutil.rmtree, beside, ignore_errors=True))
        return is_made
