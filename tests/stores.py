"""The store of a node that is alone and has no SQL."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.errors import ConsensusError, unsupported
from shardforge.ids import NodeId
from shardforge.ports import Blocking, Clock
from shardforge.shard.host.host import FilesOf, Host
from shardforge.shard.leader.reads import Passes
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage.layout import DataDirectory
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.hosts import open_host, replica_options, report_failure
from shardforge.txn.membership import join
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.store import Store
from shardforge.versions import NEWEST
from tests.fabric import no_peers
from tests.inline import Inline


class LoneStore(Store):
    """A store that owns its host and services, which otherwise belong to a node."""

    async def drain(self) -> None:
        """Return when everything proposed so far is applied, refused or lost."""
        for replica in self.host.replicas:
            if replica.failure is None:
                await replica.drain()

    async def close(self) -> None:
        """Finish what is in the logs and close, host included. A crash instead loses nothing acknowledged."""
        await self.drain()
        await self.end()
        await self.services.stop()
        await self.host.close()

    async def kill(self) -> None:
        """Stop at once, as a crash would."""
        self.host.kill()
        await self.end(leave=False)
        await self.services.stop()


def _no_filters(_data: bytes) -> Passes:
    raise unsupported("filters in a store without SQL")


async def _alone(host: Host, config: Config, clock: Clock, blocking: Blocking) -> LoneStore:
    host.gate.version = NEWEST
    retention_us = config.storage.gc_retention_sec * 1_000_000
    services = ShardServices(host, no_peers(), lambda: (), CorrectedClock(clock), blocking, retention_us, _no_filters)
    host.start()
    services.start()
    while waiting := [replica for replica in host.replicas if not replica.led_term]:
        if waiting[0].failure is not None:
            raise ConsensusError(f"shard {waiting[0].id} has stopped: {waiting[0].failure}")
        await host.heard()
    snapshots = Snapshots()
    store = LoneStore(services, await join(services, snapshots), snapshots, config)
    for leader in list(services.leaders.led.values()):
        while not (leader.open or leader.over):
            await leader.changed.wait()
    return store


async def start_store(
    shards: list[ShardDescriptor],
    files_of: FilesOf,
    config: Config,
    clock: Clock,
    blocking: Blocking,
    on_failure: Callable[[Replica, Exception], None],
) -> LoneStore:
    """A store of one node over given shards; returns when all of them serve."""
    node = NodeId(config.cluster.node_id or 1)
    options = replica_options(config)
    host = Host(node, files_of, no_peers(), clock, blocking, options, random.Random(0), on_failure)
    host.open(shards)
    return await _alone(host, config, clock, blocking)


async def open_store(
    directory: DataDirectory | None,
    config: Config,
    clock: Clock,
    blocking: Blocking,
    on_failure: Callable[[Replica, Exception], None] = report_failure,
) -> LoneStore:
    """Open, or make, the store of a node that is alone; `directory` None: in memory."""
    node = NodeId(config.cluster.node_id or 1)
    host = open_host(
        directory, config, clock, blocking, no_peers(), random.Random(0), node, [node], None, None, on_failure
    )
    return await _alone(host, config, clock, blocking)


@asynccontextmanager
async def running_store(
    path: Path | None = None,
    config: Config | None = None,
    *,
    threads: int = 0,
    on_failure: Callable[[Replica, Exception], None] = report_failure,
) -> AsyncIterator[LoneStore]:
    """A store in a data directory or in memory; closed at the end. Without threads, the loop makes blocking calls."""
    with ExitStack() as stack:
        directory = stack.enter_context(closing(open_directory(path))) if path else None
        blocking = stack.enter_context(closing(ThreadBlocking(threads))) if threads else Inline()
        store = await open_store(directory, config or Config(), SystemClock(), blocking, on_failure)
        try:
            yield store
        finally:
            await store.close()


def open_directory(path: Path) -> DataDirectory:
    return DataDirectory.open(path, node_id=1, cluster_name="shardforge")


async def put_rows(store: Store, rows: dict[bytes, bytes]) -> None:
    """Lock, write and commit rows in one transaction."""
    transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
    await transaction.lock(list(rows), LockStrength.UPDATE, WaitPolicy.BLOCK)
    for key, value in rows.items():
        transaction.put(key, value)
    await transaction.commit()


async def get_rows(store: Store, *keys: bytes) -> list[bytes | None]:
    """Read rows in one transaction."""
    transaction = store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    found = await transaction.get_many(keys)
    await transaction.rollback()
    return found


async def salvaged_rows(store: Store, *keys: bytes) -> list[bytes | None]:
    """Read rows as `shardforge salvage` does."""
    transaction = store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    transaction.passes_gap = lambda _gap: None
    found = await transaction.get_many(keys)
    await transaction.rollback()
    return found
