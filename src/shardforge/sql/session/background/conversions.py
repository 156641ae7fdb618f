"""A job that converts catalog definitions stored by earlier releases, after an upgrade or a restore.

It runs on the controller, the process that manages the cluster. It wakes when a catalog change may need conversion, and
converts each object in its own transaction. If an object's stored SQL no longer binds (its names or types cannot be
resolved), the job logs a warning that asks the operator to replace or drop it.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import each, preemptible
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.definition_upgrade import Holder, convert, may_need_conversion, unconverted
from shardforge.sql.session.background.upkeep import may_change_catalog, upkeep_session
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.versions import NEWEST, ClusterVersion

POLL_SECONDS: Final = 1.0
"""Interval at which the job polls for a cluster version increase or a standby promotion while work remains."""
_LOCK_TIMEOUT: Final = "200ms"
"""The job's lock timeout. It is so short that the job gives up before deadlock detection could abort a user's DDL."""

log = logging.getLogger("shardforge.catalog")


class Conversions:
    """Converts the definitions, one object per transaction."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._store = instance.catalog
        self._due = asyncio.Event()
        self._examined: dict[int, tuple[int, ClusterVersion]] = {}
        """The object and cluster versions at which each object was last examined, so that it is logged only once."""

    def job(self) -> Job:
        """Subscribe to catalog changes and return the job."""
        self._store.listeners.append(self._published)
        return Job("definitions", Lifetime.CONTROLLER, lambda: preemptible(self._round()), self._due.wait, at_once=True)

    def _published(self, revision: Revision) -> None:
        if any(may_need_conversion(change.descriptor) for change in revision.changes):
            self._due.set()

    def _waiting(self, version: ClusterVersion) -> list[tuple[CatalogSnapshot, Holder]]:
        catalogs = [self._store.current(database.name) for database in self._store.databases()]
        return [
            (catalog, holder)
            for catalog in catalogs
            for holder in unconverted(catalog, version)
            if self._examined.get(holder.id) != (holder.version, version)
            and not getattr(holder, "temporary_session", 0)
        ]

    async def _round(self) -> None:
        self._due.clear()
        version = self._store.coordinator.cluster_version
        if self._waiting(version):
            await self._convert_all(version)
        if version < NEWEST:  # expressions cannot be converted until the cluster version is raised
            await self._instance.clock.sleep(POLL_SECONDS)
            self._due.set()

    async def _convert_all(self, version: ClusterVersion) -> None:
        failures = []
        while not may_change_catalog(self._instance):
            await self._instance.clock.sleep(POLL_SECONDS)
        for catalog, holder in each(self._waiting(version)):
            try:
                session = upkeep_session(self._instance, catalog, lock_timeout=_LOCK_TIMEOUT)
                await followed_by(self._convert(session, holder, version), session.close)
            except DatabaseError as error:  # one locked object must not block the others
                failures.append(error)
        if failures:
            raise failures[0]

    async def _convert(self, session: Session, holder: Holder, version: ClusterVersion) -> None:
        session.begin_statement("")
        await self._store.catch_up()
        ddl = Ddl(begin_ddl(session))
        unbound = await convert(ddl, holder)
        await session.commit()
        self._examined[holder.id] = holder.version + ddl.has_applied, version
        for what in unbound:
            log.warning('in database "%s", %s no longer binds: replace it or drop it', session.database, what)
