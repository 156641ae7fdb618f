"""The parts that run while this node is the leading node: the store, the catalog and the instance that sessions belong
to.

While nobody leads, a node that holds all shards may run a lesser one, which serves stale reads only (`txn.standby`).

All of it is built when leadership is won and dropped when it is lost, so nothing of an older leadership (locks, caches,
reserved numbers, plans) can outlive it: what is durable is in the shards' logs, and nothing else counts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from shardforge.config import Config
from shardforge.ids import META_SHARD, Timestamp
from shardforge.ports import Blocking, Clock
from shardforge.shard.host import Host
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.copy import ColumnarCopy
from shardforge.sql.columnar.keeper import Keeper
from shardforge.sql.columnar.queries import ColumnarQueries
from shardforge.sql.execute.spilling.spill import SpillSpace
from shardforge.sql.session.background_analysis import summarize
from shardforge.sql.session.claims import Claims
from shardforge.sql.session.instance import FOLLOWER_PROCESS_IDS, Instance, PlanCache
from shardforge.sql.session.session import Session
from shardforge.sql.session.temporary import drop_left
from shardforge.sql.statistics.renewal import Renewer
from shardforge.sql.vectors.indexes import VectorIndexes
from shardforge.sql.virtual import virtual_tables
from shardforge.telemetry import Telemetry
from shardforge.txn.standby import StandbyStore
from shardforge.txn.store import NeighboursOf, Store, store_of

REPLAY_SECONDS: Final = 3.0
"""Statistics stay as they are for so long after a failover, so that replayed statements get the plans that they had."""


def _columnar(instance: Instance, workers: Workers, blocking: Blocking) -> ColumnarQueries:
    """The service that answers large queries. Nothing is loaded or copied before there is a large table."""
    catalog, clock, spill = instance.catalog, instance.clock, instance.spill
    directory = None if spill.directory is None else spill.directory / "columns"
    copy = ColumnarCopy(catalog, workers, blocking, clock, instance.config.columns, directory, spill)
    return ColumnarQueries(copy, Keeper(copy, catalog, workers, instance.usage, clock), instance.telemetry)


class ServingTerm:
    """One leadership. Made by `begin`."""

    def __init__(
        self,
        store: Store | StandbyStore,
        instance: Instance,
        work: Mapping[str, Coroutine[Any, Any, None]],
    ) -> None:
        """`work`: what runs in the background, by name."""
        self.store = store
        self.instance = instance
        self._work = [asyncio.create_task(one, name=name) for name, one in work.items()]

    @property
    def standby(self) -> bool:
        """Whether nobody leads, and only stale reads are served."""
        return bool(self.instance.standby)

    @property
    def stands(self) -> bool:
        """Whether what it rests on is still so."""
        return isinstance(self.store, StandbyStore) or self.store.stands

    @classmethod
    async def begin(
        cls,
        host: Host,
        config: Config,
        clock: Clock,
        blocking: Blocking,
        telemetry: Telemetry,
        randomness: random.Random,
        set_log_level: Callable[[str], None],
        started_us: int,
        neighbours: NeighboursOf | None = None,
        *,
        claimed: bool = False,
    ) -> ServingTerm:
        """Load the catalog from the meta shard, which leads here. May be cancelled when it does not any more.

        `claimed`: whether sessions of an earlier leader term may be alive.
        """
        store = await store_of(host, config, clock, blocking, neighbours)
        host.damaged()  # what was met just now counts from the first statement on
        store.coordinator.frozen = host.frozen
        try:
            catalog = await CatalogStore.open(store, virtual_tables(), default_sharding=config.sharding.strategy)
            claims = await Claims.open(catalog, expected=claimed)
        except BaseException:
            await store.end()
            raise
        in_memory = config.storage.engine == "memory"
        directory = None if in_memory else Path(config.cluster.data_directory)
        spill = SpillSpace(directory, config.columns.spill_size, host.lacks_space)
        workers = Workers(blocking, None if directory is None else directory / "bulk", store.host.has_older_nodes)
        instance = Instance(
            config=config,
            store=store,
            catalog=catalog,
            clock=clock,
            telemetry=telemetry,
            random=randomness,
            plans=PlanCache(config.sql.statement_cache_size),
            set_log_level=set_log_level,
            started_us=started_us,
            # Sessions that go on at the next leader keep their numbers, so each leadership begins elsewhere.
            next_process_id=1 + catalog.term % (FOLLOWER_PROCESS_IDS // 2),
            claims=claims,
            spill=spill,
            workers=workers,
        )
        if config.columns.enabled:
            instance.columnar = _columnar(instance, workers, blocking)
        saved = None if directory is None else directory / "vectors"
        instance.vectors = VectorIndexes(catalog, blocking, clock, config.vectors, saved, host.lacks_space)
        instance.renewer = renewer = Renewer(store, catalog, clock, blocking, enabled=config.sql.auto_analyze)
        renewal = renewer.run(partial(summarize, instance), instance.announce_statistics, REPLAY_SECONDS * claimed)
        return cls(store, instance, {"purge": catalog.purge_forever(clock), "statistics": renewal})

    @classmethod
    async def stand_by(
        cls,
        host: Host,
        timestamp: Timestamp,
        closed_us: int,
        config: Config,
        clock: Clock,
        telemetry: Telemetry,
        randomness: random.Random,
        set_log_level: Callable[[str], None],
        started_us: int,
    ) -> ServingTerm:
        """Read what this node holds as of a closed timestamp, while nobody leads."""
        store = StandbyStore(host, host.node, timestamp)
        instance = Instance(
            config=config,
            store=store,
            catalog=await CatalogStore.open_standby(store, virtual_tables()),
            clock=clock,
            telemetry=telemetry,
            random=randomness,
            plans=PlanCache(config.sql.statement_cache_size),
            set_log_level=set_log_level,
            started_us=started_us,
            standby=timestamp,
            standby_us=closed_us,
            next_process_id=FOLLOWER_PROCESS_IDS,
        )
        return cls(store, instance, {})

    async def call_roll(self, answers: Awaitable[object]) -> None:
        """Wait for the claims of all nodes' sessions. Then drop the temporary tables that none has claimed."""
        instance, claims = self.instance, self.instance.claims
        await claims.call_roll(answers)
        while claims.orphans and not claims.ended and META_SHARD not in self.store.coordinator.frozen:
            _, (database, schema) = claims.orphans.popitem()
            await drop_left(instance, Session, database, schema.name)

    async def end(self) -> None:
        """Stop what works in the background. Sessions have been ended before."""
        for task in self._work:
            task.cancel()
        await asyncio.gather(*self._work, return_exceptions=True)
        await self.instance.end()
        await self.store.end()
