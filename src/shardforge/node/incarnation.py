"""Builds the components of one incarnation: the store, the catalog and the instance that runs sessions.

An *incarnation* is one period of a node's membership on the *roster*, the controller's list of live processes.
`lifecycle` builds the components when the node joins the roster, and discards them when it stops or is declared dead.
State that the other nodes have written off (locks, caches, reserved numbers, plans) therefore cannot outlive the
incarnation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from pathlib import Path
from typing import Final

from shardforge.adapters import logs
from shardforge.config import ColumnsConfig
from shardforge.config.live import LiveConfig
from shardforge.config.memory import apportioned, plan_copies_max, plans_max
from shardforge.ids import NodeId
from shardforge.node.environment import Environment
from shardforge.node.erasure import Cleaner
from shardforge.node.reloading import read_first_password
from shardforge.node.standby import replayed_us
from shardforge.node.unreadable import unreadable_job
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.cleanup import undone_by
from shardforge.server.authentication import SUPERUSER
from shardforge.shard.services import ShardServices
from shardforge.sql.assembly import FEATURES, share
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.passwords import secret_of
from shardforge.sql.catalog.purge import Purger
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.copy import ColumnarCopy, remove_copy
from shardforge.sql.columnar.keeper import Keeper
from shardforge.sql.columnar.queries import ColumnarQueries
from shardforge.sql.columnar.sharing import CopyService, SharedCopy
from shardforge.sql.ddl.erasure import Scope
from shardforge.sql.session.background.analysis import summarize
from shardforge.sql.session.background.conversions import Conversions
from shardforge.sql.session.background.library_checks import LibraryChecks
from shardforge.sql.session.background.rebuilds import Rebuilds
from shardforge.sql.session.cluster.system_settings import read_settings
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.cache import PlanCache
from shardforge.sql.session.resources.temporary import start_orphan_cleanup
from shardforge.sql.session.session import Session
from shardforge.sql.session.shared.logs import Logs
from shardforge.sql.session.shared.process_ids import ProcessIds
from shardforge.sql.statistics.examination import Examiner
from shardforge.sql.statistics.renewal import Renewer
from shardforge.sql.subscriptions.workers import subscriptions_job
from shardforge.sql.vectors.indexes import VectorIndexes
from shardforge.sql.virtual import virtual_tables
from shardforge.storage.spill import SpillSpace
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.store import Store, join_store

_COLUMNS: Final = "columns"


def _statements(instance: Instance) -> int:
    return sum(way.taken for way in instance.telemetry.ways.values())


def _columnar(
    instance: Instance, config: ColumnsConfig, store: Store, workers: Workers, renewer: Renewer, machine: NodeId | None
) -> tuple[ColumnarQueries, Keeper | None]:
    """Build the service that runs large queries on a columnar copy of the tables, and the keeper of that copy.

    A machine's first process owns the copy, and its other processes share it. Nothing is loaded or copied until there
    is a large table.
    """
    catalog, clock, spill = instance.catalog, instance.clock, instance.spill
    if machine is not None:
        shared = SharedCopy(machine, catalog, store.membership, clock, config, spill)
        return ColumnarQueries(shared, instance.telemetry), None
    directory = None if spill.directory is None else spill.directory / _COLUMNS
    copy = ColumnarCopy(catalog, workers, store.services.blocking, clock, config, directory, spill, instance.budget)
    instance.budget.users["columns"] = lambda: copy.memory
    keeper = Keeper(copy, catalog, workers, instance.usage, clock, renewer.commits, renewer.resting)
    keeper.start(instance.tasks)
    _ = instance.tasks.spawn(CopyService(copy, catalog, store.membership).run(), "columnar service")
    return ColumnarQueries(copy, instance.telemetry), keeper


async def _erase_copies(instance: Instance, keeper: Keeper | None, vectors: VectorIndexes, scope: Scope) -> None:
    """Remove the files that are derived from rows and may hold deleted ones."""
    if keeper is not None:
        await keeper.erase()
    elif instance.spill.directory is not None:  # the copy may have been enabled in an earlier run
        await instance.blocking.run(partial(remove_copy, instance.spill.directory / _COLUMNS))
    await vectors.erase(scope.vector_tables)


class Incarnation:
    """One period of membership on the roster. Create it with `begin`."""

    def __init__(self, store: Store, instance: Instance, erase_copies: Cleaner) -> None:
        self.erase_copies = erase_copies
        self.store = store
        self.instance = instance

    @classmethod
    async def begin(
        cls,
        services: ShardServices,
        live: LiveConfig,
        environment: Environment,
        telemetry: Telemetry,
        started: tuple[int, int],
        budget: Budget,
        announce_rows: Callable[[list[tuple[bytes, int]]], Awaitable[None]],
        machine: NodeId | None,
        further: Callable[[], Collection[NodeId]],
    ) -> Incarnation:
        """Wait until a controller adds this node to the roster, load the catalog, and start the background jobs.

        `started` holds the machine's wall and monotonic clocks at the node's start. `machine` is the first process of
        this machine, or None if this node is the first. In that case `further` returns the machine's other processes.
        """
        config, blocking = apportioned(live.now), services.blocking
        host, store = services.host, await join_store(services, config)
        host.damaged()  # so that corruption found just now applies from the first statement
        try:
            clock = await services.timekeeper.checked_clock()
            catalog = await CatalogStore.open(
                store, virtual_tables(), default_sharding=config.sharding.strategy, locale=config.sql.initial_locale
            )
        except BaseException:
            await store.end()
            raise
        in_memory = config.storage.engine == "memory"
        directory = None if in_memory else Path(config.cluster.data_directory)
        spill = SpillSpace(directory, config.columns.spill_size, host.lacks_space)
        store.coordinator.memory.spill, store.coordinator.memory.budget = spill, budget
        bulk = None if directory is None else directory / "bulk"
        workers = Workers(blocking, bulk, budget, config.sql.bulk_work, telemetry.bulk_jobs, environment.workers)
        instance = Instance(
            live=live,
            store=store,
            catalog=catalog,
            clock=clock,
            blocking=blocking,
            telemetry=telemetry,
            random=environment.random,
            plans=PlanCache(plans_max(config), plan_copies_max(config)),
            features=FEATURES,
            set_log_level=logs.set_level,
            started_us=clock.corrected(*started),
            process_ids=ProcessIds(host.node, store.membership.incarnation),
            spill=spill,
            budget=budget,
            workers=workers,
            announce_rows=announce_rows,
            upstreams=environment.upstreams,
            logs=Logs(host, blocking),
        )
        instance.replayed_us = partial(replayed_us, instance)
        share(instance, store)
        start_orphan_cleanup(instance, store, Session)
        store.start(subscriptions_job(instance))
        store.start(Conversions(instance).job())
        store.start(Rebuilds(instance).job())
        saved = None if directory is None else directory / "vectors"
        instance.vectors = vectors = VectorIndexes(catalog, blocking, clock, config.vectors, saved, host.lacks_space)
        budget.users["transactions"] = lambda: store.coordinator.memory.used
        budget.users["replicated"] = lambda: store.coordinator.replicated.memory
        budget.users["vectors"] = lambda: vectors.memory
        budget.users["workers"] = lambda: workers.memory
        examiner = Examiner(
            store, catalog, partial(summarize, instance), further, clock, partial(_statements, instance)
        )
        instance.renewer = renewer = Renewer(store, catalog, clock, examiner, enabled=config.sql.auto_analyze)
        keeper: Keeper | None = None
        if config.columns.enabled:
            instance.columnar, keeper = _columnar(instance, config.columns, store, workers, renewer, machine)
        Purger(catalog, store).start(instance.tasks)
        renewer.start(instance.tasks)
        _ = instance.start(unreadable_job(host, instance))
        incarnation = cls(store, instance, partial(_erase_copies, instance, keeper, vectors))
        await undone_by(LibraryChecks(instance).begin(), incarnation.end)
        await undone_by(incarnation._prepare_logins(), incarnation.end)
        return incarnation

    async def _prepare_logins(self) -> None:
        """Load the access rules and set the initial password, which must happen before any client connects."""
        await read_settings(self.instance)
        role, security = self.instance.catalog.role_named(SUPERUSER), self.instance.config.security
        if role is not None and role.verifier is None and (password := await read_first_password(security)):
            session = Session(self.instance, user=SUPERUSER, database=self.instance.catalog.open_database())
            session.serve_upkeep()
            try:
                await session.execute(f"ALTER ROLE {SUPERUSER} PASSWORD '{secret_of(password)}'")
            finally:
                await session.close()

    async def end(self) -> None:
        """Stop all background work. The sessions must already have ended."""
        await self.instance.end()
        await self.instance.catalog.close()
        await self.store.end()
