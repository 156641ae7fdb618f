"""Gives a bulk worker a checkpoint (hard links to the files) of a replica in any process on this machine.

The worker can then read a whole table directly from those files. Fetching the table's versions from the leader instead
costs ten times as much, and needs as much disk space as the table.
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
    """The arguments of `Checkpoints.make`, as sent to another process."""

    shard: ShardDescriptor
    rows: list[Bounds]
    timestamp: Timestamp
    folder: str


LINK: Final = Method("copies.link", Wanted, bool, 30.0)

log = logging.getLogger("shardforge.shard")


class Checkpoints:
    """Creates checkpoints for this process and for the other processes of its machine."""

    def __init__(self, client: ShardClient, calls: Calls, blocking: Blocking, machine: Machine | None) -> None:
        self._client = client
        self._calls = calls
        self._blocking = blocking
        self._machine = machine
        if machine is not None:
            calls.answer(LINK, self._on_link)

    async def make(self, shard: Shard, rows: Sequence[Bounds], timestamp: Timestamp, folder: Path) -> bool:
        """Create a checkpoint in `folder` with every commit up to `timestamp`.

        Return False if no replica on this machine has all rows in time. `rows` are the spans of one index, and only
        they are guaranteed to be current. If `rows` is empty, everything is. Raises the errors of `Shard.ask`, and
        StorageError.
        """
        if self._machine is None or self._client.host.find(shard.id) is not None:
            return await self._own(shard, rows, timestamp, folder)
        if (owner := await owner_of(self._machine, shard)) is None:
            return False
        request = Wanted(shard.descriptor, list(rows), timestamp, str(folder))
        try:
            return await self._calls.to(owner, LINK, request)
        except DatabaseError as error:
            log.info(
                "node %d could not link the files of shard %d, so its rows are fetched: %s", owner, shard.id, error
            )
            return False

    async def _own(self, shard: Shard, rows: Sequence[Bounds], timestamp: Timestamp, folder: Path) -> bool:
        replica = await shard.copy_at(timestamp, rows)
        if replica is None or replica.damage is not None:
            return False
        engine = replica.machine.engine

        def is_unchanged() -> bool:  # a replica that was split, replaced or removed meanwhile has dropped rows
            is_same = replica.machine.engine is engine and replica.descriptor.epoch == shard.descriptor.epoch
            return replica.is_whole and is_same

        try:
            await self._blocking.run(partial(engine.checkpoint, folder, {account_of(start) for start, _ in rows}))
        except StorageError:
            if is_unchanged():
                raise
        return is_unchanged()

    async def _on_link(self, request: Wanted) -> bool:
        shard, folder = self._client.router.shard_of(request.shard.span.start), Path(request.folder)
        if (shard.id, shard.descriptor.epoch) != (request.shard.id, request.shard.epoch):
            return False
        # Build it outside the job's folder. If the job ended and removed that folder, RocksDB's error would look like
        # corruption.
        staging_folder = folder.parent.with_name(f"{folder.parent.name}.{folder.name}")
        try:
            if is_created := await self._own(shard, request.rows, request.timestamp, staging_folder):
                await self._blocking.run(partial(staging_folder.rename, folder))
        except MovedError:
            return False
        except OSError as error:
            raise failure(error, "link the files of a replica") from error
        finally:
            await self._blocking.run(partial(shutil.rmtree, staging_folder, ignore_errors=True))
        return is_created
